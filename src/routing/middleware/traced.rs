//! A span around a middleware, for requests that are recorded in detail.

use std::any::Any;
use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_http::{Failure, Needs, ProxyError, Reason, Request, Response, has_failed};
use pontoon_observe::trace::InSpan as _;

use super::{Middleware, Next, Shared};

/// A middleware of a chain, and the span that it has.
#[derive(Clone)]
pub struct Link {
    pub middleware: Shared,
    /// Qualified name and type; absent where nothing is traced, and where the middleware makes its spans itself.
    pub span: Option<Box<(Arc<str>, &'static str)>>,
}

impl Link {
    /// The instance that runs in a chain.
    pub fn shared(&self) -> Shared {
        match self.span.as_deref() {
            Some((name, kind)) => {
                let inner = Arc::clone(&self.middleware);
                Arc::new(Traced { name: Arc::clone(name), kind, inner })
            }
            None => Arc::clone(&self.middleware),
        }
    }
}

struct Traced {
    name: Arc<str>,
    kind: &'static str,
    inner: Shared,
}

#[async_methods]
impl Middleware for Traced {
    fn needs(&self) -> Needs {
        self.inner.needs()
    }

    fn annotation(&self) -> Option<&dyn Any> {
        self.inner.annotation()
    }

    fn is_guard(&self) -> bool {
        self.inner.is_guard()
    }

    fn name(&self) -> Option<&Arc<str>> {
        Some(&self.name)
    }

    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let span = request.span().and_then(|span| span.inner(self.kind));
        let Some(mut span) = span else { return self.inner.handle(request, next).await };
        span.text("traefik.middleware.name", &*self.name);
        request.enter(&span);
        let mut result = self.inner.handle(request, next).await;
        if let Ok(response) = &mut result {
            // The chain would do it only after the reason is gone.
            if has_failed(response) {
                Failure::attribute(response, &self.name);
            }
            if let Some(Reason(reason)) = response.extensions_mut().remove() {
                span.fail(reason);
            }
        }
        result
    }
}
