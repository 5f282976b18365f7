//! `fixedStatus`: responds to every request itself, for routes without a usable backend.
//!
//! Gateway API v1: an unresolved backend responds with 500. Traefik has the same, unnamed, in `weighted`.

use std::sync::Arc;

use ::http::StatusCode;
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, status_response};

/// Responds with a fixed status, without contacting the upstream.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct FixedStatus {
    /// Response status, 200 to 599. Required. Pontoon extension.
    #[shown]
    pub status: u16,
}

impl Build for FixedStatus {
    const SPAN: Option<&'static str> = Some("FixedStatus");

    fn access(&self) -> Access {
        Access::Restricted
    }

    fn build(&self, _: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let status = StatusCode::from_u16(self.status).ok().filter(|_| self.status >= 200);
        let status = status.filter(|_| self.status < 600);
        let status = status.ok_or_else(|| BuildError::option("status", "must be 200 to 599"))?;
        Ok(Arc::new(Responder { status }))
    }
}

struct Responder {
    status: StatusCode,
}

#[async_methods]
impl Middleware for Responder {
    async fn handle(&self, _: Request, _: Next<'_>) -> Result<Response, ProxyError> {
        Ok(status_response(self.status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{refused, request, response};

    #[tokio::test]
    async fn all_requests_get_the_status() {
        let reply = response(&FixedStatus { status: 500 }, request("GET", "/", &[])).await;
        assert_eq!(reply.status(), 500);
        assert_eq!(refused(&FixedStatus { status: 99 }), "option `status`: must be 200 to 599");
    }
}
