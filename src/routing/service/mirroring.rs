//! The service `mirroring`: the main service responds to the client, and mirror services get copies of some requests.
//!
//! The copies are sent in the background, and their responses are discarded, so a mirror never delays a client.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ::http::header;
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt;
use pontoon_async_methods::async_methods;
use pontoon_http::edge::RouteEffects;
use pontoon_http::held::{self, Lease, Purpose};
use pontoon_http::{Body, Handler, Needs, ProxyError, Request, Response};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

use super::health::Checker;
use super::{BuildError, HealthCheckDisabled, Lookup, Matches, Service, look_up_child, options};

/// How many copies of one service may be in flight, which bounds the cost of a slow mirror. Further requests are not
/// mirrored.
const COPIES_MAX: usize = 512;
/// Each copy in flight takes one of the [`COPIES_MAX`] slots. This many slots are reserved for copies without a
/// streaming body, so that slow uploads do not stop all mirroring.
const COPIES_RESERVED: usize = 128;
/// Larger bodies are not mirrored, whatever the options allow.
const BODY_BYTES_MAX: usize = 32 << 20;
/// A copy that takes longer is canceled, so that a hanging mirror frees its slot.
const COPY_TIME_MAX: Duration = Duration::from_mins(1);
/// The limit for a copy with a streaming body. It is longer, because that copy also waits for the client's upload.
const STREAMED_COPY_TIME_MAX: Duration = Duration::from_mins(10);

pub(crate) struct Mirroring {
    main: Arc<dyn Service>,
    mirrors: Box<[Mirror]>,
    counters: Arc<Counters>,
    /// Holds one permit for each of the [`COPIES_MAX`] copies.
    slots: Arc<Semaphore>,
    mirrors_body: bool,
    body_bytes_max: usize,
    /// The service has a `healthCheck`, so it reports the health of the main service.
    has_health_check: bool,
}

struct Mirror {
    service: Arc<dyn Service>,
    percent: u64,
    /// The mirror gets `percent` out of this many requests. It is 100, unless a provider needs a finer fraction.
    out_of: u64,
}

/// Counts all requests, and the copies of each mirror. The first request after a reset is always mirrored, so frequent
/// resets would exceed the percentage. Therefore a new configuration keeps the counters if the mirrors are unchanged.
struct Counters {
    /// The options that these counters belong to.
    mirrors: Vec<options::Mirror>,
    total: AtomicU64,
    mirrored: Box<[AtomicU64]>,
}

impl Mirroring {
    pub(super) fn new(
        options: &options::Mirroring,
        name: &str,
        lookup: &dyn Lookup,
        previous: Option<&Self>,
    ) -> Result<Self, BuildError> {
        let has_health_check = options.health_check.is_some();
        let main = look_up_child(lookup, &options.service, name, has_health_check)?;
        let mut mirrors = Vec::new();
        for mirror in &options.mirrors {
            // The health of a mirror does not matter, so it need not report any.
            let service = look_up_child(lookup, &mirror.name, name, false)?;
            let out_of = u64::try_from(mirror.of.unwrap_or(100)).unwrap_or_default();
            let percent = u64::try_from(mirror.percent).ok().filter(|&percent| percent <= out_of);
            mirrors.push(Mirror { service, percent: percent.ok_or(BuildError::Percent)?, out_of });
        }
        let counters = match previous {
            Some(previous) if previous.counters.mirrors == options.mirrors => {
                Arc::clone(&previous.counters)
            }
            Some(_) | None => Arc::new(Counters::new(&options.mirrors)),
        };
        let limit = options.max_body_size.and_then(|limit| usize::try_from(limit).ok());
        Ok(Self {
            main,
            mirrors: mirrors.into(),
            counters,
            slots: previous.map_or_else(
                || Arc::new(Semaphore::new(COPIES_MAX)),
                |previous| Arc::clone(&previous.slots),
            ),
            mirrors_body: options.mirror_body.unwrap_or(true),
            body_bytes_max: limit.unwrap_or(usize::MAX).min(BODY_BYTES_MAX),
            has_health_check,
        })
    }

    /// Counts a request, and returns the mirrors that get a copy of it.
    fn count_and_select_mirrors(&self) -> Vec<Arc<dyn Service>> {
        let total = self.counters.total.fetch_add(1, Relaxed).saturating_add(1);
        let counted = self.mirrors.iter().zip(&self.counters.mirrored);
        counted
            .filter(|(mirror, count)| {
                let due = |count: u64| {
                    // A copy is due while `count / total` is below `percent / out_of`.
                    let percent = u128::from(mirror.percent);
                    let out_of = u128::from(mirror.out_of);
                    let is_behind = u128::from(count) * out_of < u128::from(total) * percent;
                    is_behind.then_some(count + 1)
                };
                count.try_update(Relaxed, Relaxed, due).is_ok()
            })
            .map(|(mirror, _)| Arc::clone(&mirror.service))
            .collect()
    }

