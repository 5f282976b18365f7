//! A rate limit with `exempt` or `responseHeaders`. It is a middleware of its own, so that other limits do not pay for them.
//!
//! The headers are those of draft-ietf-httpapi-ratelimit-headers, and the three of its early versions that most clients know.

use ::http::{HeaderMap, HeaderValue};
use pontoon_async_methods::async_methods;
use pontoon_http::networks::Networks;
use pontoon_http::{ProxyError, Request, Response};
use tokio::time::Instant;

use super::{Limiter, RateLimit, Store};
use crate::{BuildError, Middleware, Next, source};

pub(super) struct Announcer {
    limiter: Limiter,
    exempt: Networks,
    /// The burst, and the seconds in which it refills.
    policy: Option<[f64; 2]>,
}

impl Announcer {
    pub(super) fn new(limiter: Limiter, options: &RateLimit) -> Result<Self, BuildError> {
        let rate = options.rate();
        let policy = [rate.burst, whole_seconds(rate.burst * rate.interval).max(1.0)];
        let policy = (options.response_headers && options.average > 0).then_some(policy);
        Ok(Self { limiter, exempt: source::networks("exempt", &options.exempt)?, policy })
    }

    fn remaining(&self, request: &Request) -> Option<[f64; 2]> {
        let Store::Memory(rates, _) = &self.limiter.store else { return None };
        rates.remaining(&self.limiter.source.of(request), Instant::now())
    }
}

/// Rounds up, but not for the error of a division.
fn whole_seconds(seconds: f64) -> f64 {
    (seconds - 1e-6).max(0.0).ceil()
}

fn announce(headers: &mut HeaderMap, policy: [f64; 2], remaining: Option<[f64; 2]>) {
    let mut set = |name: &'static str, text: String| {
        if let Ok(value) = HeaderValue::try_from(text) {
            headers.insert(name, value);
        }
    };
    let [burst, window] = policy;
    set("ratelimit-policy", format!("\"default\";q={burst};w={window}"));
    set("ratelimit-limit", burst.to_string());
    if let Some([tokens, seconds]) = remaining {
        let (tokens, seconds) = (tokens.floor(), whole_seconds(seconds));
        set("ratelimit", format!("\"default\";r={tokens};t={seconds}"));
        set("ratelimit-remaining", tokens.to_string());
        set("ratelimit-reset", seconds.to_string());
    }
}

#[async_methods]
impl Middleware for Announcer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if self.exempt.contains(request.exchange().client()) {
            return next.run(request).await;
        }
        let refusal = self.limiter.refuse(&mut request).await;
        let remaining = self.policy.and_then(|_| self.remaining(&request));
        let mut response = match refusal {
            Some(refusal) => refusal,
            None => next.run(request).await?,
        };
        if let Some(policy) = self.policy {
            announce(response.headers_mut(), policy, remaining);
        }
        Ok(response)
    }
}
