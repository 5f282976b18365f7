//! `rateLimit`: a token bucket for each source of requests.
//!
//! Traefik v3: HTTP middlewares, `RateLimit`.
//!
//! Differs: a bucket is forgotten when it is full again and not before, where Traefik forgets it after a second or a
//! period without requests; with Redis, an average of 0 means no limit, too, where Traefik refuses everything.

mod announce;
mod shared;

use std::sync::Arc;
use std::time::Duration as Wait;

use ::http::{HeaderValue, StatusCode, header};
use pontoon_async_methods::async_methods;
use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_http::forwarded;
use pontoon_http::{ProxyError, Request, Response, plain_text};
use pontoon_options::options;
use pontoon_replica::limits::OnNoQuorum;
use pontoon_replica::limits::{Decision, Limits, Rate, Rates, Tally};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::announce::Announcer;
use self::shared::SharedBuckets;
use super::effect::Effect;
use super::guard::Access;
use super::source::{Source, SourceCriterion};
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, because, status_response};

/// Limits the request rate with a token bucket; excess requests get 429.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RateLimit {
    /// Requests per `period`; 0 or less means no limit, with a warning. Default: 0.
    pub average: i64,
    /// Period that `average` refers to. Default: 1 s.
    #[default(Duration::from_secs(1))]
    pub period: Duration,
    /// Maximum burst of requests. Default: 1.
    #[default(1)]
    pub burst: i64,
    /// How requests are grouped into sources. Default: by the connection's address; behind an HTTP proxy, use
    /// `ipStrategy: {address: client}`.
    pub source_criterion: Option<SourceCriterion>,
    /// Stores the buckets in Redis, shared by all peers; `scope` and `onNoQuorum` are then ignored. Default: none.
    pub redis: Option<Redis>,
    /// Pontoon extension. `peer`: each peer has its own buckets, as in Traefik. `cluster`: all peers together admit at most
    /// `burst + average × window + slack` in any window, where `slack` is one request per peer. Each peer decides within its share,
    /// and borrows from the others when that is used up. Such a request waits for a few round trips, and for 0.5 to 5 s if a peer is
    /// silent. A restart adds at most `burst / peers`; a bucket that takes over a minute to refill forgets only its last seconds.
    /// Default: `cluster` if a cluster is configured, otherwise `peer`.
    pub scope: Option<Scope>,
    /// Pontoon extension. What a peer admits with scope `cluster` after some seconds without a leader that has a quorum. `share`:
    /// `average / peers`. `allow`: everything. `deny`: nothing. A majority uses the shares of absent peers, so only `deny` keeps the
    /// total in a partition; `share` adds the shares of the peers that are cut off. Default: share.
    pub on_no_quorum: OnNoQuorum,
    /// Pontoon extension. Addresses and networks of clients that are not limited, also behind a trusted proxy. Default: none.
    pub exempt: Vec<String>,
    /// Pontoon extension. Adds `RateLimit-Policy` and `RateLimit` to responses, and the older `RateLimit-Limit`, `-Remaining` and
    /// `-Reset`. The limit is `burst`. In a cluster what remains is an estimate, and with `redis` it is left out. Default: false.
    pub response_headers: bool,
}

/// Over what a limit holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "LimitScope")]
pub enum Scope {
    /// One peer.
    Peer,
    /// All peers together.
    Cluster,
}

