//! Forwards one request to one upstream server, and returns its response.
//!
//! A load balancer calls [`Server::send`] for each attempt. This module prepares the request and cleans up the
//! response, and `round_trip.rs` does the sending over a connection from `pool.rs`. Headers and the request target are
//! rewritten as in Traefik v3 and Go's `ReverseProxy`.
//!
//! In a cluster, a server's address may be valid only on the machine of one peer (proxy instance), its `owner`. The
//! other peers then connect through that peer's relay.
//!
//! Differs: `HTTP_PROXY` and similar variables are ignored. If an HTTP/2 server resets a stream, or closes the
//! connection, before it has responded, the status is 502, not 500, so that circuit breakers count it as a network
//! error.

pub(crate) mod round_trip;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use ::http::header::{CONTENT_LENGTH, HOST, UPGRADE};
use ::http::request::Parts;
use ::http::uri::{Authority, PathAndQuery};
use ::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version, uri};
use http_body::Body as _;
use pontoon_base::core_local;
use pontoon_http::attempts::{Attempt, Outcome, ServerId};
use pontoon_http::passes::Passes;
use pontoon_http::{
    Body, Connection as ClientConnection, Exchange, Failure, Informational, KeepForwardedFor,
    OnUpgrade, ProxyError, Record, Response, SuppressInterim, TunnelGuards, Upgraded,
};
use pontoon_observe::trace::{Context, Kind, RequestHead, Span};
use tokio::time::Instant;

use super::connector::{Scheme, Target};
use super::descriptors::Account;
use super::gauge::Gauge;
use super::hedged_connect::Dial;
use super::outgoing::{ConnectionChoice, Established, Outgoing};
use super::peer::{self, Placement, server_name};
use super::pinned;
use super::pool::{Lease, Pool, Requirement};
use super::resolver::{Name, srv_domain};
use super::{BuildError, Transport, empty_body, gzip, headers, tunnel};

/// The longest path of a Unix socket: the size of `sun_path`, without its terminator.
const SOCKET_PATH_MAX: usize = 107;

/// How a request is sent.
#[derive(Clone, Copy)]
pub(super) struct SendOptions<'a> {
    /// The request asks to upgrade to another protocol, such as `websocket`.
    pub(super) is_upgrade: bool,
    /// The receiver of interim (1xx) responses, if they are forwarded.
    pub(super) informational: Option<&'a Informational>,
    pub(super) started: Instant,
    /// The connection of the client on whose behalf the request is sent, if there is one.
    pub(super) client: Option<&'a Arc<ClientConnection>>,
    /// The shared state of the client's request, or `None` for a request that the proxy makes itself.
    pub(super) exchange: Option<&'a Exchange>,
    /// The `X-Forwarded-*` headers are not in the header map yet, so the HTTP/1 client has to write them. It writes
    /// them straight into the request's head, which is cheaper.
    pub(super) defers_forwarded: bool,
    /// A new connection may be opened if none is available.
    pub(super) may_dial: bool,
    /// The request can be sent again if its connection closes, so a connection that has long been idle is good enough.
    pub(super) allows_repeat: bool,
    /// The request's earlier passes through the proxy, for loop detection.
    pub(super) passes: Passes,
}

impl<'a> SendOptions<'a> {
    /// The options for a request that the proxy makes itself, on behalf of `client` if there is one.
    pub(super) fn internal(client: Option<&'a Arc<ClientConnection>>) -> Self {
        let started = Instant::now();
        Self {
            is_upgrade: false,
            informational: None,
            started,
            client,
            exchange: None,
            defers_forwarded: false,
            may_dial: true,
            allows_repeat: true,
            passes: client.map_or_default(|client| client.passes),
        }
    }
}

