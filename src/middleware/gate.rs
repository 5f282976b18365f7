//! Middlewares that admit or reject a client without waiting.
//!
//! They often run for every request of an entry point. A chain calls them directly, because a future for each would cost
//! several times as much as its check.

use std::net::IpAddr;
use std::sync::Arc;

use async_trait::async_trait;
use pontoon_http::{ProxyError, Request, Response};

use super::{Middleware, Next, Shared};

/// A check of a request. It sees no [deferred](pontoon_http::forwarded) headers; nothing is deferred for a request that arrives
/// with a trusted `X-Forwarded-For`.
pub trait Gate: Send + Sync {
    /// The response to a request that must not pass.
    fn reject(&self, request: &Request) -> Option<Response>;

    /// Sees the result of a request that has passed. `client` is the address that the request had at the gate.
    fn observe(&self, _client: IpAddr, _result: &Result<Response, ProxyError>) {}
}

/// `gate` as a middleware.
pub fn gated(gate: impl Gate + 'static) -> Shared {
    Arc::new(Gated(gate))
}

struct Gated<G>(G);

#[async_trait]
impl<G: Gate> Middleware for Gated<G> {
    fn reads_forwarded(&self) -> bool {
        false
    }

    fn gate(&self) -> Option<&dyn Gate> {
        Some(&self.0)
    }

    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if let Some(rejection) = self.0.reject(&request) {
            return Ok(rejection);
        }
        let client = request.exchange().client();
        let result = next.run(request).await;
        self.0.observe(client, &result);
        result
    }
}

#[cfg(test)]
mod tests {
    use ::http::StatusCode;
    use parking_lot::Mutex;
    use pontoon_http::{Failure, Handler as _};

    use super::*;
    use crate::guard::Access;
    use crate::headers::Headers;
    use crate::testing::{built, header, request, service};
    use crate::{Chain, Link, named, status_response};

    /// Rejects the path `/NAME`, and notes what it observes.
    struct Recorder(&'static str, Arc<Mutex<Vec<String>>>);

    impl Gate for Recorder {
        fn reject(&self, request: &Request) -> Option<Response> {
            let is_meant = request.uri().path().strip_prefix('/') == Some(self.0);
            is_meant.then(|| status_response(StatusCode::FORBIDDEN))
        }

        fn observe(&self, client: IpAddr, result: &Result<Response, ProxyError>) {
            let seen = result.as_ref().map_or_else(|_| "error".to_owned(), describe);
            self.1.lock().push(format!("{} {client}: {seen}", self.0));
        }
    }

    fn describe(response: &Response) -> String {
        let failure = response.extensions().get::<Failure>();
        let by = failure.and_then(|failure| failure.middleware.as_deref()).unwrap_or("nobody");
        let edited = header(response.headers(), "x-edited");
        format!("{} by {by} [{edited}]", response.status().as_u16())
    }

    /// What the gates observe, then what the client gets. A span makes the chain call `handle`.
    async fn run(path: &str, has_spans: bool) -> Vec<String> {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let gate = |name: &'static str| {
            let middleware = named(name, Access::Restricted, gated(Recorder(name, seen.clone())));
            Link { middleware, span: has_spans.then(|| Box::new((name.into(), "Gate"))) }.shared()
        };
        let custom_response_headers = [("X-Edited".to_owned(), "yes".to_owned())].into();
        let editor = built(&Headers { custom_response_headers, ..Default::default() }).unwrap();
        let last = service(|request| {
            request.exchange().name_client("198.51.100.7".parse().unwrap());
            match request.uri().path() {
                "/error" => Err(ProxyError::NoServer),
                _ => Ok(status_response(StatusCode::UNAUTHORIZED)),
            }
        });
        let chain = Chain::new(vec![gate("outer"), editor, gate("inner")], last);
        let response = chain.handle(request("GET", path, &[])).await.unwrap();
        let mut seen = seen.lock().clone();
        seen.push(describe(&response));
        seen
    }

    #[tokio::test]
    async fn gates_and_edits_keep_their_order_with_and_without_futures() {
        let expected: [(&str, &[&str]); 4] = [
            ("/outer", &["403 by outer []"]),
            ("/inner", &["outer 192.0.2.1: 403 by inner [yes]", "403 by inner [yes]"]),
            (
                "/",
                &[
                    "inner 192.0.2.1: 401 by nobody []",
                    "outer 192.0.2.1: 401 by nobody [yes]",
                    "401 by nobody [yes]",
                ],
            ),
            (
                "/error",
                &[
                    "inner 192.0.2.1: error",
                    "outer 192.0.2.1: 503 by nobody [yes]",
                    "503 by nobody [yes]",
                ],
            ),
        ];
        for (path, seen) in expected {
            assert_eq!(run(path, false).await, seen, "{path}");
            assert_eq!(run(path, true).await, seen, "{path} with spans");
        }
    }
}
