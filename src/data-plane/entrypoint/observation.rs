//! Tracks a request to the end of its response, and then reports it to the access log, metrics and traces.
//!
//! [`FullState`] collects the data, and emits the report when it is dropped. It goes to the [`Observer`], which writes
//! the access log and the metrics, and to the module `requests`, which keeps recent failed and retried requests for the
//! API. While an operator runs `pontoon tail`, that module gets successful requests too.
//!
//! Without an observer and without `pontoon tail`, that would be wasted work for most requests. Then only a small
//! [`MinimalState`] is kept, and the full state is created late, if the request fails or is retried.

use std::sync::Arc;
use std::time::Duration;

use ::http::header::{HeaderMap, HeaderValue};
use ::http::request::Parts;
use ::http::uri::PathAndQuery;
use ::http::{Method, Uri, Version};
use http_body::Body as _;
use pontoon_base::core_local::Local;
use pontoon_base::prefetch::Region;
use pontoon_config::value::IngressMetadata;
use pontoon_http::{
    Body, BodyError, Exchange, Failure, FailureKind, Needs, Piece, Reason, Response, TunnelGuards,
    boxed,
};
use pontoon_observe::trace::{Recorded, Traces};
use pontoon_observe::visits::{self as traffic_monitor, Visit};
use pontoon_observe::{Observer, Protocol, Summary, Tls, grpc_status, requests};
use pontoon_plan::{Observed, Routed};
use tokio::time::Instant;

/// nginx's status code for a client that disconnected before the response.
///
/// Differs: a client that disconnects while sending its body gets no response and is logged as 499, where Traefik
/// responds with 499 or 502.
const CLIENT_CLOSED: u16 = 499;
/// The body that Traefik writes to such a client. Its length is reported as the response's size, as in Traefik.
const CLIENT_CLOSED_TEXT: &str = "Client Closed Request";
/// Stands for the status while there is no response.
const NO_STATUS: u16 = 0;
/// Up to this size, a request body's declared length is reported instead of counting its bytes.
const DECLARED_BYTES_MAX: u64 = 64 * 1024;

/// The observation of one request. It is reported when it is dropped, so exactly once, however the request ends.
pub(super) struct Observation {
    /// Present if the request is logged, counted or tailed, or once it has failed or been retried.
    full: Option<Box<FullState>>,
    /// Present only if the request has begun without `full`, and only until it fails or gets its response.
    minimal: Option<MinimalState>,
    /// The request's spans, present if its trace is sampled.
    spans: Option<Box<Recorded>>,
}

/// The minimum that is kept of a request without a full state, in case it fails or is retried.
struct MinimalState {
    exchange: Arc<Exchange>,
    method: Method,
    target: Option<PathAndQuery>,
    host: Option<HeaderValue>,
}

/// Everything that is reported about a request, apart from what its `Exchange` holds.
struct FullState {
    /// Writes the access log and the metrics. `observed` says which of them the request's router wants.
    observer: Option<Local<dyn Observer>>,
    /// Whether the observer needs copies of the headers.
    wants_headers: bool,
    failure: Option<Box<Failure>>,
    /// The state that the request's middlewares and service share. Its `record()` locks and returns what they have
    /// noted, such as the chosen server.
    exchange: Arc<Exchange>,
    method: Method,
    uri: Option<Uri>,
    version: Version,
    host: Option<HeaderValue>,
    protocol: Protocol,
    grpc_status: Option<u16>,
    response_headers: Option<HeaderMap>,
    response_trailers: Option<HeaderMap>,
    /// The declared length of a small request body, whose bytes are not counted. It is reported as the body's size if
    /// the request was sent to a server, and 0 is reported otherwise.
    declared_bytes: u64,
    /// The response's status, or [`NO_STATUS`] until there is a response.
    status: u16,
    response_bytes: u64,
    /// Whether the response is streamed to the client while the server is still sending it.
    is_streamed: bool,
    /// Which of the access log, metrics and traces the router has enabled.
    observed: Observed,
    /// The Kubernetes Ingress that the router comes from, if any.
    ingress: Option<Local<IngressMetadata>>,
    /// Whether the router is one of the proxy's built-in routers.
    internal: bool,
    /// Names the query parameters from which the route's middlewares read credentials. Their values are redacted before
    /// the request is reported. The rest of [`Needs`] is not used here.
    needs: Needs,
    /// The traffic monitor's handle for this request. That monitor runs for a while after a configuration change, to
    /// find out whether the change has broken a site. The handle exists from the request's head until the response,
    /// and only if the monitor was running when the request arrived.
    visit: Option<Arc<Visit>>,
}

