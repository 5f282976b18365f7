//! Responds with 503 for a router that is in maintenance.
//!
//! It runs after the router's own middlewares, so that redirects and guards still apply, and `errors` can supply a page.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::http::header::{CACHE_CONTROL, RETRY_AFTER};
use ::http::{HeaderValue, StatusCode};
use pontoon_async_methods::async_methods;
use pontoon_http::networks::{NetworkError, Networks};
use pontoon_http::{Failure, ProxyError, Reason, Request, Response, plain_text};
use serde::{Deserialize, Serialize};

use super::{Middleware, Next, Shared, because};

const DEFAULT_MESSAGE: &str = "This service is down for maintenance.";
/// The message of the failure that the response counts as.
pub const REASON: &str = "the router is in maintenance";
const RETRY_SECONDS: u32 = 60;

/// The routers that are in maintenance, by qualified name.
pub type Routers = BTreeMap<Arc<str>, Shared>;

/// What an operator has set for one router.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notice {
    pub message: String,
    /// Clients that still reach the service.
    pub allow: Vec<String>,
    /// Name of the token.
    pub by: String,
    /// RFC 3339.
    pub since: String,
}

impl Notice {
    pub fn build(&self) -> Result<Shared, NetworkError> {
        let message = if self.message.is_empty() { DEFAULT_MESSAGE } else { &self.message };
        Ok(Arc::new(Closed {
            text: format!("{message}\n"),
            allowed: Networks::parse(&self.allow)?,
        }))
    }
}

/// Undoes a lifetime that a middleware has given to the notice or its error page, which would outlast the maintenance.
#[cold]
pub(crate) fn keep_uncacheable(response: &mut Response) {
    let marks = response.extensions();
    let is_notice = marks.get::<Reason>().is_some_and(|it| it.0 == REASON)
        || marks.get::<Failure>().is_some_and(|it| it.message == REASON);
    if is_notice {
        let headers = response.headers_mut();
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for name in ["cdn-cache-control", "expires", "surrogate-control"] {
            headers.remove(name);
        }
    }
}

struct Closed {
    text: String,
    allowed: Networks,
}

#[async_methods]
impl Middleware for Closed {
    fn is_guard(&self) -> bool {
        true
    }

    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if self.allowed.contains(request.exchange().client()) {
            return next.run(request).await;
        }
        let mut response = plain_text(StatusCode::SERVICE_UNAVAILABLE, self.text.clone());
        response.headers_mut().insert(RETRY_AFTER, RETRY_SECONDS.into());
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(because(REASON, response))
    }
}