/// Options of `rateLimit.redis`. Redis 5 or newer, or what speaks like it.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Redis {
    /// Redis servers as `host:port`; several are nodes of one Redis cluster. Default: `localhost:6379`.
    #[default(vec!["localhost:6379".to_owned()])]
    #[schemars(transform = Mark::Url)]
    pub endpoints: Vec<String>,
    /// TLS settings for Redis. Default: plaintext.
    pub tls: Option<ClientTls>,
    /// Redis credential. Default: none.
    #[schemars(transform = Mark::Private)]
    pub username: String,
    /// Redis credential. Default: none.
    #[schemars(transform = Mark::Private)]
    pub password: Secret,
    /// Database number; a Redis cluster has only 0. Default: 0.
    pub db: i64,
    /// Maximum connections per router that uses the middleware, divided among the cores. Default: 0, ten per core.
    pub pool_size: i64,
    /// Connections that stay open once there has been a request; concurrent commands share them. Default: 0, one per core.
    pub(crate) min_idle_conns: i64,
    /// Maximum connections. Default: 0, which means `poolSize`.
    pub(crate) max_active_conns: i64,
    /// Timeout for a reply; 0 or less means the default. Default: 3 s.
    #[default(Duration::from_secs(3))]
    pub read_timeout: Duration,
    /// Timeout for sending a command; 0 or less means the default. Default: 3 s.
    #[default(Duration::from_secs(3))]
    pub write_timeout: Duration,
    /// Connection timeout; 0 or less means the default. Default: 5 s.
    #[default(Duration::from_secs(5))]
    pub dial_timeout: Duration,
}

impl Build for RateLimit {
    const SPAN: Option<&'static str> = Some("RateLimiter");
    const PER_USER: bool = true;

    fn access(&self) -> Access {
        Access::Limited
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if self.response_headers {
            context.declare(Effect::EditsResponseHeaders);
        }
        if self.period.is_negative() {
            return Err(BuildError::Other("period must not be negative".to_owned()));
        }
        let source = Source::new(self.source_criterion.as_ref(), &SourceCriterion::default())?;
        if let Some(criterion) = &self.source_criterion {
            criterion.check(context);
        }
        if self.average <= 0 {
            context.warn("nothing is limited: set `average` to 1 or more");
        }
        let shared = match &self.redis {
            Some(redis) => Some(SharedBuckets::new(context, redis, self.rate())?),
            None => None,
        };
        let store = match shared {
            _ if self.average <= 0 => Store::None,
            Some(shared) => Store::Redis(Box::new(shared)),
            None => self.buckets(context),
        };
        let (limits, tally) = (context.limits.clone(), context.limits.tally(context.name));
        let limiter = Limiter { store, source, limits, tally };
        if self.exempt.is_empty() && !self.response_headers {
            return Ok(Arc::new(limiter));
        }
        Ok(Arc::new(Announcer::new(limiter, self)?))
    }
}

impl RateLimit {
    fn buckets(&self, context: &BuildContext<'_>) -> Store {
        let scope = self.scope.unwrap_or(Scope::Cluster);
        let without_quorum = match scope {
            Scope::Peer => OnNoQuorum::Share,
            Scope::Cluster => self.on_no_quorum,
        };
        let rates = context.rates(scope, self, self.rate());
        match without_quorum {
            OnNoQuorum::Share => {}
            OnNoQuorum::Allow => rates.watch_quorum(),
            OnNoQuorum::Deny => rates.yield_without_quorum(),
        }
        Store::Memory(rates, without_quorum)
    }

    fn rate(&self) -> Rate {
        let period = self.period.positive().map_or(1.0, |period| period.as_secs_f64());
        let average = self.average as f64;
        let per_second = average / period;
        let wait_max = if per_second >= 1.0 { 0.5 / per_second.floor() } else { 0.5 };
        Rate { interval: period / average, burst: self.burst.max(1) as f64, wait_max }
    }
}

struct Limiter {
    store: Store,
    source: Source,
    limits: Arc<Limits>,
    tally: Arc<Tally>,
}

/// Where the buckets are.
enum Store {
    /// There is no limit.
    None,
    /// Of this peer, which has a share of them where there are others.
    Memory(Arc<Rates>, OnNoQuorum),
    Redis(Box<SharedBuckets>),
}

#[async_methods]
impl Middleware for Limiter {
    fn reads_forwarded(&self) -> bool {
        matches!(&self.source, Source::Header(name) if forwarded::is_managed(name.as_str()))
    }

