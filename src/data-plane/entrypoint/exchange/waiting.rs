//! Handles a request that may have to wait while its site's container is recreated.
//!
//! A request waits for the new container (the successor) in two situations, which `pontoon_plan::successors` detects:
//!
//! - Its router has left the plan (the compiled routing configuration) with the old container, and is expected back.
//! - Its router is in the plan, but the containers of its service refuse connections. [`Servers`] tracks that, and
//!   probes the containers with test connections until one of them accepts.
//!
//! A request waits before any middleware runs, and is then routed on the newest plan. But a stopped container may
//! be noticed only when a request fails to connect to it, and that request has already passed the old route's
//! middlewares. It *restarts* from a copy that was made before they ran, so that none of their changes and decisions
//! apply to the new container's route.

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

use super::{RequestHandler, error_response, panic_error, prepare_for_route, run_route};
use crate::observation::Observation;

/// How often a waiting request is routed again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How many times a request may restart. Once is usual, but a container may stop right after a successful probe.
const RESTARTS_MAX: u32 = 3;
/// How much of a streaming body is kept for a restart. A larger body can be sent again only if nothing has read it.
const COPY_BYTES_MAX: usize = 1024 * 1024;
/// The failures which prove that no server has received the request.
const NOT_SENT: [FailureKind; 5] = [
    FailureKind::NoHealthyServer,
    FailureKind::Dns,
    FailureKind::ConnectionRefused,
    FailureKind::ConnectFailed,
    FailureKind::ConnectTimeout,
];

/// The number of requests that are waiting on this peer.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// A request that has not been routed yet.
pub(super) struct UnroutedRequest {
    pub(super) handler: RequestHandler,
    pub(super) request: Request,
}

/// The state of one request across its waits and restarts.
struct Waiter {
    handler: RequestHandler,
    /// The AI model that the body names. It is read only when a rule needs it.
    model: Option<String>,
    /// When the request first had to wait.
    waiting_since: Option<Instant>,
    restarts: u32,
    /// Whether a server may already have received the request.
    may_have_reached_server: bool,
    /// The containers of the request's current route, and the longest time to wait for them. It is `None` if the route
    /// does not lead to containers, in which case the request cannot restart.
    containers: Option<(Arc<Servers>, Duration)>,
}

/// What to do with a request under the current plan.
enum Decision {
    /// Stop waiting, and continue with this routing result.
    Route(Result<Local<Routed>, ProxyError>),
    /// Wait for a successor, within these limits.
    Wait(Limits),
    /// A rule needs the AI model: read it from the body, and decide again.
    ReadModel,
}

/// A copy of a request from before its middlewares ran, from which it can restart.
struct RequestCopy {
    head: Request,
    body: Replay,
}

/// Counts one request in [`WAITING`] until it is dropped.
struct WaitPermit;

impl UnroutedRequest {
    /// Handles the request, and returns its last route and its response. `is_plan_partial` is true if this peer has not
    /// received its cluster's configuration yet; a request without a route then gets 503 instead of 404.
    ///
    /// The future is boxed, so that it does not enlarge the future of requests that never wait.
    pub(super) fn respond(
        self,
        observation: &mut Observation,
        is_plan_partial: bool,
    ) -> BoxFuture<'_, (Option<Local<Routed>>, Response)> {
        let Self { handler, request } = self;
        let waiter = Waiter {
            handler,
            model: None,
            waiting_since: None,
            restarts: 0,
            may_have_reached_server: false,
            containers: None,
        };
        Box::pin(waiter.respond(request, observation, is_plan_partial))
    }
}

