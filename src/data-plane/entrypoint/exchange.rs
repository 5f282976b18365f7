//! Handles one request: normalization, routing, middlewares, service and response (docs/ARCHITECTURE.md, "A request",
//! steps 5 to 9).
//!
//! Each connection has a [`RequestHandler`], and the HTTP servers call [`RequestHandler::handle_request`] for each
//! request. That finds the request's router in the [`Plan`], the compiled dynamic configuration, and runs the router's
//! [`Route`]: its middlewares and its service. These share the request's state through an [`Exchange`].

mod waiting;

use std::future::{Future, poll_fn};
use std::net::{IpAddr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;

use ::http::header::{ALT_SVC, HOST};
use ::http::request::Parts;
use ::http::{HeaderValue, Method, StatusCode};
use futures_util::FutureExt;
use http_body::Body as _;
use pontoon_base::core_local::Local;
use pontoon_base::prefetch::Region;
use pontoon_http::outcomes::Subject;
use pontoon_http::passes::Passes;
use pontoon_http::{
    Body, CapturedFields, Connection, Exchange, Informational, ProxyError, Request, Response,
    TlsSession, has_failed, plain_text, upload_progress,
};
use pontoon_observe::Observer;
use pontoon_observe::trace::{Incoming, Recorded};
use pontoon_plan::{EntryPoint, Plan, Route, Routed};
use pontoon_router::{Late, Target, canonical_host};
use pontoon_tls as tls;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug;

use self::waiting::UnroutedRequest;
use super::Entry;
use super::host_resolver::CanonicalName;
use super::observation::Observation;
use super::pipeline::Prepared;

/// The addresses of a client connection, from its socket or its PROXY header.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConnectionAddresses {
    pub(super) remote: SocketAddr,
    pub(super) local: SocketAddr,
}

/// The result of routing. The outer error says why no route matches. The inner error means that a route matches, but
/// the request's path is rejected. A [`Routed`] is a router in a routing table, and its field `value` is the [`Route`].
type RouteMatch = Result<(Local<Routed>, Result<Request, ProxyError>), ProxyError>;

/// A routing result, with its spans if the request is sampled.
type TracedMatch = (RouteMatch, Option<Box<Recorded>>);

/// How the route of a request is found.
enum Routing {
    /// The result is already known, which is the usual case.
    Done(TracedMatch),
    /// Routing waits for the DNS lookup of `hostResolver`, or for the request's body, in which the rule matcher
    /// `Model` looks for the name of an AI model.
    Pending(Pin<Box<dyn Future<Output = TracedMatch> + Send>>),
    /// `providers.docker.successorTimeout` is in use. If the site's container is being recreated, the request waits for
    /// the new container, and is routed again. `waiting.rs` handles such a request entirely.
    MayWaitForContainer(Box<UnroutedRequest>),
    /// The request is not routed: the entry point responds with this status itself.
    Skipped(StatusCode),
}

/// Handles the requests of one connection.
#[derive(Clone)]
pub(super) struct RequestHandler {
    /// The entry point's configuration. A reload creates a new [`Entry`], and then a new handler ([`Self::renew`]).
    entry: Arc<Entry>,
    connection: Arc<Connection>,
    /// The address that the client has connected to.
    local_ip: IpAddr,
    /// Whether the sender is a trusted proxy, whose `X-Forwarded-*` headers are accepted.
    is_sender_trusted: bool,
    is_quic: bool,
    /// The `Alt-Svc` header that advertises HTTP/3. Only TLS connections over TCP have it.
    alt_svc: Option<&'static HeaderValue>,
    /// Writes the access log and the metrics. [`Local`] is like `Arc`, but has a reference count for each core.
    observer: Option<Local<dyn Observer>>,
}

impl RequestHandler {
    /// Creates the handler for a new connection. `session` is the result of its TLS handshake, if it had one.
    pub(super) fn new(
        entry: Arc<Entry>,
        addresses: ConnectionAddresses,
        session: Option<tls::Session>,
    ) -> Self {
        let session = session.map(|session| TlsSession {
            version: session.version,
            cipher: session.cipher,
            server_name: session.server_name,
            options: session.options,
            peer_certificates: session.peer_certificates,
        });
        let connection = Connection::new(addresses.remote, entry.name.clone(), session);
        let is_quic = false;
        Self::from_connection(entry, connection, addresses.local.ip(), is_quic)
    }

