//! Handles one request: normalization, routing, middlewares, service and response (docs/ARCHITECTURE.md, "A request", steps
//! 5 to 9).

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

use self::waiting::Arrival;
use super::Entry;
use super::host_resolver::CanonicalName;
use super::observation::Observation;
use super::pipeline::Prepared;

/// The addresses of a client connection, from its socket or its PROXY header.
#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoints {
    pub(super) remote: SocketAddr,
    pub(super) local: SocketAddr,
}

/// A request's route, with the request unless that route rejects its path; or the reason why none matches.
type RouteMatch = Result<(Local<Routed>, Result<Request, ProxyError>), ProxyError>;

/// A routing result, with its spans if the request is sampled.
type TracedMatch = (RouteMatch, Option<Box<Recorded>>);

/// When the route of a request is known.
enum Routing {
    Now(TracedMatch),
    /// Its host is being looked up for `hostResolver`, or its body read for the matcher `Model`.
    Later(Pin<Box<dyn Future<Output = TracedMatch> + Send>>),
    /// It may have to wait for a container's successor, and be routed again.
    Repeatedly(Box<Arrival>),
    /// No router is asked.
    Never(StatusCode),
}

/// Handles the requests of one connection.
#[derive(Clone)]
pub(super) struct RequestHandler {
    entry: Arc<Entry>,
    connection: Arc<Connection>,
    /// The address that the client has connected to.
    local: IpAddr,
    /// The client's `X-Forwarded-*` headers are believed.
    trusted: bool,
    is_quic: bool,
    /// Told to clients that could speak HTTP/3 instead.
    alt_svc: Option<&'static HeaderValue>,
    observer: Option<Local<dyn Observer>>,
}

impl RequestHandler {
    /// For a client's connection, with what a handshake has settled.
    pub(super) fn new(entry: Arc<Entry>, ends: Endpoints, session: Option<tls::Session>) -> Self {
        let session = session.map(|session| TlsSession {
            version: session.version,
            cipher: session.cipher,
            server_name: session.server_name,
            options: session.options,
            peer_certificates: session.peer_certificates,
        });
        let connection = Connection::new(ends.remote, entry.name.clone(), session);
        Self::of(entry, connection, ends.local.ip(), false)
    }

    fn of(entry: Arc<Entry>, mut connection: Connection, local: IpAddr, is_quic: bool) -> Self {
        let trusted = entry.proxies.trusts(connection.remote.ip());
        let alt_svc = entry.alt_svc.filter(|_| connection.tls.is_some() && !is_quic);
        connection.append_forwarded_for = entry.append_forwarded_for;
        connection.read_timeout = entry.h1.read_timeout;
        if let Some(observer) = &entry.observer {
            let (size, headers) = (observer.wants_origin_size(), observer.wants_headers());
            connection.noted = CapturedFields { size, headers };
        }
        connection.defers_forwarded = entry.tracer.is_none() && !connection.noted.headers;
        let observer = entry.observer.as_ref().map(Local::of);
        Self { entry, connection: Arc::new(connection), local, trusted, is_quic, alt_svc, observer }
    }

    /// For a connection that speaks HTTP/3 already.
    pub(super) fn over_quic(entry: Arc<Entry>, ends: Endpoints, session: tls::Session) -> Self {
        Self { alt_svc: None, is_quic: true, ..Self::new(entry, ends, Some(session)) }
    }

    /// For the same connection after a reload, with other addresses if `ends` has some. It takes over the upstream connections
    /// that are bound to `latest`.
    pub(super) fn renew(&self, entry: Arc<Entry>, ends: Option<Endpoints>, latest: &Self) -> Self {
        let (remote, local) =
            ends.map_or((self.connection.remote, self.local), |it| (it.remote, it.local.ip()));
        let mut connection =
            Connection::new(remote, entry.name.clone(), self.connection.tls.as_deref().cloned());
        connection.own = latest.connection.own.clone();
        Self::of(entry, connection, local, self.is_quic)
    }

    /// For the requests that have passed the proxy before. `last` is the previous result, whose pinned connections stay.
    pub(super) fn with_passes(&self, passes: Passes, last: Option<&Arc<Self>>) -> Arc<Self> {
        let fits =
            |it: &&Arc<Self>| it.connection.passes == passes && Arc::ptr_eq(&it.entry, &self.entry);
        if let Some(last) = last.filter(fits) {
            return last.clone();
        }
        let mut handler = self.renew(self.entry.clone(), None, last.map_or(self, Arc::as_ref));
        Arc::get_mut(&mut handler.connection).expect("it has just been created").passes = passes;
        Arc::new(handler)
    }