impl Waiter {
    async fn respond(
        mut self,
        mut request: Request,
        observation: &mut Observation,
        is_plan_partial: bool,
    ) -> (Option<Local<Routed>>, Response) {
        // With `hostResolver`, first follow the CNAMEs of the request's host.
        let lookup = self.handler.begin_cname_flattening(&request);
        if let Some(lookup) = lookup
            && let Ok(flattened_host) = lookup.await
        {
            request.exchange().set_flat_host(flattened_host);
        }

        // `admit_to_route` begins the trace and checks the path. It runs only once, and not again after a restart.
        // `matched` is an error if there is no route. Otherwise it holds the route together with the request, or with
        // an error if the route rejects the request's path.
        let found = self.wait_for_route(&mut request).await;
        let (mut matched, spans) = self.handler.admit_to_route(found, request);
        observation.set_spans(spans);

        // Each iteration passes the request through the middlewares and the service of one route.
        loop {
            let (route, request) = match matched {
                Ok(matched) => matched,
                Err(error) => break (None, error_response(error, is_plan_partial)),
            };
            observation.record_router(&route);
            let mut request = match request {
                Ok(request) => request,
                Err(error) => break (Some(route), error.into_response()),
            };

            // Only a request for containers can restart, so only such a request is copied.
            let copy = self.containers.is_some().then(|| RequestCopy::new(&mut request));
            let handled =
                AssertUnwindSafe(run_route(&route.value, request, observation.memory_region()));
            let result =
                handled.catch_unwind().await.unwrap_or_else(|_panic| Err(panic_error(&route)));
            let response = result.unwrap_or_else(|error| error_response(error, is_plan_partial));

            // If the request has failed because its container is gone, restart it.
            let failure = response.extensions().get::<Failure>().map(|failure| failure.kind);
            let Some((copy, failure)) = copy.zip(failure) else { break (Some(route), response) };
            let Some(mut request) = self.restart(copy, failure).await else {
                break (Some(route), response);
            };
            // The failed response may hold a slot of `inFlightReq`, so it is dropped before the wait.
            drop(response);
            let found = self.wait_for_route(&mut request).await;
            matched = found.map(|route| {
                prepare_for_route(&route.value, &mut request);
                (route, Ok(request))
            });
        }
    }