impl Observation {
    /// Begins to observe a request as it has arrived. [`Self::record_head`] adds its target later.
    pub(super) fn begin(
        observer: Option<&Local<dyn Observer>>,
        observed: Observed,
        exchange: &Arc<Exchange>,
        parts: &Parts,
    ) -> Self {
        let exchange = exchange.clone();
        let method = parts.method.clone();
        // `is_watched` is true while an operator runs `pontoon tail`.
        if observer.is_none() && !requests::is_watched() {
            let minimal = MinimalState { exchange, method, target: None, host: None };
            return Self { full: None, minimal: Some(minimal), spans: None };
        }
        let mut state = boxed(|| FullState::new(observer, observed, exchange, method));
        state.version = parts.version;
        state.protocol = Protocol::of(&parts.headers);
        Self { full: Some(state), minimal: None, spans: None }
    }

    /// Returns an observation that reports nothing, not even a failure.
    pub(super) fn disabled() -> Self {
        Self { full: None, minimal: None, spans: None }
    }

    /// The memory of the full state, for prefetching.
    pub(super) fn memory_region(&self) -> Region {
        self.full.as_deref().map_or_default(Region::of)
    }

    /// Stores the request's spans, if its trace is sampled.
    pub(super) fn set_spans(&mut self, spans: Option<Box<Recorded>>) {
        self.spans = spans;
    }

    /// Wraps the request body to count the bytes read from it. A small body with a declared length is not wrapped,
    /// which saves an allocation.
    pub(super) fn count_request_body(&mut self, body: Body) -> Body {
        let Some(state) = &mut self.full else { return body };
        match body.size_hint().exact() {
            Some(0) => body,
            Some(bytes @ 1..=DECLARED_BYTES_MAX) => {
                state.declared_bytes = bytes;
                body
            }
            Some(_) | None => {
                let exchange = state.exchange.clone();
                body.counted(move |piece| {
                    if let Some(Ok(piece)) = piece {
                        exchange.add_request_bytes(piece.len());
                    }
                })
            }
        }
    }

    /// Records the head as routers see it: with a normalized path, and with the host in the `Host` header.
    pub(super) fn record_head(&mut self, parts: &Parts, host: Option<HeaderValue>) {
        let Some(state) = &mut self.full else {
            if let Some(minimal) = &mut self.minimal {
                minimal.target = parts.uri.path_and_query().cloned();
                minimal.host = host;
            }
            return;
        };
        state.uri = Some(parts.uri.clone());
        state.host = host;
        if traffic_monitor::has_listeners() {
            state.visit = Some(Visit::begin(&state.exchange, parts));
        }
        if state.wants_headers {
            state.exchange.record().note_request(&parts.headers);
        }
    }

    /// Records the router that has matched the request, and adopts its observability settings.
    pub(super) fn record_router(&mut self, router: &Routed) {
        let Some(state) = &mut self.full else { return };
        let route = &router.value;
        // Note the names of the router and its service.
        let has_child_routers = route.has_child_routers;
        state.exchange.record().enter(&router.name, &route.service, has_child_routers);
        state.observed = route.observed;
        state.ingress = route.ingress.as_ref().map(Local::of);
        state.internal = route.internal;
        state.needs = route.needs.clone();
    }