/// One server of a load balancer.
#[derive(Debug, Clone)]
pub struct Server {
    url: Arc<str>,
    /// The host and port as in the URL.
    address: Arc<str>,
    /// The resolved address that the server is bound to, or else `address`.
    endpoint: Arc<str>,
    id: ServerId,
    scheme: Scheme,
    /// The value of `host`, parsed for HTTP/2's `:authority`.
    authority: Authority,
    /// The `Host` header for requests that do not keep the client's.
    host: HeaderValue,
    /// The prefix for the path of requests, from the option `preservePath`.
    base_path: Option<Arc<str>>,
    pass_host_header: bool,
    /// The service's share of the file descriptors, which this server's connections count toward.
    account: Option<Account>,
    pool: Arc<Pool>,
    transport: Arc<Transport>,
}

/// An upstream's response before the proxy has processed it.
pub(super) struct RawResponse {
    pub(super) response: Response,
    /// The raw connection, if the server has switched protocols.
    pub(super) upgraded: Option<Upgraded>,
}

impl Server {
    /// A server at `url`, whose scheme is `http`, `https` or `h2c`.
    pub fn new(
        url: &str,
        preserve_path: bool,
        pass_host_header: bool,
        transport: Arc<Transport>,
    ) -> Result<Self, BuildError> {
        let invalid_url = |problem| BuildError::Url { url: url.to_owned(), problem };
        let uri: Uri = url.parse().map_err(|_error| invalid_url("is not a URL"))?;
        let (scheme, default_port) = match uri.scheme_str().map(str::to_ascii_lowercase).as_deref()
        {
            Some("http") => (Scheme::Http, 80),
            Some("https") => (Scheme::Https, 443),
            Some("h2c") => (Scheme::H2c, 80),
            _ => return Err(invalid_url("the scheme must be http, https or h2c")),
        };
        let full = uri.authority().ok_or_else(|| invalid_url("has no host"))?;
        let authority: Authority = pontoon_http::url::host_of(full.as_str())
            .parse()
            .map_err(|_error| invalid_url("has no usable host"))?;
        let bracketed_host = authority.host();

        // The URI parser accepts any number as a port, so it is checked here. Port 0 means that SRV records provide it.
        let port = match authority.as_str().strip_prefix(bracketed_host).unwrap_or_default() {
            "" if srv_domain(bracketed_host).is_some() => 0,
            "" => default_port,
            rest => rest
                .strip_prefix(':')
                .and_then(|port| port.parse().ok())
                .ok_or_else(|| invalid_url("has no usable port"))?,
        };
        let host = bracketed_host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() {
            return Err(invalid_url("has no host"));
        }

        // For an SRV name, the `Host` header is the domain without the service and protocol labels.
        let origin = srv_domain(authority.as_str()).and_then(|domain| domain.parse().ok());
        let origin: Authority = origin.unwrap_or_else(|| authority.clone());
        let base_path = Some(uri.path()).filter(|path| preserve_path && *path != "/");
        Ok(Self {
            url: url.into(),
            address: authority.as_str().into(),
            endpoint: authority.as_str().into(),
            id: ServerId::new(url, authority.as_str()),
            scheme,
            host: HeaderValue::from_str(origin.as_str())
                .map_err(|_error| invalid_url("has no host"))?,
            base_path: base_path.map(Into::into),
            pass_host_header,
            account: None,
            pool: transport.pool(scheme, host, port).map_err(invalid_url)?,
            authority: origin,
            transport,
        })
    }

    /// A server at a Unix socket, which gets HTTP/1 without TLS.
    pub fn at_socket(path: &Path, transport: Arc<Transport>) -> Self {
        Self {
            url: format!("unix://{}", path.display()).into(),
            address: path.display().to_string().into(),
            endpoint: path.display().to_string().into(),
            id: ServerId::new("unix", &path.display().to_string()),
            scheme: Scheme::Http,
            authority: Authority::from_static("localhost"),
            host: HeaderValue::from_static("localhost"),
            base_path: None,
            pass_host_header: true,
            account: None,
            pool: transport.pool_at_socket(path),
            transport,
        }
    }

    /// The path of the socket, if `url` is `unix:PATH` or `unix://PATH`.
    pub fn socket_path(url: &str) -> Option<&Path> {
        let path = url.strip_prefix("unix:")?;
        Some(Path::new(path.strip_prefix("//").unwrap_or(path)))
    }

