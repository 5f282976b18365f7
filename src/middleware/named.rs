//! A middleware with its name, which failure reasons need.

use std::any::Any;
use std::sync::Arc;

use pontoon_http::{Answering, Request};

use super::{Middleware, Next, Shared};

struct Named {
    name: Arc<str>,
    inner: Shared,
}

/// `inner` under the qualified `name`.
pub fn named(name: &str, inner: Shared) -> Shared {
    // One that only edits never responds itself.
    if inner.edits().is_some() {
        return inner;
    }
    Arc::new(Named { name: name.into(), inner })
}

impl Middleware for Named {
    /// Passes the future on, where `async_trait` would allocate a second one.
    fn handle<'s, 'n, 'f>(&'s self, request: Request, next: Next<'n>) -> Answering<'f>
    where
        's: 'f,
        'n: 'f,
        Self: 'f,
    {
        self.inner.handle(request, next)
    }

    fn annotation(&self) -> Option<&dyn Any> {
        self.inner.annotation()
    }

    fn name(&self) -> Option<&Arc<str>> {
        Some(&self.name)
    }
}