    /// Called for each successful request. If it has needed several attempts, this creates its full state, so that it
    /// is listed among the recent retried requests.
    #[inline]
    pub(super) fn record_success(&mut self, router: &Routed) {
        if self.minimal.as_ref().is_some_and(|minimal| minimal.exchange.is_repeated()) {
            self.upgrade_to_full_state(Some(router), router.value.observed.access_logs);
        }
    }

    /// Creates the full state from `minimal`. Does nothing if the request has had its full state from the beginning.
    ///
    /// A request that has begun with `minimal` has no observer, so it is reported only to the module `requests`, and
    /// never to an access log. `access_logs` stands for the router's option of that name. It decides whether a request
    /// that has succeeded after a retry is reported. A failed request always is.
    #[cold]
    fn upgrade_to_full_state(&mut self, router: Option<&Routed>, access_logs: bool) {
        if let Some(MinimalState { exchange, method, target, host }) = self.minimal.take() {
            let observed = Observed { access_logs, metrics: false, traces: Traces::None };
            let mut state = Box::new(FullState::new(None, observed, exchange, method));
            state.uri = target.map(Uri::from);
            state.host = host;
            if let Some(router) = router {
                state.internal = router.value.internal;
                let mut record = state.exchange.record();
                // `routed_to` is the service that the router names, and `service` is the one that the request was last
                // sent to. They differ if the first balances over other services. A child router or a service may
                // already have recorded a more specific name, which is kept.
                record.router.get_or_insert_with(|| router.name.clone());
                record.routed_to.get_or_insert_with(|| router.value.service.clone());
                record.service.get_or_insert_with(|| router.value.service.clone());
            }
            self.full = Some(state);
        }
    }

    /// Records and returns why `response` has a status of 400 or more. This creates the full state if needed.
    pub(super) fn record_failure(
        &mut self,
        router: Option<&Routed>,
        response: &Response,
    ) -> Option<&Failure> {
        // A failure is reported whether or not the router has access logs.
        let access_logs = false;
        self.upgrade_to_full_state(router, access_logs);
        let state = self.full.as_mut()?;
        let failure = Failure::from_response(response, &state.exchange.record());
        state.failure = failure.map(Box::new);
        state.failure.as_deref()
    }

    /// Records the final response. The observation ends with its body, or with the tunnel that it opens.
    pub(super) fn record_response(mut self, mut response: Response) -> Response {
        // The minimal state points into the connection's read buffer, and would keep the buffer from being reused.
        self.minimal = None;
        if let Some(spans) = &mut self.spans {
            spans.answered(response.status(), response.headers());
            // A middleware that rejects a request attaches a `Reason` to the response. If the middleware has a span of
            // its own, that span has already removed the reason. Otherwise it is recorded here.
            if let Some(Reason(reason)) = response.extensions_mut().remove() {
                spans.refused(reason);
            }
        }

        let is_head = self.full.as_ref().is_some_and(|state| state.method == Method::HEAD);
        if let Some(state) = &mut self.full {
            state.status = response.status().as_u16();
            if let Some(visit) = state.visit.take() {
                visit.end(Some(&response), state.failure.as_deref());
            }
            if state.protocol.has_grpc_status() {
                state.grpc_status = grpc_status(response.headers());
            }
            if state.wants_headers {
                state.response_headers = Some(response.headers().clone());
            }
        } else if self.spans.is_none() {
            // There is nothing to report.
            return response;
        }

        // If more is to be sent, the body or the tunnel (an upgraded connection, such as a WebSocket) takes ownership
        // of the observation. Otherwise `self` is dropped on return, which reports the request.
        if let Some(tunnel) = response.extensions_mut().remove::<TunnelGuards>() {
            self.mark_streamed();
            tunnel.keep(self);
            return response;
        }
        match response.body() {
            Body::Empty => response,
            _ if is_head => response,
            Body::Full(bytes) => {
                if let Some(state) = &mut self.full {
                    state.response_bytes = bytes.len() as u64;
                }
                response
            }
            Body::Client(_) | Body::Stream(_) => {
                self.mark_streamed();
                // If the length is known, report at the last byte, so that the log entry exists before the client has
                // the whole response. With gRPC, the status is still to come in the trailers.
                let has_trailers =
                    self.full.as_ref().is_some_and(|state| state.protocol.has_grpc_status());
                let length = if has_trailers { None } else { response.body().size_hint().exact() };
                response
                    .map(|body| body.counted(move |piece| self.count_response_piece(piece, length)))
            }
        }
    }