    /// Creates the handler for a new connection without TLS.
    #[inline]
    pub(super) fn without_tls(entry: Arc<Entry>, addresses: ConnectionAddresses) -> Self {
        Self::new(entry, addresses, None)
    }

    fn from_connection(
        entry: Arc<Entry>,
        mut connection: Connection,
        local_ip: IpAddr,
        is_quic: bool,
    ) -> Self {
        let is_sender_trusted = entry.proxies.trusts(connection.remote.ip());
        let could_use_http3 = connection.tls.is_some() && !is_quic;
        let alt_svc = if could_use_http3 { entry.alt_svc } else { None };
        connection.append_forwarded_for = entry.append_forwarded_for;
        connection.read_timeout = entry.h1.read_timeout;
        // `noted` says which details of each upstream exchange must be captured for the access log and the metrics.
        if let Some(observer) = &entry.observer {
            let size = observer.wants_origin_size();
            let headers = observer.wants_headers();
            connection.noted = CapturedFields { size, headers };
        }
        // Unless traces or logs read the `X-Forwarded-*` headers, inserting them into a request's header map is
        // deferred until a rule or a handler reads them. That saves work.
        connection.defers_forwarded = entry.tracer.is_none() && !connection.noted.headers;
        let observer = entry.observer.as_ref().map(Local::of);
        Self {
            entry,
            connection: Arc::new(connection),
            local_ip,
            is_sender_trusted,
            is_quic,
            alt_svc,
            observer,
        }
    }

    /// Creates the handler for a new HTTP/3 connection.
    pub(super) fn over_quic(
        entry: Arc<Entry>,
        addresses: ConnectionAddresses,
        session: tls::Session,
    ) -> Self {
        Self { alt_svc: None, is_quic: true, ..Self::new(entry, addresses, Some(session)) }
    }

    /// Creates the handler that serves this connection after a reload. `addresses`, if given, replaces the connection's
    /// addresses.
    ///
    /// An upstream connection is *pinned* to a client's connection if the server identifies the client by it. The new
    /// handler takes over the pinned connections (`Connection::own`) of `latest`, the handler that was used last.
    pub(super) fn renew(
        &self,
        entry: Arc<Entry>,
        addresses: Option<ConnectionAddresses>,
        latest: &Self,
    ) -> Self {
        let (remote, local_ip) = match addresses {
            Some(addresses) => (addresses.remote, addresses.local.ip()),
            None => (self.connection.remote, self.local_ip),
        };
        let mut connection =
            Connection::new(remote, entry.name.clone(), self.connection.tls.as_deref().cloned());
        connection.own = latest.connection.own.clone();
        Self::from_connection(entry, connection, local_ip, self.is_quic)
    }

    /// Returns a handler for requests that have already passed through the proxy. `passes` counts how often they have,
    /// so that a forwarding loop can be detected.
    ///
    /// `last` is the handler that the previous call has returned. It is returned again if it has the same `passes` and
    /// `entry`. Otherwise a new handler takes over its pinned upstream connections.
    pub(super) fn with_passes(&self, passes: Passes, last: Option<&Arc<Self>>) -> Arc<Self> {
        let is_reusable = |last: &&Arc<Self>| {
            last.connection.passes == passes && Arc::ptr_eq(&last.entry, &self.entry)
        };
        if let Some(last) = last.filter(is_reusable) {
            return last.clone();
        }
        let mut handler = self.renew(self.entry.clone(), None, last.map_or(self, Arc::as_ref));
        Arc::get_mut(&mut handler.connection).expect("it has just been created").passes = passes;
        Arc::new(handler)
    }

    /// Whether this handler's connection has the given client address and local IP address.
    pub(super) fn has_addresses(&self, addresses: ConnectionAddresses) -> bool {
        (self.connection.remote, self.local_ip) == (addresses.remote, addresses.local.ip())
    }

    pub(super) fn entry(&self) -> &Entry {
        &self.entry
    }

    /// Wraps a request body, so that its trailers get the entry point's checks for headers.
    ///
    /// The default `readTimeout` must not cut off a long upload that makes progress. So a streaming body is also
    /// wrapped to restart the timeout as its bytes arrive. In that case the second result is `Some`, and the caller
    /// must pass it to `upload_progress::end_timeout` once there is a response.
    #[inline]
    fn wrap_request_body(
        &self,
        body: Body,
        parts: &Parts,
        exchange: &Arc<Exchange>,
    ) -> (Body, Option<Arc<Exchange>>) {
        let body = self.entry.pipeline.check_trailers(body);
        let extends_timeout =
            self.entry.extends_read_timeout && !matches!(body, Body::Empty | Body::Full(_));
        let timeout = if extends_timeout { self.connection.read_timeout } else { None };
        let Some(timeout) = timeout else {
            return (body, None);
        };
        (upload_progress::extend_timeout(body, parts, exchange, timeout), Some(exchange.clone()))
    }

