//! Handles a request that may wait for the successor of a container; `pontoon_plan::successors` tells when it should.
//!
//! A request waits before any middleware, and is then routed on the newest plan. One that discovers the gap itself has passed
//! the old container's middlewares already. It starts over from a copy of its head, so nothing of their decisions remains.

use std::mem::take;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use pontoon_base::core_local::Local;
use pontoon_http::held::{Lease, Purpose, Replay};
use pontoon_http::{Failure, FailureKind, ProxyError, Record, Request, Response};
use pontoon_plan::Routed;
use pontoon_plan::successors::{Limits, Servers, Successors};
use pontoon_router::{Late, Target};
use pontoon_upstream::is_idempotent;
use tokio::time::{Instant, sleep};

use super::{RequestHandler, error_response, handle, panicked, prepare_for};
use crate::observation::Observation;

/// How often a waiting request is routed again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often a request may start over. Once is usual, but a container may end right after a probe.
const RESTARTS_MAX: u32 = 3;
/// How much of a streaming body is copied. A larger one can be sent again only while nothing has read it.
const COPY_BYTES_MAX: usize = 1024 * 1024;
/// No server has received a request that fails in one of these ways.
const NOT_SENT: [FailureKind; 5] = [
    FailureKind::NoHealthyServer,
    FailureKind::Dns,
    FailureKind::ConnectionRefused,
    FailureKind::ConnectFailed,
    FailureKind::ConnectTimeout,
];

/// The requests that wait on this peer.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// A request that has not been routed yet.
pub(super) struct Arrival {
    pub(super) handler: RequestHandler,
    pub(super) request: Request,
}

/// The state of one request.
struct Waiter {
    handler: RequestHandler,
    /// Read from the body once a rule has asked for it.
    model: Option<String>,
    /// When it first had to wait.
    since: Option<Instant>,
    restarts: u32,
    /// A server may have received it.
    was_sent: bool,
    /// The containers of its current route, and how long they may be awaited.
    servers: Option<(Arc<Servers>, Duration)>,
}

/// What one plan means for a request.
enum Decision {
    Route(Result<Local<Routed>, ProxyError>),
    Wait(Limits),
    ReadModel,
}

/// A request as it was before its middlewares.
struct Spare {
    head: Request,
    body: Replay,
}

/// A place among the waiting requests.
struct Place;

impl Arrival {
    /// Returns the last route of the request, with its response. The future is boxed, so that it does not enlarge that of
    /// requests which never wait.
    pub(super) fn respond(
        self,
        observation: &mut Observation,
        is_partial: bool,
    ) -> BoxFuture<'_, (Option<Local<Routed>>, Response)> {
        let Self { handler, request } = self;
        let waiter = Waiter {
            handler,
            model: None,
            since: None,
            restarts: 0,
            was_sent: false,
            servers: None,
        };
        Box::pin(waiter.respond(request, observation, is_partial))
    }
}

impl Waiter {
    async fn respond(
        mut self,
        mut request: Request,
        observation: &mut Observation,
        is_partial: bool,
    ) -> (Option<Local<Routed>>, Response) {
        let lookup = self.handler.resolve_host(&request);
        if let Some(lookup) = lookup
            && let Ok(flat) = lookup.await
        {
            request.exchange().set_flat_host(flat);
        }
        let found = self.find(&mut request).await;
        let (mut matched, recorded) = self.handler.enter(found, request);
        observation.record(recorded);
        loop {
            let (route, request) = match matched {
                Ok(matched) => matched,
                Err(error) => break (None, error_response(error, is_partial)),
            };
            observation.routed(&route);
            let mut request = match request {
                Ok(request) => request,
                Err(error) => break (Some(route), error.into_response()),
            };
            let spare = self.servers.is_some().then(|| Spare::of(&mut request));
            let handled = AssertUnwindSafe(handle(&route.value, request, observation.region()));
            let result =
                handled.catch_unwind().await.unwrap_or_else(|_panic| Err(panicked(&route)));
            let response = result.unwrap_or_else(|error| error_response(error, is_partial));
            let failure = response.extensions().get::<Failure>().map(|failure| failure.kind);
            let Some((spare, failure)) = spare.zip(failure) else { break (Some(route), response) };
            let Some(mut request) = self.restart(spare, failure).await else {
                break (Some(route), response);
            };
            // It may hold a slot of `inFlightReq`.
            drop(response);
            let found = self.find(&mut request).await;
            matched = found.map(|route| {
                prepare_for(&route.value, &mut request);
                (route, Ok(request))
            });
        }
    }