    fn mark_streamed(&mut self) {
        if let Some(state) = &mut self.full {
            state.is_streamed = true;
        }
    }

    /// Counts the bytes of the response body. The observation ends with the last byte of a known `length`, at the
    /// body's end, or on drop.
    fn count_response_piece(
        &mut self,
        piece: Option<&Result<Piece, BodyError>>,
        length: Option<u64>,
    ) {
        let Some(Ok(piece)) = piece else {
            // The body has ended or failed. Dropping the state reports the request.
            if let (Some(Err(error)), Some(state)) = (piece, &mut self.full) {
                state.failure.get_or_insert_with(|| Box::new(Failure::from_body_error(error)));
            }
            self.full = None;
            self.spans = None;
            return;
        };
        if let Some(state) = &mut self.full {
            state.response_bytes += piece.len();
            if let Some(trailers) = piece.trailers() {
                state.grpc_status = grpc_status(trailers).or(state.grpc_status);
                if state.wants_headers {
                    state.response_trailers = Some(trailers.clone());
                }
            }
            // This was the last byte, so report the request now.
            if length == Some(state.response_bytes) {
                self.full = None;
                self.spans = None;
            }
        }
    }
}

impl FullState {
    #[inline]
    fn new(
        observer: Option<&Local<dyn Observer>>,
        observed: Observed,
        exchange: Arc<Exchange>,
        method: Method,
    ) -> Self {
        Self {
            observer: observer.cloned(),
            // `noted` says what the access log and the metrics need to have recorded for this connection's requests.
            wants_headers: exchange.connection.noted.headers,
            failure: None,
            exchange,
            method,
            uri: None,
            version: Version::HTTP_11,
            host: None,
            protocol: Protocol::Http,
            grpc_status: None,
            response_headers: None,
            response_trailers: None,
            declared_bytes: 0,
            status: NO_STATUS,
            response_bytes: 0,
            is_streamed: false,
            observed,
            ingress: None,
            internal: false,
            needs: Needs::NONE,
            visit: None,
        }
    }

    /// Removes the values of credential query parameters from the target, and from the logged headers that hold URLs.
    #[cold]
    fn redact_credentials(&mut self) {
        let target = self.uri.as_ref().and_then(Uri::path_and_query);
        if let Some(redacted) = target.and_then(|target| self.needs.redact_url(target.as_str())) {
            self.uri = pontoon_http::path::target(redacted.into()).ok().map(Uri::from);
        }
        let record = &mut *self.exchange.record();
        let logged = [
            record.request_headers.as_deref_mut(),
            record.origin_headers.as_deref_mut(),
            self.response_headers.as_mut(),
        ];
        for (name, value) in logged.into_iter().flatten().flatten() {
            if let Some(redacted) = self.needs.redact_header(name, value) {
                *value = redacted;
            }
        }
    }