    /// Handles a request and returns its response. Errors become responses here, and nowhere else. If `rejection` is
    /// given, the request is not routed and gets that status. `interim` is the means to send 1xx responses.
    ///
    /// All work that needs no waiting is done before the future is created, so that the returned future is hardly
    /// larger than the future of the middleware chain.
    pub(super) fn handle_request(
        &self,
        parts: Box<Parts>,
        body: Body,
        interim: Option<Informational>,
        rejection: Option<StatusCode>,
    ) -> impl Future<Output = Response> + Send + use<> {
        let exchange = self.new_exchange(&parts, interim);
        // Requests that the entry point responds to itself are not logged or counted, as in Go's server and Traefik.
        let direct_status = status_without_routing(&parts).or(rejection);
        let mut observation = match direct_status {
            None => {
                Observation::begin(self.observer.as_ref(), self.entry.observed, &exchange, &parts)
            }
            Some(_) => Observation::disabled(),
        };
        let (body, upload_exchange) =
            self.wrap_request_body(observation.count_request_body(body), &parts, &exchange);

        // Until this peer has received its cluster's configuration, its plan is partial: sites may be missing from it.
        // Read this flag before the plan is loaded. The complete plan is stored first, and the flag is cleared
        // afterwards. In the other order, a request could see the partial plan but a cleared flag, and get a wrong 404.
        let is_plan_partial = self.entry.gate.is_plan_partial();
        let routing = match direct_status {
            Some(status) => Routing::Skipped(status),
            None => self.normalize_and_route(parts, body, exchange, &mut observation),
        };
        let alt_svc = self.alt_svc;

        async move {
            let (route, mut response) = 'handled: {
                // Finish the routing.
                let (matched, spans) = match routing {
                    Routing::Done(result) => result,
                    Routing::Pending(pending) => pending.await,
                    Routing::MayWaitForContainer(unrouted) => {
                        break 'handled unrouted.respond(&mut observation, is_plan_partial).await;
                    }
                    Routing::Skipped(status) => return unrouted_response(status),
                };
                observation.set_spans(spans);
                let (route, request) = match matched {
                    Ok((route, request)) => (Some(route), request),
                    Err(error) => (None, Err(error)),
                };
                if let Some(route) = &route {
                    observation.record_router(route);
                }

                // Run the route's middlewares and service.
                let result = match (&route, request) {
                    // A panic in the chain fails only this request.
                    (Some(route), Ok(request)) => AssertUnwindSafe(run_route(
                        &route.value,
                        request,
                        observation.memory_region(),
                    ))
                    .catch_unwind()
                    .await
                    .unwrap_or_else(|_panic| Err(panic_error(route))),
                    (_, Err(error)) => Err(error),
                    (None, Ok(_)) => Err(ProxyError::NotFound),
                };
                (route, result.unwrap_or_else(|error| error_response(error, is_plan_partial)))
            };

            // Record the outcome, and finish the response. `outcomes` tracks the router's successes and failures.
            if has_failed(&response) {
                record_failure(&mut observation, route.as_deref(), &response);
            } else if let Some(route) = &route {
                route.value.outcomes.succeeded();
                observation.record_success(route);
            }
            if let Some(exchange) = &upload_exchange {
                upload_progress::end_timeout(exchange, &response);
            }
            if let Some(value) = alt_svc {
                response.headers_mut().append(ALT_SVC, value.clone());
            }
            observation.record_response(response)
        }
    }

    #[inline]
    fn new_exchange(&self, parts: &Parts, interim: Option<Informational>) -> Arc<Exchange> {
        let mut exchange = Exchange::new(self.connection.clone(), Instant::now());
        exchange.informational = interim;
        // Behind a trusted proxy, the real client's address comes from the request's headers.
        if self.is_sender_trusted {
            exchange.resolve_client(&self.entry.proxies, &parts.headers);
        }
        Arc::new(exchange)
    }

    /// Normalizes the head of a request, and begins to route it.
    #[inline]
    fn normalize_and_route(
        &self,
        mut parts: Box<Parts>,
        body: Body,
        exchange: Arc<Exchange>,
        observation: &mut Observation,
    ) -> Routing {
        // If the pipeline removes an untrusted `X-Forwarded-For`, it stores that header's last address here.
        let discarded = &exchange.discarded_client;
        match self.entry.pipeline.prepare(
            &mut parts,
            &self.connection,
            self.is_sender_trusted,
            discarded,
        ) {
            Ok(Prepared { host, defers_forwarded }) => {
                observation.record_head(&parts, host);
                let mut request = Request::new(parts, body, exchange);
                request.defers_forwarded = defers_forwarded;
                self.begin_routing(request)
            }
            Err(error) => {
                observation.record_head(&parts, parts.headers.get(HOST).cloned());
                Routing::Done((Err(error), None))
            }
        }
    }

    /// Routes the request at once if that needs no waiting.
    fn begin_routing(&self, mut request: Request) -> Routing {
        // If the plan lets requests wait for recreated containers, every request takes the slower path that can wait.
        if self.entry.plan.has_successors() {
            return Routing::MayWaitForContainer(Box::new(UnroutedRequest {
                handler: self.clone(),
                request,
            }));
        }
        let host_lookup = self.begin_cname_flattening(&request);
        if host_lookup.is_none()
            && let Some(route) = self.find_route(&self.entry.plan.load(), &mut request, None)
        {
            return Routing::Done(self.admit_to_route(route, request));
        }
        Routing::Pending(Box::pin(self.clone().route_later(host_lookup, request)))
    }

    /// With `hostResolver`, follows the CNAMEs of the request's host, and stores the result as the exchange's
    /// `flat_host`. Returns the pending lookup if that result is not cached.
    fn begin_cname_flattening(&self, request: &Request) -> Option<oneshot::Receiver<Arc<str>>> {
        let resolver = self.entry.host_resolver.as_ref()?;
        let host = request.host().unwrap_or_default();
        match resolver.flatten(&canonical_host(host)) {
            CanonicalName::Cached(flattened_host) => {
                request.exchange().set_flat_host(flattened_host);
                None
            }
            CanonicalName::Pending(lookup) => Some(lookup),
        }
    }

    /// Routes a request that must first wait for the lookup of its host, or for the model in its body.
    async fn route_later(
        self,
        host_lookup: Option<oneshot::Receiver<Arc<str>>>,
        mut request: Request,
    ) -> TracedMatch {
        // If the lookup is dropped, which happens at shutdown, the host is matched as it is.
        if let Some(lookup) = host_lookup
            && let Ok(flattened_host) = lookup.await
        {
            request.exchange().set_flat_host(flattened_host);
        }

        // Try without the model first. The body is read only if a rule asks for the model.
        let found = self.find_route(&self.entry.plan.load(), &mut request, None);
        let route = match found {
            Some(route) => route,
            None => self.entry.model_reader.read(&mut request).await.and_then(|model| {
                let plan = self.entry.plan.load();
                self.find_route(&plan, &mut request, Some(&model)).ok_or(ProxyError::NotFound)?
            }),
        };
        self.admit_to_route(route, request)
    }

    /// Finds the request's route in `plan`. Returns `None` if a rule needs the AI model that the body names, and
    /// `model` is not given: the caller then reads it and calls again.
    fn find_route(
        &self,
        plan: &Plan,
        request: &mut Request,
        model: Option<&str>,
    ) -> Option<Result<Local<Routed>, ProxyError>> {
        loop {
            // `late` gives the rules the inputs that are not in the request's head. It also records which inputs they
            // ask for: a rule sets `wants_model` if the model has not been read yet, and `wants_forwarded` if it reads
            // a forwarded header. If the input was missing, the request must be matched again with it.
            let late = Late { model, exchange: Some(request.exchange()), ..Late::default() };
            let route = self.match_routers(plan, request, &late);
            let lacked_forwarded = request.defers_forwarded && late.wants_forwarded.get();
            if !lacked_forwarded {
                // `check` fails if a rule could not be evaluated, as for a country without a GeoIP database. The
                // request must not fall through to another router then, which might admit a client that is unwanted.
                return if late.wants_model.get() { None } else { Some(late.check().and(route)) };
            }
            // A rule reads a forwarded header that is not in the header map yet. Insert the headers, and match again.
            request.insert_forwarded();
        }
    }

    /// Prepares the request for its route, begins its trace, and checks its path for forbidden encoded characters.
    fn admit_to_route(
        &self,
        route: Result<Local<Routed>, ProxyError>,
        mut request: Request,
    ) -> TracedMatch {
        let matched = route.as_deref().ok().map(|router| &router.value);
        if let Some(route) = matched {
            prepare_for_route(route, &mut request);
        }
        let spans = self.begin_trace(matched, &mut request);
        // This is checked after routing, so that an unknown path still gets 404, and the log names the router of a
        // rejected request.
        let allowed = self.entry.pipeline.check_encoded_characters(request.uri().path());
        (route.map(|route| (route, allowed.map(|()| request))), spans)
    }

    /// Begins the trace of a request if its router has tracing enabled. If no router has matched, the entry point's
    /// setting applies. Returns the spans if the trace is sampled.
    fn begin_trace(&self, route: Option<&Route>, request: &mut Request) -> Option<Box<Recorded>> {
        let tracer = self.entry.tracer.as_ref()?;
        let (parts, body, exchange) = request.parts_mut();
        let incoming = Incoming {
            entry_point: &self.entry.name,
            peer: self.connection.remote,
            client: exchange.client(),
            traces: route.map_or(self.entry.observed, |route| route.observed).traces,
            internal: route.is_some_and(|route| route.internal),
            body: body.size_hint().exact(),
            needs: route.map_or_default(|route| route.needs.clone()),
        };
        let (ids, spans) = tracer.begin(parts, &incoming)?;
        exchange.trace.get_or_init(|| ids);
        spans
    }

    /// Matches the request against the routers in `plan`. The request keeps the returned route until it ends.
    fn match_routers(
        &self,
        plan: &Plan,
        request: &Request,
        late: &Late<'_>,
    ) -> Result<Local<Routed>, ProxyError> {
        let exchange = request.exchange();
        let all_addresses = plan.entry_points.get(&self.entry.name).ok_or(ProxyError::NotFound)?;
        // A router with an entry point such as `web@192.0.2.7` applies only to connections to that local address.
        // Such routers are tried before the routers for all addresses.
        let this_address = plan.near(&self.entry.name, self.local_ip);
        // The TLS options in `this_address` include those in `all_addresses`.
        let entry_point = this_address.unwrap_or(all_addresses);

        let client = self.connection.remote.ip();
        let target = Target::new(request.method(), request.uri(), request.headers(), client)
            .map_err(|_invalid| ProxyError::BadRequest("percent-encoding of the path"))?
            .noting(late)
            .with_flat_host(exchange.flat_host());

        // A client may do the handshake for one host, and then request another host that has stricter TLS options.
        let is_secure = self.connection.tls.is_some();
        if let Some(tls) = &self.connection.tls
            && is_misdirected(tls, target.host(), entry_point)
        {
            return Err(ProxyError::Misdirected);
        }

        let route = match this_address.and_then(|routes| routes.table(is_secure).find(&target)) {
            Some(route) => route,
            None => all_addresses.table(is_secure).find(&target).ok_or(ProxyError::NotFound)?,
        };

        // Anyone can point a CNAME at a host that requires client certificates, and request the CNAME instead. So if
        // the rule matches only because of the flattened host, the handshake must have used that host's TLS options.
        if let (Some(tls), Some(flattened_host)) = (&self.connection.tls, exchange.flat_host())
            && is_misdirected(tls, flattened_host, entry_point)
            && !route.rule.matches(&target.with_flat_host(None))
        {
            return Err(ProxyError::Misdirected);
        }
        // A router with a wildcard or a pattern can match a host whose handshake used other TLS options than the
        // router's. If the router requires a client certificate, the handshake's options must satisfy that requirement.
        if let Some(tls) = &self.connection.tls
            && !route.value.trusts(&tls.options)
        {
            return Err(ProxyError::Misdirected);
        }
        Ok(Local::of(route))
    }
}

