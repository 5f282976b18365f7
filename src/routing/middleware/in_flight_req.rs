//! `inFlightReq`: limits the requests that one source has in flight.
//!
//! Traefik v3: HTTP middlewares, `InFlightReq`.

use std::sync::Arc;

use ::http::StatusCode;
use bytes::Bytes;
use pontoon_async_methods::async_methods;
use pontoon_http::{Body, ProxyError, Request, Response, guarded};
use pontoon_options::options;
use pontoon_replica::limits::{Decision, Flights};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::guard::Access;
use super::rate_limit::Scope;
use super::source::{Source, SourceCriterion};
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

/// Limits concurrent requests; excess requests get 429.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct InFlightReq {
    /// Maximum concurrent requests per source.
    pub amount: i64,
    /// How requests are grouped into sources. Default: by the request's host.
    pub source_criterion: Option<SourceCriterion>,
    /// Pontoon extension. `peer`: each peer counts separately, as in Traefik. `cluster`: all peers together admit at most `amount +
    /// slack` concurrent requests per source, where `slack` is one request per peer; a peer whose share is used up
    /// borrows from the others, as for `rateLimit`. A majority uses the shares of absent peers, so a partition adds the shares of
    /// those that are cut off. Ignored without a cluster. Default: peer.
    pub scope: Option<Scope>,
}

impl Build for InFlightReq {
    const SPAN: Option<&'static str> = Some("InFlightReq");
    const PER_USER: bool = true;

    fn access(&self) -> Access {
        Access::Limited
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let by_host = SourceCriterion { request_host: true, ..Default::default() };
        if let Some(criterion) = &self.source_criterion {
            criterion.check(context);
        }
        let amount = u32::try_from(self.amount.max(0)).unwrap_or(u32::MAX);
        Ok(Arc::new(Limiter {
            flights: context.flights(self.scope.unwrap_or(Scope::Peer), self, amount),
            refusal: format!("max connections reached: {}", self.amount).into(),
            source: Source::new(self.source_criterion.as_ref(), &by_host)?,
        }))
    }
}

struct Limiter {
    flights: Arc<Flights>,
    refusal: Bytes,
    source: Source,
}

#[async_methods]
impl Middleware for Limiter {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let decision = self.flights.acquire(&self.source.of(&request), Instant::now());
        let turn = match decision {
            Decision::Ready(turn) => turn,
            // In a box: it is rare.
            Decision::Pending(pending) => Box::pin(pending.wait()).await.flatten(),
        };
        let Some(turn) = turn else {
            let mut response = Response::new(Body::from(self.refusal.clone()));
            *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
            return Ok(response);
        };
        // It lasts until the response has ended.
        Ok(guarded(next.run(request).await?, turn))
    }
}

#[cfg(test)]
mod tests {
    use pontoon_http::TunnelGuards;

    use super::*;
    use crate::testing::{built, request, service, text};

    fn one() -> Shared {
        built(&InFlightReq { amount: 1, ..InFlightReq::default() }).unwrap()
    }

    async fn ask(limiter: &Shared, host: &str) -> Response {
        let last = service(|_| Ok(Response::new(Body::from("hello"))));
        let asked = request("GET", "/", &[("host", host)]);
        limiter.handle(asked, Next::directly(&last)).await.unwrap()
    }

    #[tokio::test]
    async fn one_too_many_is_refused_until_the_body_has_ended() {
        let limiter = one();
        let first = ask(&limiter, "a.test").await;
        assert_eq!(first.status(), 200);
        let second = ask(&limiter, "a.test").await;
        assert_eq!(second.status(), 429);
        assert_eq!(text(second.into_body()).await, "max connections reached: 1");
        assert_eq!(ask(&limiter, "b.test").await.status(), 200);
        assert_eq!(text(first.into_body()).await, "hello");
        assert_eq!(ask(&limiter, "a.test").await.status(), 200);
    }

    /// A WebSocket was counted until it was open, and not while it was: a source could have any number of them.
    #[tokio::test]
    async fn a_tunnel_keeps_its_turn_until_it_ends() {
        let limiter = one();
        let tunnel = TunnelGuards::default();
        let opened = tunnel.clone();
        let last = service(move |_| {
            let mut response = Response::new(Body::Empty);
            response.extensions_mut().insert(opened.clone());
            Ok(response)
        });
        let asked = request("GET", "/", &[("host", "a.test")]);
        drop(limiter.handle(asked, Next::directly(&last)).await.unwrap());
        drop(last);
        assert_eq!(ask(&limiter, "a.test").await.status(), 429);
        drop(tunnel);
        assert_eq!(ask(&limiter, "a.test").await.status(), 200);
    }

    #[tokio::test]
    async fn failures_give_their_turn_back() {
        let limiter = one();
        for _ in 0..3 {
            let dead = service(|_| Err(ProxyError::NoServer));
            let asked = request("GET", "/", &[]);
            let outcome = limiter.handle(asked, Next::directly(&dead)).await;
            assert_eq!(outcome.unwrap_err().status(), 503);
        }
    }

    #[tokio::test]
    async fn an_amount_of_zero_lets_nothing_pass() {
        let limiter = built(&InFlightReq::default()).unwrap();
        assert_eq!(ask(&limiter, "a.test").await.status(), 429);
    }
}
