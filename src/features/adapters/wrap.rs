//! Middlewares made of functions, for adapters that wait for nothing.

use std::sync::Arc;

use http::HeaderMap;
use pontoon_async_methods::async_methods;
use pontoon_http::{Needs, ProxyError, Request, Response};
use pontoon_middleware::{Middleware, Next, Shared};

/// `check` edits a request, or responds to it.
pub(crate) fn requests(
    check: impl Fn(&mut Request) -> Option<Response> + Send + Sync + 'static,
) -> Shared {
    Arc::new(Requests(check))
}

/// `edit` changes the headers of each response, those of errors included.
pub(crate) fn responses(
    inner: Shared,
    edit: impl Fn(&mut HeaderMap) + Send + Sync + 'static,
) -> Shared {
    Arc::new(Responses(inner, edit))
}

/// `inner` runs only for the requests that it `applies` to.
pub(crate) fn only(
    inner: Shared,
    applies: impl Fn(&mut Request) -> bool + Send + Sync + 'static,
) -> Shared {
    Arc::new(Only(inner, applies))
}

pub(crate) fn nothing() -> Shared {
    requests(|_| None)
}

struct Requests<F>(F);

#[async_methods]
impl<F: Fn(&mut Request) -> Option<Response> + Send + Sync> Middleware for Requests<F> {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if let Some(response) = self.0(&mut request) {
            return Ok(response);
        }
        next.run(request).await
    }
}

struct Responses<F>(Shared, F);

#[async_methods]
impl<F: Fn(&mut HeaderMap) + Send + Sync> Middleware for Responses<F> {
    fn needs(&self) -> Needs {
        self.0.needs()
    }

    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let mut response =
            self.0.handle(request, next).await.unwrap_or_else(ProxyError::into_response);
        self.1(response.headers_mut());
        Ok(response)
    }
}

struct Only<F>(Shared, F);

#[async_methods]
impl<F: Fn(&mut Request) -> bool + Send + Sync> Middleware for Only<F> {
    fn needs(&self) -> Needs {
        self.0.needs()
    }

    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if self.1(&mut request) {
            self.0.handle(request, next).await
        } else {
            next.run(request).await
        }
    }
}