/// Adds what the route's handlers need to the request: the forwarded headers, and a copy of the original head.
#[inline]
fn prepare_for_route(route: &Route, request: &mut Request) {
    if route.handler.reads_forwarded() {
        request.insert_forwarded();
    }
    if route.needs.wants_original() {
        request.save_original();
    }
}

/// Converts an error to a response. A partial plan gives 503 instead of 404, which would tell clients, caches and
/// crawlers that a site is gone.
fn error_response(error: ProxyError, is_plan_partial: bool) -> Response {
    if is_plan_partial && matches!(error, ProxyError::NotFound) {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return plain_text(status, "the configuration has not been received yet\n");
    }
    error.into_response()
}

/// Runs the handler of `route`. Whenever the future resumes after a wait, it prefetches the request's memory, which has
/// probably left the CPU cache by then. A [`Region`] is a range of memory to prefetch; `observation_memory` is the
/// range that holds the request's [`Observation`].
#[inline]
fn run_route(
    route: &Route,
    request: Request,
    observation_memory: Region,
) -> impl Future<Output = Result<Response, ProxyError>> + Send {
    let regions = request.regions();
    let mut handler_future = route.handler.handle(request);
    let mut has_waited = false;
    poll_fn(move |cx| {
        let is_resuming = std::mem::replace(&mut has_waited, true);
        if is_resuming {
            Region::of(&*handler_future).prefetch();
            regions.iter().chain([&observation_memory]).for_each(|region| region.prefetch());
        }
        handler_future.as_mut().poll(cx)
    })
}