    /// A server of a load balancer. `url` may name a Unix socket, and is otherwise as for [`Self::new`].
    pub fn for_service(
        url: &str,
        preserve_path: bool,
        pass_host_header: bool,
        transport: Arc<Transport>,
    ) -> Result<Self, BuildError> {
        let Some(path) = Self::socket_path(url) else {
            return Self::new(url, preserve_path, pass_host_header, transport);
        };
        if !path.is_absolute() || path.as_os_str().len() > SOCKET_PATH_MAX {
            let problem =
                "a socket needs an absolute path of at most 107 bytes, as in unix:/run/app.sock";
            return Err(BuildError::Url { url: url.to_owned(), problem });
        }
        Ok(Self { url: url.into(), pass_host_header, ..Self::at_socket(path, transport) })
    }

    /// Returns a copy that opens a new connection for each request, so that a health check notices when the server
    /// stops accepting them.
    #[must_use]
    pub fn unpooled(&self) -> Self {
        Self { pool: Arc::new(self.pool.unpooled()), ..self.clone() }
    }

    /// The host name across whose addresses requests are balanced. It is `None` for an IP address, a Unix socket, or a
    /// server with an owner.
    pub fn name(&self) -> Option<&Name> {
        self.target().balanced_name()
    }

    /// The address to connect to. It is `None` for a Unix socket, and for a host name that is not bound to one of its
    /// addresses.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        self.target().address
    }

    /// Applies the server's placement in a cluster, which decides whether connections go through another peer's relay.
    /// An owner, the machine on which the server's address is valid, becomes part of the server's name.
    pub fn with_placement(mut self, placement: Placement<'_>) -> Result<Self, BuildError> {
        // A Unix socket is always dialed directly.
        if self.target().socket.is_some() {
            let problem = "a Unix socket cannot have an `owner`";
            if placement.owner.is_some() {
                return Err(BuildError::Url { url: self.url.to_string(), problem });
            }
            return Ok(self);
        }
        if placement.owner.is_some() {
            self.url = server_name(&self.url, placement.owner).into();
            self.endpoint = server_name(&self.endpoint, placement.owner).into();
            self.id = ServerId::new(&self.url, &self.endpoint);
        }
        let path = self.target().path_for(placement);
        Ok(self.with_path(path.as_ref()))
    }

    /// Makes this server connect by `path`, a direct or relayed route that is taken from a server on the same host. A
    /// health probe uses this to follow the route of requests. `None` changes nothing.
    #[must_use]
    pub fn with_path(self, path: Option<&peer::Path>) -> Self {
        let Some(path) = path else { return self };
        Self { pool: self.transport.pool_with_path(self.target(), path), ..self }
    }

    /// The direct or relayed network route to this server, if it has a placement in a cluster.
    #[inline]
    pub fn path(&self) -> Option<&peer::Path> {
        self.target().path.as_ref()
    }

    /// Returns the peer that relays the current request, if any. If that relay is only a temporary detour, because
    /// direct connections fail, this also keeps it from expiring.
    #[inline]
    fn relaying_peer(&self) -> Option<Arc<str>> {
        let path = self.path()?;
        path.renew_detour();
        path.with_via(|peer| core_local::name(peer.name()))
    }

    /// Returns a copy that connects to one address of the server's host name, with a separate pool. `Host` and SNI stay
    /// the same.
    #[must_use]
    pub fn bound_to(&self, address: SocketAddr) -> Self {
        let endpoint: Arc<str> = address.to_string().into();
        let pool = self.transport.bound_pool(self.target(), address);
        Self { id: ServerId::new(&self.url, &endpoint), endpoint, pool, ..self.clone() }
    }

    /// Counts this server's connections towards a service's share of the descriptors.
    #[must_use]
    pub fn charged_to(self, account: Account) -> Self {
        Self { account: Some(account), ..self }
    }

    /// A gauge of open requests and connections. It also counts those of other servers that share the pool.
    pub fn gauge(&self) -> Gauge {
        Gauge::of_pool(&self.pool)
    }

    /// The URL as configured, with its owner.
    pub fn url(&self) -> &Arc<str> {
        &self.url
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    pub(super) fn target(&self) -> &Target {
        self.pool.target()
    }

    pub(super) fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    /// How many connections to this server the calling core (worker thread) has opened. A restart of the server forces
    /// new connections, so an unchanged count shows that it has not restarted.
    pub fn connections_opened(&self) -> u64 {
        self.pool.opened_count()
    }

    /// Stops reusing the calling core's connections. If one has gone silent, the others probably have too.
    pub fn discard_connections(&self) {
        self.pool.discard_connections();
    }

    /// Makes one attempt, and returns the response while its body is still arriving. The request can be sent again, to
    /// any server, if the error says that nothing was sent, or after an [`Outgoing::interruption`].
    ///
    /// After a protocol upgrade, a background task runs the tunnel once the client has received the response.
    pub async fn send(
        &self,
        outgoing: &mut Outgoing,
        connection_choice: ConnectionChoice,
    ) -> Result<Response, ProxyError> {
        {
            let exchange = outgoing.request.exchange();
            let mut record = exchange.record();
            self.record_attempt(&mut record, outgoing.started);
            record.attempts.begin(self.id);

            // If request headers are captured for logs, do so before the first attempt rewrites them for the upstream.
            if exchange.connection.noted.headers && !outgoing.is_prepared {
                record.note_request(outgoing.request.headers());
            }
        }
        let is_pooled_only = matches!(connection_choice, ConnectionChoice::Ready);
        outgoing.interruption = None;
        let mut result = self.forward(outgoing, connection_choice).await;

        // Connecting may have found a detour through another peer, so the relaying peer is recorded again.
        if let Some(via) = self.relaying_peer() {
            outgoing.request.exchange().record().via = Some(via);
        }
        // If the caller wanted only an open connection, and the pool had none, that is not recorded as an attempt.
        let found_pool_empty =
            is_pooled_only && result.as_ref().is_err_and(ProxyError::nothing_sent);
        if !found_pool_empty {
            let attempt = self.attempt(outgoing.outcome(&result));
            outgoing.record_result(result.as_mut().map_err(|error| &*error), Some(attempt));
        }
        result
    }

    pub fn id(&self) -> ServerId {
        self.id
    }

    /// Creates an entry for a request's list of attempts.
    pub fn attempt(&self, outcome: Outcome) -> Attempt {
        Attempt { server: self.id, address: core_local::name(&self.endpoint), outcome }
    }

    /// Whether `client` has its own connection to this server, as NTLM requires.
    pub fn is_pinned_by(&self, client: &ClientConnection) -> bool {
        pinned::exists(client, &self.pool)
    }

    /// Notes this server and the start time in the request's [`Record`], which collects data for logs and metrics.
    pub(super) fn record_attempt(&self, record: &mut Record, at: Instant) {
        record.server_url = Some(core_local::name(&self.url));
        record.server_address = Some(core_local::name(&self.address));
        record.via = self.relaying_peer();
        record.asked = Some(at);
    }

    /// Obtains a connection for `outgoing` without sending the request, so that the caller can race several servers.
    pub fn connect(&self, outgoing: &Outgoing) -> Dial<'_, Established, ProxyError> {
        let is_upgrade = outgoing.upgrade.is_some();
        let client = Some(&outgoing.request.exchange().connection);
        let (requirement, _ntlm_client) = self.connection_requirement(
            outgoing.request.headers(),
            is_upgrade,
            outgoing.allows_repeat,
            client,
        );
        // `repeats` is set if the request is being sent again, and holds the failure of the previous attempt.
        match outgoing.repeats {
            Some(interruption) => self.dial_for_repeat(requirement, interruption, outgoing.started),
            None => self.dial(requirement),
        }
    }

    /// Opens a connection, and closes it again.
    pub async fn test_connection(&self) -> Result<(), Failure> {
        self.unpooled().dial(Requirement::Fresh).await.map(drop).map_err(|error| (&error).into())
    }

    fn dial(&self, requirement: Requirement) -> Dial<'_, Established, ProxyError> {
        Box::pin(async move {
            let leased = self.pool.lease(requirement, self.account.as_ref()).await;
            leased
                .map(Box::new)
                .map(Established)
                .map_err(|error| error.into_proxy_error(&self.address))
        })
    }

    /// Rewrites a request for this server. It runs for each attempt, so some steps apply only to the first.
    fn prepare(&self, outgoing: &mut Outgoing) -> Result<(), ProxyError> {
        let Outgoing { request, is_prepared, upgrade, target, .. } = outgoing;
        let is_first = !std::mem::replace(is_prepared, true);
        if is_first {
            *upgrade = headers::clean_request(request.headers_mut())?;
        }
        // The client's address has to be appended to `X-Forwarded-For` exactly once. It is still missing on the first
        // attempt, and for as long as the `X-Forwarded-*` headers are deferred, that is, not in the header map yet.
        let lacks_client = is_first || request.defers_forwarded;

        // The forwarded headers can stay deferred only for plain HTTP/1 with the client's `Host`, where they are
        // written straight into the head. In all other cases they have to be in the header map.
        if self.scheme != Scheme::Http || !self.pass_host_header {
            request.insert_forwarded();
        }
        let appends_client = lacks_client && !request.defers_forwarded;
        let (parts, _, exchange) = request.parts_mut();
        let client = &exchange.connection;
        if appends_client
            && client.append_forwarded_for
            && parts.extensions.get::<KeepForwardedFor>().is_none()
        {
            headers::append_forwarded_for(&mut parts.headers, &client.remote_ip);
        }
        if !self.pass_host_header {
            parts.headers.insert(HOST, self.host.clone());
        }

        // Each attempt starts from the original URI, because servers may have different base paths. `target` saves that
        // URI before the first base path is prepended.
        if let Some(target) = target {
            parts.uri.clone_from(target);
        } else if self.base_path.is_some() {
            *target = Some(Box::new(parts.uri.clone()));
        }
        self.prepend_base_path(parts)
    }

    /// Prepares and sends the request, and turns the server's response into the one for the client.
    async fn forward(
        &self,
        outgoing: &mut Outgoing,
        connection_choice: ConnectionChoice,
    ) -> Result<Response, ProxyError> {
        // Find out whether a body of unknown length is empty. This comes first, so that no other variable is held
        // across the wait and enlarges the future.
        if let (parts, body, _) = outgoing.request.parts_mut()
            && empty_body::is_possible(&parts.method, body)
        {
            let probed = Box::pin(empty_body::probe(body)).await;
            probed.map_err(|error| ProxyError::client_body(&error))?;
        }
        self.prepare(outgoing)?;
        let Outgoing { request, upgrade, started, interruption, allows_repeat, .. } = outgoing;
        let defers_forwarded = request.defers_forwarded;
        let (parts, body, exchange) = request.parts_mut();
        let client = Some(&exchange.connection);
        let started = *started;
        let is_upgrade = upgrade.is_some();
        // The load balancer's permission to repeat the request holds only if its method and body allow that too.
        *allows_repeat &= round_trip::is_repeatable(parts, body);
        let (lease, may_dial) = match connection_choice {
            ConnectionChoice::Any => (None, true),
            ConnectionChoice::Established(Established(lease)) => (Some(lease), true),
            // `Ready` allows only an open connection. For an untraced request, `send_once` takes it from the pool.
            ConnectionChoice::Ready if parts.extensions.get::<Context>().is_none() => (None, false),
            // A traced request takes its connection now, so that an empty pool does not produce a span. The error for
            // an empty pool only makes the caller dial, so it needs no text.
            ConnectionChoice::Ready => {
                let (requirement, ntlm_client) =
                    self.connection_requirement(&parts.headers, is_upgrade, *allows_repeat, client);
                let lease =
                    self.existing_connection(requirement, ntlm_client, started).map(Box::new);
                (Some(lease.ok_or_else(|| self.connect_error(String::new()))?), false)
            }
        };
        let suppresses_interim = parts.extensions.get::<SuppressInterim>().is_some();
        let informational = if suppresses_interim { None } else { exchange.informational.as_ref() };
        let options = SendOptions {
            is_upgrade,
            informational,
            started,
            client,
            exchange: Some(exchange),
            defers_forwarded,
            may_dial,
            allows_repeat: *allows_repeat,
            passes: exchange.connection.passes,
        };
        let span = self.start_attempt_span(parts);
        let result = self.send_once(parts, body, &options, lease).await.map_err(|failed| {
            *interruption = failed.interruption;
            failed.error
        });
        if let Some(mut span) = span {
            match &result {
                Ok(RawResponse { response, .. }) => {
                    span.response(response.status(), response.version(), Some(response.headers()));
                }
                Err(error) => span.response(error.status(), Version::HTTP_11, None),
            }
        }

        let RawResponse { mut response, upgraded } = result?;
        let Some(upgraded) = upgraded else {
            headers::clean_response(response.headers_mut());

            // RFC 9110, section 8.6, forbids `Content-Length` in a 204, and HTTP/2 clients reject such a response.
            if response.status() == StatusCode::NO_CONTENT {
                response.headers_mut().remove(CONTENT_LENGTH);
            }
            if gzip::is_decompression_requested(parts) {
                return Ok(gzip::decompressed(response));
            }
            return Ok(response);
        };
        self.check_upgrade(upgrade.as_ref(), response.headers())?;
        self.start_tunnel(parts, response, upgraded)
    }

    /// Connects the client with an upgraded connection, once it has received `response`.
    fn start_tunnel(
        &self,
        parts: &mut Parts,
        mut response: Response,
        upgraded: Upgraded,
    ) -> Result<Response, ProxyError> {
        let on_upgrade = parts.extensions.remove::<OnUpgrade>().ok_or_else(|| {
            self.upstream_error(
                "it upgraded the protocol, which the client's connection does not support"
                    .to_owned(),
            )
        })?;
        // Through `guards`, middlewares can keep values alive for as long as the tunnel, and can close the tunnel.
        let guards = TunnelGuards::default();
        response.extensions_mut().insert(guards.clone());
        super::spawn(async move {
            tokio::select! {
                () = tunnel::run(on_upgrade, upgraded) => {}
                () = guards.closing() => {}
            }
        });
        Ok(response)
    }

    /// Starts the span of one attempt if the request is traced, and writes the trace context into its headers.
    fn start_attempt_span(&self, parts: &mut Parts) -> Option<Box<Span>> {
        let context = parts.extensions.get::<Context>()?.clone();
        let head = RequestHead { method: &parts.method, uri: &parts.uri, headers: &parts.headers };
        let span = self.client_span("ReverseProxy", &context, head);
        span.context().write(&mut parts.headers);
        Some(Box::new(span))
    }

    /// Starts the span of a request to this server.
    pub fn client_span(&self, name: &str, context: &Context, head: RequestHead<'_>) -> Span {
        let scheme = match self.scheme {
            Scheme::Https => "https",
            Scheme::Http | Scheme::H2c => "http",
        };
        let mut span = context.child(name, Kind::Client);
        span.client_request(head, scheme, &self.address);
        span
    }

    /// Rejects an upgrade to a protocol that the client did not request.
    fn check_upgrade(
        &self,
        requested: Option<&HeaderValue>,
        headers: &HeaderMap,
    ) -> Result<(), ProxyError> {
        let received = headers.get(UPGRADE).map_or_default(HeaderValue::as_bytes);
        if requested.is_some_and(|requested| requested.as_bytes().eq_ignore_ascii_case(received)) {
            return Ok(());
        }
        Err(self
            .invalid_response_error("it switched to a protocol that was not requested".to_owned()))
    }

    /// Prefixes the request's path with the server's, if `preservePath` is set.
    fn prepend_base_path(&self, parts: &mut Parts) -> Result<(), ProxyError> {
        let Some(base) = &self.base_path else { return Ok(()) };
        let target = parts.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let joined = join(base, target);
        let joined = pontoon_http::path::target(joined.into())
            .map_err(|_error| ProxyError::BadRequest("the path cannot be joined"))?;
        parts.uri = Uri::from(joined);
        Ok(())
    }

    /// Returns the kind of connection that a request needs. Also returns `client` if it uses connection-based
    /// authentication (NTLM or Negotiate), and so may have a dedicated connection to this server.
    fn connection_requirement<'a>(
        &self,
        headers: &HeaderMap,
        is_upgrade: bool,
        allows_repeat: bool,
        client: Option<&'a Arc<ClientConnection>>,
    ) -> (Requirement, Option<&'a Arc<ClientConnection>>) {
        let authenticates = client.is_some() && pinned::authenticates_connection(headers);
        // `client.own` holds the client's dedicated connections. It is in use once an earlier request has
        // authenticated.
        let ntlm_client = client.filter(|client| authenticates || client.own.is_used());

        // Connection-based authentication (NTLM) does not work over HTTP/2, but an h2c server may speak nothing else.
        let needs_http1 = is_upgrade || (authenticates && self.scheme != Scheme::H2c);
        let ordinary = if allows_repeat { Requirement::Any } else { Requirement::Recent };
        (if needs_http1 { Requirement::Http1 } else { ordinary }, ntlm_client)
    }

    /// Takes a usable connection that is already open: the dedicated one of `ntlm_client`, or else one from the pool.
    fn existing_connection(
        &self,
        requirement: Requirement,
        ntlm_client: Option<&Arc<ClientConnection>>,
        now: Instant,
    ) -> Option<Lease> {
        let authenticated = ntlm_client.and_then(|client| pinned::take(client, &self.pool));
        authenticated.or_else(|| self.pool.lease_existing(requirement, now))
    }

    /// Moves `Host` into the URI's authority and adds the scheme, as HTTP/2 requires. Returns the removed header.
    fn make_absolute(&self, parts: &mut Parts) -> Result<HeaderValue, ProxyError> {
        let host = parts.headers.remove(HOST).unwrap_or_else(|| self.host.clone());
        let authority = if host == self.host {
            self.authority.clone()
        } else {
            Authority::try_from(host.as_bytes())
                .map_err(|_error| ProxyError::BadRequest("the Host header is not a host"))?
        };
        let mut absolute = uri::Parts::default();
        absolute.scheme = Some(match self.scheme {
            Scheme::Https => uri::Scheme::HTTPS,
            Scheme::Http | Scheme::H2c => uri::Scheme::HTTP,
        });
        absolute.authority = Some(authority);
        absolute.path_and_query =
            Some(parts.uri.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")));
        parts.uri = Uri::from_parts(absolute)
            .map_err(|_error| ProxyError::BadRequest("the request target is not a path"))?;
        parts.version = Version::HTTP_2;
        Ok(host)
    }

    /// The error for a failed connection attempt, after which nothing was sent.
    fn connect_error(&self, reason: String) -> ProxyError {
        ProxyError::Connect { server: self.address.to_string(), reason: reason.into() }
    }

    fn upstream_error(&self, reason: String) -> ProxyError {
        ProxyError::Upstream { server: self.address.to_string(), reason }
    }

    fn invalid_response_error(&self, reason: String) -> ProxyError {
        ProxyError::NotHttp { server: self.address.to_string(), reason }
    }

    fn timeout_error(&self) -> ProxyError {
        ProxyError::UpstreamTimeout { server: self.address.to_string() }
    }
}