    fn admits_at_once(&self, request: &Request) -> bool {
        let Store::Memory(rates, without) = &self.store else { return false };
        let now = Instant::now();
        let is_admitted = (*without == OnNoQuorum::Share || self.limits.has_quorum(now))
            && rates.take_at_once(&self.source.of(request), now);
        if is_admitted {
            self.tally.count(true);
        }
        is_admitted
    }

    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if let Some(refusal) = self.refuse(&mut request).await {
            return Ok(refusal);
        }
        next.run(request).await
    }
}

impl Limiter {
    /// Takes a token, or waits for it. `request` is exclusive only because a shared one cannot be held across a wait.
    async fn refuse(&self, request: &mut Request) -> Option<Response> {
        let taken = match &self.store {
            Store::None => return None,
            Store::Memory(rates, without) => {
                let now = Instant::now();
                match without {
                    OnNoQuorum::Allow if !self.limits.has_quorum(now) => Ok(Wait::ZERO),
                    OnNoQuorum::Deny if !self.limits.has_quorum(now) => {
                        self.tally.count(false);
                        let reason = "the limit has `onNoQuorum: deny`, and has no quorum";
                        return Some(because(reason, refusal(Wait::from_secs(1))));
                    }
                    _ => {
                        let decision = rates.acquire(&self.source.of(request), now);
                        match decision {
                            Decision::Ready(taken) => taken,
                            // In a box: it is rare.
                            Decision::Pending(pending) => {
                                Box::pin(pending.wait()).await.unwrap_or(Err(Wait::from_secs(1)))
                            }
                        }
                    }
                }
            }
            Store::Redis(buckets) => {
                // In a box: it is large, and part of every limiter's future.
                let Some(taken) = Box::pin(buckets.take(&self.source.of(request))).await else {
                    let text = "Could not insert/update bucket\n";
                    let refusal = plain_text(StatusCode::INTERNAL_SERVER_ERROR, text);
                    return Some(because(text.trim_end(), refusal));
                };
                taken
            }
        };
        self.tally.count(taken.is_ok());
        match taken {
            Ok(wait) if wait.is_zero() => {}
            Ok(wait) => Box::pin(tokio::time::sleep(wait)).await,
            Err(wait) => return Some(refusal(wait)),
        }
        None
    }
}