    pub(super) fn is_between(&self, ends: Endpoints) -> bool {
        (self.connection.remote, self.local) == (ends.remote, ends.local.ip())
    }

    pub(super) fn entry(&self) -> &Entry {
        &self.entry
    }

    /// With a reference to the exchange, if the body is under the default `readTimeout`.
    #[inline]
    fn request_body(
        &self,
        body: Body,
        parts: &Parts,
        exchange: &Arc<Exchange>,
    ) -> (Body, Option<Arc<Exchange>>) {
        let body = self.entry.pipeline.guard(body);
        let extends =
            self.entry.extends_read_timeout && !matches!(body, Body::Empty | Body::Full(_));
        let Some(timeout) = self.connection.read_timeout.filter(|_| extends) else {
            return (body, None);
        };
        (upload_progress::extend_timeout(body, parts, exchange, timeout), Some(exchange.clone()))
    }

    /// Answers a request. Errors become responses here, and nowhere else.
    ///
    /// What needs no waiting is done at once, so that the future holds no more than the chain's.
    pub(super) fn exchange(
        &self,
        parts: Box<Parts>,
        body: Body,
        interim: Option<Informational>,
        refusal: Option<StatusCode>,
    ) -> impl Future<Output = Response> + Send + use<> {
        let exchange = self.new_exchange(&parts, interim);
        // In front of all that observes, as Go's server and Traefik do.
        let ours = local_status(&parts).or(refusal);
        let mut observation = match ours {
            None => {
                Observation::begin(self.observer.as_ref(), self.entry.observed, &exchange, &parts)
            }
            Some(_) => Observation::none(),
        };
        let (body, upload) = self.request_body(observation.count_request(body), &parts, &exchange);
        // The gate opens after the complete plan is stored, so it is read before the plan.
        let is_partial = self.entry.gate.is_partial();
        let routing = match ours {
            Some(status) => Routing::Never(status),
            None => self.prepare(parts, body, exchange, &mut observation),
        };
        let alt_svc = self.alt_svc;
        async move {
            let (route, mut response) = 'handled: {
                let (routed, recorded) = match routing {
                    Routing::Now(routed) => routed,
                    Routing::Later(routed) => routed.await,
                    Routing::Repeatedly(arrival) => {
                        break 'handled arrival.respond(&mut observation, is_partial).await;
                    }
                    Routing::Never(status) => return local_response(status),
                };
                observation.record(recorded);
                let (route, request) = match routed {
                    Ok((route, request)) => (Some(route), request),
                    Err(error) => (None, Err(error)),
                };
                if let Some(route) = &route {
                    observation.routed(route);
                }
                let result = match (&route, request) {
                    // A panic in the chain is an error of this request alone.
                    (Some(route), Ok(request)) => {
                        AssertUnwindSafe(handle(&route.value, request, observation.region()))
                            .catch_unwind()
                            .await
                            .unwrap_or_else(|_panic| Err(panicked(route)))
                    }
                    (_, Err(error)) => Err(error),
                    (None, Ok(_)) => Err(ProxyError::NotFound),
                };
                (route, result.unwrap_or_else(|error| error_response(error, is_partial)))
            };
            if has_failed(&response) {
                failed(&mut observation, route.as_deref(), &response);
            } else if let Some(route) = &route {
                route.value.outcomes.succeeded();
                observation.succeeded(route);
            }
            if let Some(exchange) = &upload {
                upload_progress::end_timeout(exchange, &response);
            }
            if let Some(value) = alt_svc {
                response.headers_mut().append(ALT_SVC, value.clone());
            }
            observation.responded(response)
        }
    }

    #[inline]
    fn new_exchange(&self, parts: &Parts, interim: Option<Informational>) -> Arc<Exchange> {
        let mut exchange = Exchange::new(self.connection.clone(), Instant::now());
        exchange.informational = interim;
        if self.trusted {
            exchange.resolve_client(&self.entry.proxies, &parts.headers);
        }
        Arc::new(exchange)
    }

    /// Normalizes the head of a request, and begins to route it.
    #[inline]
    fn prepare(
        &self,
        mut parts: Box<Parts>,
        body: Body,
        exchange: Arc<Exchange>,
        observation: &mut Observation,
    ) -> Routing {
        let discarded = &exchange.discarded_client;
        match self.entry.pipeline.prepare(&mut parts, &self.connection, self.trusted, discarded) {
            Ok(Prepared { host, defers_forwarded }) => {
                observation.prepared(&parts, host);
                let mut request = Request::new(parts, body, exchange);
                request.defers_forwarded = defers_forwarded;
                self.routing(request)
            }
            Err(error) => {
                observation.prepared(&parts, parts.headers.get(HOST).cloned());
                Routing::Now((Err(error), None))
            }
        }
    }

    fn routing(&self, mut request: Request) -> Routing {
        if self.entry.plan.has_successors() {
            return Routing::Repeatedly(Box::new(Arrival { handler: self.clone(), request }));
        }
        let flat_host = self.resolve_host(&request);
        if flat_host.is_none()
            && let Some(route) = self.find(&self.entry.plan.load(), &mut request, None)
        {
            return Routing::Now(self.enter(route, request));
        }
        Routing::Later(Box::pin(self.clone().find_later(flat_host, request)))
    }

    /// With `hostResolver`, stores the host's canonical name. Returns the pending lookup if that is not cached.
    fn resolve_host(&self, request: &Request) -> Option<oneshot::Receiver<Arc<str>>> {
        let resolver = self.entry.host_resolver.as_ref()?;
        let host = request.host().unwrap_or_default();
        match resolver.flatten(&canonical_host(host)) {
            CanonicalName::Cached(flat) => {
                request.exchange().set_flat_host(flat);
                None
            }
            CanonicalName::Pending(answer) => Some(answer),
        }
    }

    async fn find_later(
        self,
        flat_host: Option<oneshot::Receiver<Arc<str>>>,
        mut request: Request,
    ) -> TracedMatch {
        // Without an answer, because we end, the host is matched as it is.
        if let Some(answer) = flat_host
            && let Ok(flat) = answer.await
        {
            request.exchange().set_flat_host(flat);
        }
        let found = self.find(&self.entry.plan.load(), &mut request, None);
        let route = match found {
            Some(route) => route,
            None => self.entry.model_reader.read(&mut request).await.and_then(|model| {
                let plan = self.entry.plan.load();
                self.find(&plan, &mut request, Some(&model)).ok_or(ProxyError::NotFound)?
            }),
        };
        self.enter(route, request)
    }

    /// `None` where it depends on the `model`, and that is not given.
    fn find(
        &self,
        plan: &Plan,
        request: &mut Request,
        model: Option<&str>,
    ) -> Option<Result<Local<Routed>, ProxyError>> {
        loop {
            let late = Late { model, exchange: Some(request.exchange()), ..Late::default() };
            let route = self.route(plan, request, &late);
            if !(request.defers_forwarded && late.wants_forwarded.get()) {
                return (!late.wants_model.get()).then(|| late.check().and(route));
            }
            request.insert_forwarded();
        }
    }

    fn enter(&self, route: Result<Local<Routed>, ProxyError>, mut request: Request) -> TracedMatch {
        let value = route.as_deref().ok().map(|router| &router.value);
        if let Some(route) = value {
            prepare_for(route, &mut request);
        }
        let recorded = self.trace(value, &mut request);
        // Behind the choice of a router, so that an unknown path stays unknown, and the log names who has refused.
        let allowed = self.entry.pipeline.check_encoded_characters(request.uri().path());
        (route.map(|route| (route, allowed.map(|()| request))), recorded)
    }

    /// Begins the trace of a request, where its router, or else the entry point, wants it.
    fn trace(&self, route: Option<&Route>, request: &mut Request) -> Option<Box<Recorded>> {
        let tracer = self.entry.tracer.as_ref()?;
        let (parts, body, exchange) = request.parts_mut();
        let incoming = Incoming {
            entry_point: &self.entry.name,
            peer: self.connection.remote,
            client: exchange.client(),
            traces: route.map_or(self.entry.observed, |route| route.observed).traces,
            internal: route.is_some_and(|route| route.internal),
            body: body.size_hint().exact(),
            needs: route.map(|route| route.needs.clone()).unwrap_or_default(),
        };
        let (ids, recorded) = tracer.begin(parts, &incoming)?;
        exchange.trace.get_or_init(|| ids);
        recorded
    }

    /// The route in `plan`; the request keeps it to its end.
    fn route(
        &self,
        plan: &Plan,
        request: &Request,
        late: &Late<'_>,
    ) -> Result<Local<Routed>, ProxyError> {
        let exchange = request.exchange();
        let found = plan.entry_points.get(&self.entry.name);
        let whole = found.ok_or(ProxyError::NotFound)?;
        let near = plan.near(&self.entry.name, self.local);
        // It knows the TLS options of all.
        let entry_point = near.unwrap_or(whole);
        let client = self.connection.remote.ip();
        let target = Target::new(request.method(), request.uri(), request.headers(), client)
            .map_err(|_invalid| ProxyError::BadRequest("percent-encoding of the path"))?
            .noting(late)
            .with_flat_host(exchange.flat_host());
        let is_secure = self.connection.tls.is_some();
        if let Some(tls) = &self.connection.tls
            && is_misdirected(tls, target.host(), entry_point)
        {
            return Err(ProxyError::Misdirected);
        }
        let route = near.and_then(|near| near.table(is_secure).find(&target));
        let route = route.or_else(|| whole.table(is_secure).find(&target));
        let route = route.ok_or(ProxyError::NotFound)?;
        // Whoever points a name of his own to another one has not shaken hands by the options of that one.
        if let (Some(tls), Some(flat)) = (&self.connection.tls, exchange.flat_host())
            && is_misdirected(tls, flat, entry_point)
            && !route.rule.matches(&target.with_flat_host(None))
        {
            return Err(ProxyError::Misdirected);
        }
        if let Some(tls) = &self.connection.tls
            && !route.value.trusts(&tls.options)
        {
            return Err(ProxyError::Misdirected);
        }
        Ok(Local::of(route))
    }
}