/// Records why a request has failed. A status below 500 counts as a success of its router, unless the cause is that an
/// authentication server is down.
#[cold]
fn record_failure(observation: &mut Observation, route: Option<&Routed>, response: &Response) {
    let failure = observation.record_failure(route, response);
    debug!(?failure, "request failed");
    // Failures are not counted for the proxy's built-in routers.
    let Some(route) = route.filter(|route| !route.value.internal) else { return };
    let counts_as_failure = |kind| {
        response.status().is_server_error()
            || kind == pontoon_http::FailureKind::AuthenticatorFailed
    };
    match failure.filter(|failure| counts_as_failure(failure.kind)) {
        Some(failure) => {
            route.value.outcomes.failed(|| Subject::Router(route.name.clone()), failure);
        }
        None => route.value.outcomes.succeeded(),
    }
}

/// Returns the status for the requests that are handled without a router: `OPTIONS *` and CONNECT. CONNECT is rejected
/// in all HTTP versions: an upstream that returns 200 for any method would open a tunnel that bypasses all rules.
fn status_without_routing(parts: &Parts) -> Option<StatusCode> {
    if parts.method == Method::CONNECT {
        debug!("CONNECT is not supported");
        return Some(StatusCode::NOT_IMPLEMENTED);
    }
    (parts.method == Method::OPTIONS && parts.uri.path() == "*").then_some(StatusCode::OK)
}