    /// Routes the request again and again, until it need not wait any longer or a limit is reached.
    async fn wait_for_route(&mut self, request: &mut Request) -> Result<Local<Routed>, ProxyError> {
        let mut permit = None;
        loop {
            match self.decide(request) {
                Decision::Route(route) => return route,
                Decision::ReadModel => {
                    self.model = Some(self.handler.entry.model_reader.read(request).await?);
                }
                Decision::Wait(limits) => {
                    let waited = self.waiting_since.get_or_insert_with(Instant::now).elapsed();
                    if waited >= limits.timeout {
                        let reason = "no container of the site has started in time";
                        return Err(ProxyError::Overloaded { reason });
                    }
                    if permit.is_none() {
                        permit = Some(WaitPermit::acquire(limits.requests_max)?);
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// Routes the request on the current plan, and decides whether it has to wait.
    fn decide(&mut self, request: &mut Request) -> Decision {
        self.containers = None;
        let plan = self.handler.entry.plan.load();
        let Some(found) = self.handler.find_route(&plan, request, self.model.as_deref()) else {
            return Decision::ReadModel;
        };
        // A newer plan may have turned waiting off.
        let Some(successors) = plan.successors.get() else { return Decision::Route(found) };
        let route = match &found {
            Ok(route) => Some(&**route),
            // The router may be absent only while its container is recreated. Waiting would cure no other error.
            Err(ProxyError::NotFound) => None,
            Err(_) => return Decision::Route(found),
        };

        let limits = successors.limits;
        if self.belongs_to_departed_router(successors, request, route) {
            return Decision::Wait(limits);
        }
        if let Some(servers) = route.and_then(|route| successors.servers_of(route)) {
            // `are_awaited` is true while the containers refuse connections. For a request that has already waited, it
            // is also true until they have been probed. As a side effect, it starts a probe when one is due.
            let has_waited = self.waiting_since.is_some();
            if servers.are_awaited(has_waited, limits.timeout) {
                return Decision::Wait(limits);
            }
            self.containers = Some((servers.clone(), limits.timeout));
        }
        Decision::Route(found)
    }

    /// Whether the request belongs to a router that has recently left the plan with its container, rather than to the
    /// route that was `found`.
    fn belongs_to_departed_router(
        &self,
        successors: &Successors,
        request: &mut Request,
        found: Option<&Routed>,
    ) -> bool {
        let RequestHandler { entry, connection, .. } = &self.handler;
        if !successors.has_departed_routers(&entry.name, Instant::now()) {
            return false;
        }

        // The `X-Forwarded-*` headers may not be in the header map yet, but a departed router's rule may match on them.
        request.insert_forwarded();
        let exchange = request.exchange();
        let model = self.model.as_deref();
        // `Target` is what rules match against, and `Late` adds the inputs that are not in the request's head.
        let late = Late { model, exchange: Some(exchange), ..Late::default() };
        let client = connection.remote.ip();
        Target::new(request.method(), request.uri(), request.headers(), client).is_ok_and(
            |target| {
                let target = target.noting(&late).with_flat_host(exchange.flat_host());
                let is_secure = connection.tls.is_some();
                successors.departed_router_claims(&entry.name, is_secure, &target, found)
            },
        )
    }

    /// Returns the request for another attempt, if its `failure` indicates that the container has stopped, and it can
    /// safely be sent again.
    async fn restart(&mut self, mut copy: RequestCopy, failure: FailureKind) -> Option<Request> {
        let (servers, timeout) = self.containers.take()?;
        // A request that a server may have received is repeated at most once, and only if it is idempotent.
        // `allows_repeat` is the load balancer's option `automaticRetries`.
        if !NOT_SENT.contains(&failure) {
            let may_repeat = failure == FailureKind::ConnectionLost
                && !self.may_have_reached_server
                && servers.allows_repeat()
                && copy.is_idempotent();
            // Test whether the container still accepts connections. If it does, it has not stopped, and the request
            // itself may have caused the failure.
            if !may_repeat || servers.accept_connection().await {
                return None;
            }
            self.may_have_reached_server = true;
        }

        // Mark the containers as refusing, which makes further requests wait too. Give up if they have been refusing
        // for longer than a request may wait.
        let refusing_for = servers.note_refusal();
        if refusing_for >= timeout || self.restarts == RESTARTS_MAX {
            return None;
        }

        let request = copy.into_request()?;
        self.restarts += 1;
        self.waiting_since.get_or_insert_with(Instant::now);
        Some(request)
    }
}

impl RequestCopy {
    fn new(request: &mut Request) -> Self {
        let (_, body, exchange) = request.parts_mut();
        // `Replay` keeps the body's bytes as they are read. `Lease` charges them to the memory budget for held bodies.
        let body = Replay::new(body, COPY_BYTES_MAX, || Lease::new(exchange, Purpose::Optional));
        Self { head: request.for_retry(), body }
    }

    fn is_idempotent(&mut self) -> bool {
        let (parts, _body, _exchange) = self.head.parts_mut();
        is_idempotent(parts)
    }

    /// Rebuilds the request, and clears what the middlewares have recorded, such as identities. Returns `None` if the
    /// body can no longer be replayed.
    fn into_request(self) -> Option<Request> {
        let mut request = self.head;
        request.replace_body(self.body.rewind()?);
        request.exchange().note_repeat();
        let mut record = request.exchange().record();
        let old_record = take(&mut *record);
        *record = Record {
            attempts: old_record.attempts,
            retry_attempts: old_record.retry_attempts + 1,
            request_headers: old_record.request_headers,
            body_progressed: old_record.body_progressed,
            ..Record::default()
        };
        drop(record);
        Some(request)
    }
}

impl WaitPermit {
    fn acquire(limit: usize) -> Result<Self, ProxyError> {
        let add = |count: usize| (count < limit).then_some(count + 1);
        if WAITING.try_update(Relaxed, Relaxed, add).is_err() {
            let reason = "too many requests are waiting for containers to start";
            return Err(ProxyError::Overloaded { reason });
        }
        Ok(Self)
    }
}

impl Drop for WaitPermit {
    fn drop(&mut self) {
        WAITING.fetch_sub(1, Relaxed);
    }
}