/// Gives a request what the handlers of its route need.
#[inline]
fn prepare_for(route: &Route, request: &mut Request) {
    if route.handler.reads_forwarded() {
        request.insert_forwarded();
    }
    if route.needs.wants_original() {
        request.save_original();
    }
}

/// A 404 from a partial plan would tell clients, caches and crawlers that a site is gone.
fn error_response(error: ProxyError, is_partial: bool) -> Response {
    if is_partial && matches!(error, ProxyError::NotFound) {
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return plain_text(status, "the configuration has not been received yet\n");
    }
    error.into_response()
}

/// Runs the handler of `route`, and prefetches the state of the request whenever it wakes up.
#[inline]
fn handle(
    route: &Route,
    request: Request,
    observation: Region,
) -> impl Future<Output = Result<Response, ProxyError>> + Send {
    let regions = request.regions();
    let (mut work, mut has_waited) = (route.handler.handle(request), false);
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_waited, true) {
            Region::of(&*work).prefetch();
            regions.iter().chain([&observation]).for_each(|region| region.prefetch());
        }
        work.as_mut().poll(cx)
    })
}

/// Records why a request has failed. For its router, a status below 500 is no failure, unless a guard's server is down.
#[cold]
fn failed(observation: &mut Observation, route: Option<&Routed>, response: &Response) {
    let failure = observation.failed(route, response);
    debug!(?failure, "request failed");
    let Some(route) = route.filter(|route| !route.value.internal) else { return };
    let is_outage = |kind| kind == pontoon_http::FailureKind::AuthenticatorFailed;
    match failure.filter(|it| response.status().is_server_error() || is_outage(it.kind)) {
        Some(failure) => {
            route.value.outcomes.failed(|| Subject::Router(route.name.clone()), failure);
        }
        None => route.value.outcomes.succeeded(),
    }
}