    /// Starts the mirrors of a request whose body is still arriving.
    fn mirror_streaming_body(&self, mirrors: Vec<Arc<dyn Service>>, request: &mut Request) {
        let slots = self.slots.available_permits().saturating_sub(COPIES_RESERVED);
        for mirror in mirrors.into_iter().take(slots) {
            // `tee` returns a second body that yields the same data. The lease charges what the mirror has not read yet
            // to the proxy's memory budget for bodies.
            let lease = Lease::new(request.exchange(), Purpose::Optional);
            let body = held::tee(request.parts_mut().1, self.body_bytes_max, lease);
            let held_bytes = 0; // none of the body is in memory yet
            self.spawn_copy(mirror, request.with_body(body), held_bytes);
        }
    }

    /// Sends a copy in the background. `held_bytes` of its body are in memory already.
    #[expect(
        clippy::disallowed_methods,
        reason = "copies stay on the core whose connections they use; their number and time are limited, and nobody \
                  waits for them at shutdown"
    )]
    fn spawn_copy(&self, mirror: Arc<dyn Service>, copy: Request, held_bytes: usize) {
        let (parts, body, exchange) = copy.into_parts();
        // The copy needs a slot, and room for its body in the proxy's memory budget.
        let mut lease = Lease::new(&exchange, Purpose::Optional);
        let (Ok(slot), Ok(())) =
            (Arc::clone(&self.slots).try_acquire_owned(), lease.grow_to(held_bytes))
        else {
            debug!("mirroring: too many copies in flight, request not mirrored");
            return;
        };

        // An exchange records what happens to a request. The copy gets its own, so that the mirror's attempts do not
        // appear in the access log of the client's request.
        let exchange = exchange.fork();
        let limit =
            if matches!(body, Body::Stream(_)) { STREAMED_COPY_TIME_MAX } else { COPY_TIME_MAX };
        let request = Request::new(parts, body, Arc::new(exchange));
        tokio::spawn(async move {
            let _held = (slot, lease);
            if timeout(limit, send_and_drain(&*mirror, request)).await.is_err() {
                debug!("mirroring: a mirror timed out");
            }
        });
    }
}

/// Sends a copy and reads the response to its end, so that the connection can be reused.
async fn send_and_drain(mirror: &dyn Service, request: Request) {
    match mirror.handle(request).await {
        Ok(response) => {
            let mut body = response.into_body();
            while let Some(Ok(_)) = body.frame().await {}
        }
        Err(error) => debug!(%error, "mirroring: a mirror failed"),
    }
}

#[async_methods]
impl Handler for Mirroring {
    fn needs(&self) -> Needs {
        self.mirrors
            .iter()
            .map(|mirror| mirror.service.needs())
            .chain([self.main.needs()])
            .collect()
    }

    fn has_guard(&self) -> bool {
        self.main.has_guard()
    }

    /// Differs from Traefik, which sends the copies after the whole response: here they are sent as soon as the main
    /// service has returned the response's headers, or at once if the request's body streams.
    ///
    /// The metrics of a mirror's service do not count the copies that it gets.
    async fn handle(&self, mut request: Request) -> Result<Response, ProxyError> {
        // An upgraded connection cannot be copied. An offline request is an internal lookup in the HTTP cache, which
        // must not reach any server.
        if request.headers().contains_key(header::UPGRADE)
            || RouteEffects::find_in(&mut request).is_some_and(|route| route.is_offline)
        {
            return self.main.handle(request).await;
        }
        let mirrors = self.count_and_select_mirrors();
        let (_, body, _) = request.parts_mut();
        let is_too_large =
            self.mirrors_body && body.size_hint().lower() > self.body_bytes_max as u64;
        if mirrors.is_empty() || is_too_large {
            return self.main.handle(request).await;
        }

        // A small body is buffered and copied afterwards. Any other is copied while it streams to the main service.
        if self.mirrors_body {
            held::read_if_small(body).await?;
        }
        let bytes = match body {
            _ if !self.mirrors_body => Bytes::new(),
            Body::Empty => Bytes::new(),
            Body::Full(bytes) => bytes.clone(),
            Body::Client(_) | Body::Stream(_) => {
                self.mirror_streaming_body(mirrors, &mut request);
                return self.main.handle(request).await;
            }
        };
        let mut head = request.with_body(Body::Empty);
        if !self.mirrors_body {
            head.headers_mut().remove(header::CONTENT_LENGTH);
            head.headers_mut().remove(header::TRANSFER_ENCODING);
        }
        let result = self.main.handle(request).await;
        for mirror in mirrors {
            self.spawn_copy(mirror, head.with_body(bytes.clone().into()), bytes.len());
        }
        result
    }
}

impl Service for Mirroring {
    fn up(&self) -> bool {
        !self.has_health_check || self.main.up()
    }