/// Builds the entry point's own response to a request that is not routed.
fn unrouted_response(status: StatusCode) -> Response {
    if status == StatusCode::OK {
        return Response::new(Body::Empty);
    }
    plain_text(status, format!("{}\n", status.canonical_reason().unwrap_or_default()))
}

/// Whether the request's host has other TLS options than the handshake used. The client could otherwise reach a host
/// that requires a certificate without having presented one. `host` is in lower case and has no port.
fn is_misdirected(tls: &TlsSession, host: &str, entry_point: &EntryPoint) -> bool {
    tls.server_name.as_deref() != Some(host)
        && entry_point.tls.options_of(host).is_none_or(|options| *options != tls.options)
}

fn panic_error(route: &Routed) -> ProxyError {
    ProxyError::Internal(format!("a handler of router `{}` panicked", route.name))
}

#[cfg(test)]
mod tests {
    use pontoon_tls::{HandshakeSettings, Tables};

    use super::*;

    #[test]
    fn a_host_with_other_tls_options_is_misdirected() {
        let handshake_settings = |options: &str| {
            Arc::new(HandshakeSettings {
                options: options.into(),
                config: None,
                certificates: None,
            })
        };
        let hosts = [("strict.test".to_owned(), handshake_settings("mutual@file"))];
        let tables = Tables::new(hosts, handshake_settings("default"));
        let entry_point = EntryPoint { tls: Arc::new(tables), ..EntryPoint::default() };
        let session = |name: &str, options: &str| TlsSession {
            version: "1.3",
            cipher: "TLS_AES_128_GCM_SHA256",
            server_name: Some(name.into()),
            options: options.into(),
            peer_certificates: Vec::new(),
        };
        let open = session("open.test", "default");
        assert!(is_misdirected(&open, "strict.test", &entry_point));
        assert!(!is_misdirected(&open, "another.test", &entry_point));
        assert!(!is_misdirected(&open, "", &entry_point));
        let strict = session("strict.test", "mutual@file");
        assert!(!is_misdirected(&strict, "strict.test", &entry_point));
        assert!(is_misdirected(&strict, "open.test", &entry_point));
    }
}