/// The status for a request that is handled without a router. CONNECT is rejected in all HTTP versions: an upstream that
/// returns 200 for any method would open a tunnel that bypasses all rules.
fn local_status(parts: &Parts) -> Option<StatusCode> {
    if parts.method == Method::CONNECT {
        debug!("CONNECT is not supported");
        return Some(StatusCode::NOT_IMPLEMENTED);
    }
    (parts.method == Method::OPTIONS && parts.uri.path() == "*").then_some(StatusCode::OK)
}

fn local_response(status: StatusCode) -> Response {
    if status == StatusCode::OK {
        return Response::new(Body::Empty);
    }
    plain_text(status, format!("{}\n", status.canonical_reason().unwrap_or_default()))
}

/// True where the request's host has other TLS options than the handshake had: its client may have shown no
/// certificate where one is asked for. `host` is in lower case and has no port.
fn is_misdirected(tls: &TlsSession, host: &str, entry_point: &EntryPoint) -> bool {
    tls.server_name.as_deref() != Some(host)
        && entry_point.tls.options_of(host).is_none_or(|options| *options != tls.options)
}

fn panicked(route: &Routed) -> ProxyError {
    ProxyError::Internal(format!("a handler of router `{}` panicked", route.name))
}

#[cfg(test)]
mod tests {
    use pontoon_tls::{Acceptance, Tables};

    use super::*;

    #[test]
    fn a_host_with_other_tls_options_is_misdirected() {
        let acceptance = |options: &str| {
            Arc::new(Acceptance { options: options.into(), config: None, certificates: None })
        };
        let hosts = [("strict.test".to_owned(), acceptance("mutual@file"))];
        let tables = Tables::new(hosts, acceptance("default"));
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