    /// Builds the summary of the finished request, and passes it to `report`.
    #[inline]
    fn summarize(&self, report: impl FnOnce(&Summary<'_>)) {
        let connection = &self.exchange.connection;
        let record = self.exchange.record();
        // Without a status, the client has disconnected before there was a response.
        let (status, response_bytes) = match self.status {
            NO_STATUS => (CLIENT_CLOSED, CLIENT_CLOSED_TEXT.len() as u64),
            status => (status, self.response_bytes),
        };
        // `asked` is when the last attempt was sent to a server, or `None` if it was not sent.
        let last_sent_at = record.asked;
        // `answered` has the responses to earlier attempts, which the client did not get.
        let discarded_responses = &record.answered;
        let was_sent = last_sent_at.is_some() || !discarded_responses.is_empty();
        let declared_bytes = if was_sent { self.declared_bytes } else { 0 };

        // The `origin_` values describe the exchange with the upstream server.
        let now = Instant::now();
        let since_sent = last_sent_at.map_or_default(|sent_at| now - sent_at);
        let (origin_status, origin_duration, origin_bytes) = match record.origin_status {
            // The client disconnected while the server had yet to respond.
            NO_STATUS if self.status == NO_STATUS && last_sent_at.is_some() => {
                (status, since_sent, Some(response_bytes))
            }
            known_status => (known_status, record.origin_duration, record.origin_bytes),
        };
        // This is the time from the head of the server's response to the end of its streamed body.
        let since_head = since_sent.saturating_sub(origin_duration);
        let origin_rest = if self.is_streamed { since_head } else { Duration::ZERO };

        report(&Summary {
            entry_point: &connection.entry_point,
            client: connection.remote,
            client_ip: &connection.remote_ip,
            // `above` has the parent routers that the request has passed before `router`.
            above: &record.above,
            router: record.router.as_ref(),
            service: record.service.as_ref(),
            answered: discarded_responses,
            routed_to: record.routed_to.as_ref(),
            server_url: record.server_url.as_ref(),
            server_address: record.server_address.as_ref(),
            via: record.via.as_ref(),
            username: record.username(),
            retry_attempts: record.retry_attempts,
            attempts: record.attempts.has_several().then_some(&record.attempts),
            // `notes` is a map by type, so the field's type selects the value, here and for `request_id`.
            ai: record.notes.get(),
            // If an error page has replaced the response, this names the service and the server of that response.
            replaced: pontoon_observe::ReplacedOrigin::find(&record),
            request_id: record.notes.get(),
            origin_status,
            origin_duration,
            origin_rest,
            origin_bytes,
            origin_headers: record.origin_headers.as_deref(),
            // If the request was translated from gRPC-Web to gRPC, this describes the service's own response.
            translated: record.translated,
            method: &self.method,
            uri: self.uri.as_ref(),
            version: self.version,
            host: self.host.as_ref(),
            forwarded_client: self.exchange.forwarded_client(),
            protocol: self.protocol,
            grpc_status: self.grpc_status,
            request_headers: record.request_headers.as_deref(),
            response_headers: self.response_headers.as_ref(),
            response_trailers: self.response_trailers.as_ref(),
            status,
            request_bytes: self.exchange.request_bytes() + declared_bytes,
            response_bytes,
            duration: now - self.exchange.started,
            tls: connection.tls.as_ref().map(|tls| Tls {
                version: tls.version,
                cipher: tls.cipher,
                client_certificate: tls.peer_certificates.first().map(AsRef::as_ref),
            }),
            trace: self.exchange.trace.get().copied(),
            access_logs: self.observed.access_logs,
            metrics: self.observed.metrics,
            ingress: self.ingress.as_deref(),
            internal: self.internal,
            failure: self.failure.as_deref(),
        });
    }
}

impl Drop for FullState {
    fn drop(&mut self) {
        // Without a response, the request was dropped because the client disconnected.
        if self.status == NO_STATUS {
            if let Some(visit) = self.visit.take() {
                visit.end(None, None);
            }
            let message = "the client closed the connection before the response";
            self.failure = Some(Box::new(Failure::new(FailureKind::ClientClosed, message)));
        }

        // If the router has turned off both the access log and the metrics, only a failure is reported.
        let is_logged_or_counted = self.observed.access_logs || self.observed.metrics;
        if !is_logged_or_counted && self.failure.is_none() {
            return;
        }
        if self.needs.wants_redaction() {
            self.redact_credentials();
        }
        self.summarize(|summary| {
            // `attempts` is present only if the request was retried.
            if summary.failure.is_some() || summary.attempts.is_some() || requests::is_watched() {
                requests::finished(summary);
            }
            if is_logged_or_counted && let Some(observer) = &self.observer {
                observer.finished(summary);
            }
        });
    }
}