/// Joins with exactly one slash, as Go's `JoinPath` for proxies does.
fn join(base: &str, target: &str) -> String {
    match (base.strip_suffix('/'), target.starts_with('/')) {
        (Some(base), true) => format!("{base}{target}"),
        (None, false) => format!("{base}/{target}"),
        (Some(_), false) | (None, true) => format!("{base}{target}"),
    }
}

/// Makes `Content-Length` match the body, which middlewares may have changed. Only HTTP/2 needs this; the HTTP/1 client
/// does it itself.
fn set_length(parts: &mut Parts, body: &Body) {
    match body.size_hint().exact() {
        Some(0) if headers::declares_empty_body(parts) => {
            parts.headers.insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        Some(0) | None => {
            parts.headers.remove(CONTENT_LENGTH);
        }
        Some(length) => {
            let headers = &mut parts.headers;
            let declared = headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
            if declared.and_then(|declared| declared.parse().ok()) != Some(length) {
                headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ::http::Method;

    use super::*;
    use crate::Options;

    fn server(url: &str, preserve_path: bool) -> Result<Server, BuildError> {
        let transport = Transport::build(&Options::default()).unwrap();
        Server::new(url, preserve_path, true, transport)
    }

    fn parts(method: Method, uri: &str, length: Option<&str>) -> Parts {
        let mut builder = ::http::Request::builder().method(method).uri(uri);
        if let Some(length) = length {
            builder = builder.header(CONTENT_LENGTH, length);
        }
        builder.body(()).unwrap().into_parts().0
    }

    #[test]
    fn urls_are_read_as_servers() {
        let plain = server("http://user:pass@a.test/base?x=1", false).unwrap();
        assert_eq!((plain.address(), plain.scheme), ("a.test", Scheme::Http));
        let six = server("h2c://[::1]:8080", false).unwrap();
        assert_eq!((six.address(), six.scheme), ("[::1]:8080", Scheme::H2c));
        for (url, problem) in [
            ("a.test:80", "scheme"),
            ("ftp://a.test", "scheme"),
            ("http:///x", "is not a URL"),
            ("http://a.test:99999", "port"),
            ("", "is not a URL"),
        ] {
            let error = server(url, false).unwrap_err().to_string();
            assert!(error.contains(problem), "{url}: {error}");
        }
    }

    #[test]
    fn the_servers_path_counts_only_where_it_is_preserved() {
        for (url, preserve, target, expected) in [
            ("http://a.test/base", false, "/x?y=1", "/x?y=1"),
            ("http://a.test/base", true, "/x?y=1", "/base/x?y=1"),
            ("http://a.test/base/", true, "/x%2F", "/base/x%2F"),
            ("http://a.test/", true, "/", "/"),
        ] {
            let mut parts = parts(Method::GET, target, None);
            server(url, preserve).unwrap().prepend_base_path(&mut parts).unwrap();
            assert_eq!(parts.uri, expected);
        }
    }

    #[test]
    fn the_length_is_that_of_the_body() {
        for (method, declared, body, expected) in [
            (Method::GET, None, Body::Empty, None),
            (Method::GET, Some("0"), Body::Empty, Some("0")),
            (Method::GET, Some("3"), Body::Empty, None),
            (Method::POST, None, Body::Empty, Some("0")),
            (Method::POST, Some("99"), Body::from("abc"), Some("3")),
            (Method::PUT, Some("3"), Body::from("abc"), Some("3")),
        ] {
            let mut parts = parts(method, "/", declared);
            set_length(&mut parts, &body);
            let received = parts.headers.get(CONTENT_LENGTH).map(|value| value.to_str().unwrap());
            assert_eq!(received, expected);
        }
    }

    #[test]
    fn http2_gets_the_host_as_authority() {
        let server = server("https://a.test:8443", false).unwrap();
        let mut parts = parts(Method::GET, "/x", None);
        parts.headers.insert(HOST, HeaderValue::from_static("public.test"));
        assert_eq!(server.make_absolute(&mut parts).unwrap(), "public.test");
        assert_eq!(parts.uri, "https://public.test/x");
        assert!(!parts.headers.contains_key(HOST));
        parts.headers.insert(HOST, HeaderValue::from_static("a b"));
        assert!(server.make_absolute(&mut parts).is_err());
    }
}
