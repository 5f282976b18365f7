//! A span around a router, for requests with detailed tracing.

use std::sync::Arc;

use pontoon_http::{Handler, ProxyError, Request, Response, SharedHandler};
use pontoon_observe::trace::InSpan as _;

/// A router with detailed tracing.
pub struct Traced {
    /// `name@provider`
    pub router: Arc<str>,
    pub rule: Arc<str>,
    /// `name@provider`
    pub service: Arc<str>,
    pub inner: SharedHandler,
}

#[pontoon_async_methods::async_methods]
impl Handler for Traced {
    fn has_guard(&self) -> bool {
        self.inner.has_guard()
    }

    async fn handle(&self, mut request: Request) -> Result<Response, ProxyError> {
        let span = request.span().and_then(|span| span.inner("Router"));
        let Some(mut span) = span else { return self.inner.handle(request).await };
        span.text("traefik.service.name", &*self.service);
        span.text("traefik.router.name", &*self.router);
        span.text("http.route", &*self.rule);
        // Dropped before the span that it is in.
        let metrics = span.context().of_router_metrics();
        request.enter(metrics.as_ref().unwrap_or(&span));
        self.inner.handle(request).await
    }
}