    fn is_failing(&self, request: &Request) -> bool {
        self.has_health_check && self.main.is_failing(request)
    }

    fn has_endpoint(&self, request: &Request, matches: Matches<'_>) -> bool {
        self.main.has_endpoint(request, matches)
    }

    fn has_session(&self, request: &Request) -> bool {
        self.main.has_session(request)
    }

    fn all_checkers(&self) -> Vec<Arc<Checker>> {
        self.main.all_checkers()
    }

    fn reports_health(&self) -> Result<(), HealthCheckDisabled> {
        if self.has_health_check {
            return Ok(());
        }
        Err(HealthCheckDisabled { kind: "mirroring" })
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

impl Counters {
    fn new(mirrors: &[options::Mirror]) -> Self {
        Self {
            mirrors: mirrors.to_vec(),
            total: AtomicU64::new(0),
            mirrored: mirrors.iter().map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::testing::{Services, answers, request};
    use super::*;

    fn built(services: &Services, options: Value, previous: Option<&Mirroring>) -> Mirroring {
        let options = serde_json::from_value(options).unwrap();
        Mirroring::new(&options, "x@p", services, previous).unwrap()
    }

    /// Lets the mirrors run.
    async fn settled(mirroring: &Mirroring) {
        while mirroring.slots.available_permits() < COPIES_MAX {
            tokio::task::yield_now().await;
        }
    }

    fn services() -> Services {
        Services::of(&[("audit", false), ("main", false), ("shadow", false)])
    }

    #[tokio::test]
    async fn percentages_are_exact_and_the_first_is_mirrored() {
        let services = services();
        let options = json!({"service": "main",
            "mirrors": [{"name": "shadow", "percent": 50}, {"name": "audit", "percent": 10}]});
        let mirroring = built(&services, options.clone(), None);
        answers(&mirroring, 2).await;
        settled(&mirroring).await;
        assert_eq!(services.hits(), [("audit", 1), ("main", 2), ("shadow", 1)]);
        let mirroring = built(&services, options, Some(&mirroring));
        answers(&mirroring, 8).await;
        settled(&mirroring).await;
        assert_eq!(
            services.hits(),
            [("audit", 1), ("main", 10), ("shadow", 5)],
            "counting goes on"
        );
    }

    #[tokio::test]
    async fn bodies_are_copied_up_to_the_limit() {
        let services = services();
        let options = json!({"service": "main", "maxBodySize": 8, "mirrors": [{"name": "shadow", "percent": 100}]});
        let mirroring = built(&services, options, None);
        for body in ["12345678", "123456789"] {
            let (mut request, exchange) = request("/first?x=1");
            request.replace_body(Body::from(body));
            mirroring.handle(request).await.unwrap();
            settled(&mirroring).await;
            assert_eq!(exchange.record().service.as_deref(), Some("main"), "not the mirror");
        }
        assert_eq!(services.bodies("main"), ["12345678", "123456789"]);
        assert_eq!(services.bodies("shadow"), ["12345678"]);
    }

    #[tokio::test]
    async fn mirrors_get_no_body_where_it_is_not_mirrored() {
        let services = services();
        let options = json!({"service": "main", "mirrorBody": false, "mirrors": [{"name": "shadow", "percent": 100}]});
        let mirroring = built(&services, options, None);
        let (mut request, _) = request("/");
        request.replace_body(Body::from("secret"));
        mirroring.handle(request).await.unwrap();
        settled(&mirroring).await;
        assert_eq!(services.bodies("main"), ["secret"]);
        assert_eq!(services.bodies("shadow"), [""]);
    }

    #[tokio::test]
    async fn a_mirror_that_fails_is_not_noticed() {
        let services = services();
        services.fail("shadow");
        let options = json!({"service": "main", "mirrors": [{"name": "shadow", "percent": 100}]});
        let mirroring = built(&services, options, None);
        assert_eq!(answers(&mirroring, 3).await, [200, 200, 200]);
        settled(&mirroring).await;
        assert_eq!(services.hits(), [("audit", 0), ("main", 3), ("shadow", 3)]);
    }

    #[tokio::test]
    async fn copies_on_their_way_are_bounded() {
        let services = services();
        let options = json!({"service": "main", "mirrors": [{"name": "shadow", "percent": 100}]});
        let mirroring = built(&services, options, None);
        for (free, body) in [
            (0, Body::from("no slot")),
            (COPIES_RESERVED, Body::from("reserved").without_length()),
            (1, Body::from("whole")),
            (COPIES_RESERVED + 1, Body::from("streamed").without_length()),
        ] {
            let taken = mirroring.slots.try_acquire_many((COPIES_MAX - free).try_into().unwrap());
            mirroring.handle(request("/").0.with_body(body)).await.unwrap();
            drop(taken);
            settled(&mirroring).await;
        }
        assert_eq!(services.bodies("shadow"), ["whole", "streamed"]);
    }
}
