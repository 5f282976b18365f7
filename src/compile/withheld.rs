//! A router that must not be served, since it or what it names has a mistake, keeps its place among the others: one that
//! takes more requests may let in whom it would have kept out.

use std::sync::Arc;

use async_trait::async_trait;
use pontoon_http::{Handler, ProxyError, Request, Response};
use pontoon_observe::trace::Traces;
use pontoon_plan::{Observed, Route};

/// The route of such a router.
pub(super) fn route() -> Route {
    Route {
        service: Arc::default(),
        leads_on: false,
        handler: Arc::new(Withheld),
        observed: Observed { access_logs: true, metrics: true, traces: Traces::None },
        ingress: None,
        internal: false,
        proving: None,
    }
}

/// Answers as if there were no router.
struct Withheld;

#[async_trait]
impl Handler for Withheld {
    async fn handle(&self, _: Request) -> Result<Response, ProxyError> {
        Err(ProxyError::NotFound)
    }
}