fn refusal(wait: Wait) -> Response {
    let mut response = status_response(StatusCode::TOO_MANY_REQUESTS);
    let headers = response.headers_mut();
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    let exact = Duration::from_nanos(i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX));
    if let Ok(value) = HeaderValue::from_bytes(exact.to_string().as_bytes()) {
        headers.insert("x-retry-in", value);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{built, built_among, fine, header, refused, request, service, text};

    fn limit(json: &str) -> RateLimit {
        serde_json::from_str(json).unwrap()
    }

    #[tokio::test]
    async fn a_user_over_the_limit_is_told_when_to_come_back() {
        let limiter = built(&limit(
            r#"{"average": 1, "period": "1m", "burst": 3, "sourceCriterion": {"requestHeaderName": "X-User"}}"#,
        ));
        let (limiter, last) = (limiter.unwrap(), service(fine));
        let ask = async |user| {
            let asked = request("GET", "/", &[("x-user", user)]);
            limiter.handle(asked, Next::directly(&last)).await.unwrap()
        };
        for _ in 0..3 {
            assert_eq!(ask("bob").await.status(), 200);
        }
        let response = ask("bob").await;
        assert_eq!(response.status(), 429);
        assert_eq!(header(response.headers(), "retry-after"), "60");
        let exact = header(response.headers(), "x-retry-in");
        assert!(exact.starts_with("59.9") && exact.ends_with('s'), "{exact}");
        assert_eq!(text(response.into_body()).await, "Too Many Requests");
        assert_eq!(ask("zoe").await.status(), 200);
    }

    /// A chain asks twice for a request that cannot pass at once.
    #[tokio::test]
    async fn in_a_chain_each_request_takes_one_token_and_is_counted_once() {
        use pontoon_http::Handler as _;

        let timing =
            pontoon_replica::limits::Timing::new(Wait::from_millis(50), Wait::from_millis(500));
        let limits = Limits::shared(timing, &[1; 32], 1, 3, Instant::now());
        let options = limit(r#"{"average": 1, "period": "1h", "burst": 3, "scope": "peer"}"#);
        let limiter = built_among(&options, &limits).unwrap();
        let tally = limits.tally("test@file");
        assert!(limiter.admits_at_once(&request("GET", "/", &[])));
        let chain = crate::Chain::new(vec![limiter], service(fine));
        let status = async || chain.handle(request("GET", "/", &[])).await.unwrap().status();
        assert_eq!([status().await, status().await, status().await], [200, 200, 429]);
        assert_eq!(tally.sums(), [3, 1]);
    }

    #[tokio::test]
    async fn without_an_average_everything_passes() {
        for options in ["{}", r#"{"average": -1}"#] {
            let limiter = built(&limit(options)).unwrap();
            let last = service(fine);
            for _ in 0..100 {
                let response =
                    limiter.handle(request("GET", "/", &[]), Next::directly(&last)).await;
                assert_eq!(response.unwrap().status(), 200, "{options}");
            }
        }
    }

    #[tokio::test]
    async fn a_limit_of_each_peer_is_not_shared() {
        let timing =
            pontoon_replica::limits::Timing::new(Wait::from_millis(50), Wait::from_millis(500));
        let limits = Limits::shared(timing, &[1; 32], 1, 3, Instant::now());
        let (last, tally) = (service(fine), limits.tally("test@file"));
        for (options, passing) in [
            (r#"{"average": 1, "period": "1h", "burst": 30}"#, 1),
            (r#"{"average": 1, "period": "1h", "burst": 30, "scope": "cluster"}"#, 1),
            (r#"{"average": 1, "period": "1h", "burst": 30, "scope": "peer"}"#, 30),
        ] {
            let limiter = built_among(&limit(options), &limits).unwrap();
            let mut passed = 0;
            for _ in 0..40 {
                let response =
                    limiter.handle(request("GET", "/", &[]), Next::directly(&last)).await;
                passed += usize::from(response.unwrap().status() == 200);
            }
            // A peer that has just started and has heard nobody has little of what is shared.
            assert_eq!(passed, passing, "{options}");
        }
        assert_eq!(tally.sums(), [32, 88]);
    }

    #[test]
    fn the_longest_wait_follows_the_rate() {
        for (json, wait_max) in [
            (r#"{"average": 1}"#, 0.5),
            (r#"{"average": 5, "period": "2s"}"#, 0.25),
            (r#"{"average": 1, "period": "1m"}"#, 0.5),
        ] {
            assert!((limit(json).rate().wait_max - wait_max).abs() < 1e-9, "{json}");
        }
    }

    #[test]
    fn refuses_what_cannot_work() {
        assert!(
            refused(&limit(r#"{"average": 1, "period": "-1s"}"#)).contains("must not be negative")
        );
        for (redis, problem) in [
            (r#"{"endpoints": ["localhost"]}"#, "endpoints`: `localhost` is not `host:port`"),
            (r#"{"db": -1}"#, "db`: must not be negative"),
            (r#"{"poolSize": -1}"#, "poolSize`: must not be negative"),
            (r#"{"tls": {"cert": "x"}}"#, "tls`: `cert` and `key` must be set together"),
            (r#"{"tls": {"ca": "x"}}"#, "rootCAs`: no certificate in it"),
        ] {
            let text = refused(&limit(&format!(r#"{{"average": 1, "redis": {redis}}}"#)));
            assert!(text.contains(problem), "{text}");
        }
    }

    #[tokio::test]
    async fn with_redis_too_an_average_of_0_means_no_limit() {
        let limiter = built(&limit(r#"{"redis": {"endpoints": ["127.0.0.1:1"]}}"#)).unwrap();
        let last = service(fine);
        let response = limiter.handle(request("GET", "/", &[]), Next::directly(&last)).await;
        assert_eq!(response.unwrap().status(), 200);
    }
}