    /// Returns once a plan has a route that the request need not wait for.
    async fn find(&mut self, request: &mut Request) -> Result<Local<Routed>, ProxyError> {
        let mut place = None;
        loop {
            match self.decide(request) {
                Decision::Route(route) => return route,
                Decision::ReadModel => {
                    self.model = Some(self.handler.entry.model_reader.read(request).await?);
                }
                Decision::Wait(limits) => {
                    if self.since.get_or_insert_with(Instant::now).elapsed() >= limits.timeout {
                        let reason = "no container of the site has started in time";
                        return Err(ProxyError::Overloaded { reason });
                    }
                    if place.is_none() {
                        place = Some(Place::take(limits.requests_max)?);
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    fn decide(&mut self, request: &mut Request) -> Decision {
        self.servers = None;
        let plan = self.handler.entry.plan.load();
        let Some(found) = self.handler.find(&plan, request, self.model.as_deref()) else {
            return Decision::ReadModel;
        };
        let Some(successors) = plan.successors.get() else { return Decision::Route(found) };
        let route = match &found {
            Ok(route) => Some(&**route),
            Err(ProxyError::NotFound) => None,
            Err(_) => return Decision::Route(found),
        };
        let limits = successors.limits;
        if self.has_departed_router(successors, request, route) {
            return Decision::Wait(limits);
        }
        if let Some(servers) = route.and_then(|route| successors.servers(route)) {
            if servers.are_awaited(self.since.is_some(), limits.timeout) {
                return Decision::Wait(limits);
            }
            self.servers = Some((servers.clone(), limits.timeout));
        }
        Decision::Route(found)
    }

    fn has_departed_router(
        &self,
        successors: &Successors,
        request: &mut Request,
        found: Option<&Routed>,
    ) -> bool {
        let RequestHandler { entry, connection, .. } = &self.handler;
        if !successors.has_gap(&entry.name, Instant::now()) {
            return false;
        }
        // The rule of a departed router may name these headers.
        request.insert_forwarded();
        let exchange = request.exchange();
        let model = self.model.as_deref();
        let late = Late { model, exchange: Some(exchange), ..Late::default() };
        let client = connection.remote.ip();
        Target::new(request.method(), request.uri(), request.headers(), client).is_ok_and(
            |target| {
                let target = target.noting(&late).with_flat_host(exchange.flat_host());
                successors.keeps(&entry.name, connection.tls.is_some(), &target, found)
            },
        )
    }

    /// The request for a new start, if its `failure` shows a gap and it can safely be sent again.
    async fn restart(&mut self, mut spare: Spare, failure: FailureKind) -> Option<Request> {
        let (servers, timeout) = self.servers.take()?;
        if !NOT_SENT.contains(&failure) {
            let may_repeat = failure == FailureKind::ConnectionLost
                && !self.was_sent
                && servers.allows_repeat()
                && is_idempotent(spare.head.parts_mut().0);
            // A container that still accepts has not ended, so the request itself may be the cause.
            if !may_repeat || servers.accept_connection().await {
                return None;
            }
            self.was_sent = true;
        }
        if servers.note_refusal() >= timeout || self.restarts == RESTARTS_MAX {
            return None;
        }
        let request = spare.into_request()?;
        self.restarts += 1;
        self.since.get_or_insert_with(Instant::now);
        Some(request)
    }
}

impl Spare {
    fn of(request: &mut Request) -> Self {
        let (_, body, exchange) = request.parts_mut();
        let body = Replay::new(body, COPY_BYTES_MAX, || Lease::new(exchange, Purpose::Optional));
        Self { head: request.for_retry(), body }
    }

    /// Also forgets what the middlewares have recorded, such as identities. `None` if the body is no longer complete.
    fn into_request(self) -> Option<Request> {
        let mut request = self.head;
        request.replace_body(self.body.rewind()?);
        request.exchange().note_repeat();
        let mut record = request.exchange().record();
        let earlier = take(&mut *record);
        *record = Record {
            attempts: earlier.attempts,
            retry_attempts: earlier.retry_attempts + 1,
            request_headers: earlier.request_headers,
            body_progressed: earlier.body_progressed,
            ..Record::default()
        };
        drop(record);
        Some(request)
    }
}

impl Place {
    fn take(limit: usize) -> Result<Self, ProxyError> {
        let add = |count: usize| (count < limit).then_some(count + 1);
        if WAITING.fetch_update(Relaxed, Relaxed, add).is_err() {
            let reason = "too many requests are waiting for containers to start";
            return Err(ProxyError::Overloaded { reason });
        }
        Ok(Self)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Relaxed);
    }
}
