//! Makes connections: name lookup, TCP, relay, egress proxy, TLS.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use pontoon_http::batch;
use pontoon_http::socket::Socket;
use pontoon_http::{ConnectReason, ConnectStage, ProxyError};
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::descriptors::{self, Account, Permit};
use super::dial::Dialer;
use super::handshake_error::HandshakeError;
use super::io_timeout::TimeoutStream;
use super::outbound::Proxy;
use super::own_ports::Reach;
use super::peer::sockets::Watched;
use super::peer::{self, PeerStream};
use super::resolver::{self, Listing, Name, Registration, Subscription};
use super::tls::Configs;
use super::tls_records::Records;

/// As in Traefik, not an option.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A Unix socket accepts at once, or its program does not.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);
/// As in Traefik, not an option.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Why there is no connection. Nothing was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ConnectError {
    Refused(ConnectReason),
    Timeout,
    /// The server's certificate was not accepted.
    Certificate(String),
    /// This machine lacks a resource.
    Local(String),
}

impl ConnectError {
    pub(super) fn of_io(error: io::Error) -> Self {
        if descriptors::is_local(&error) {
            return Self::Local(error.to_string());
        }
        match stage_of(&error) {
            ConnectStage::Dial if error.kind() == io::ErrorKind::TimedOut => Self::Timeout,
            stage => Self::Refused(ConnectReason::from(error).at(stage)),
        }
    }

    pub(super) fn into_proxy_error(self, server: &str) -> ProxyError {
        let server = server.to_owned();
        match self {
            Self::Refused(reason) => ProxyError::Connect { server, reason },
            Self::Local(reason) => ProxyError::Local { server, reason },
            Self::Timeout => ProxyError::ConnectTimeout { server },
            Self::Certificate(reason) => ProxyError::Certificate { server, reason },
        }
    }
}

/// A connection to a server.
#[derive(Debug)]
pub enum Stream {
    Plain(Watched<TcpStream>, Claim),
    Tls(Box<TlsStream<Records>>),
    Unix(UnixStream, Claim),
    /// Through another peer.
    Relayed(Box<Watched<PeerStream>>, Claim),
    /// One of them, which may not be silent for ever.
    Limited(Box<TimeoutStream>),
}

/// What a socket holds until it is closed.
#[derive(Debug, Default)]
pub struct Claim {
    pub(super) permit: Permit,
    #[expect(dead_code, reason = "holding it keeps the name refreshed")]
    pub(super) subscription: Option<Subscription>,
    pub(super) validity: Validity,
    /// Its server is an entry point of this peer or another.
    pub(super) leads_back: bool,
}

/// Whether a connection may get further requests.
#[derive(Debug, Clone, Default)]
pub(super) struct Validity {
    /// The server's name still has this address, or the relaying peer is not stopping.
    pub(super) remote: Option<Listing>,
    /// New connections would still take the same path.
    pub(super) path: Option<Listing>,
    /// The ports that a limited set must not use are still the same.
    pub(super) ports: Option<Listing>,
}

impl Validity {
    #[inline]
    pub(super) fn has_ended(&self) -> bool {
        self.remote.as_ref().is_some_and(Listing::is_removed)
            || self.path.as_ref().is_some_and(Listing::is_removed)
            || self.ports.as_ref().is_some_and(Listing::is_removed)
    }
}

impl Stream {
    pub(super) fn validity(&self) -> &Validity {
        &self.claim().validity
    }

    fn claim(&self) -> &Claim {
        match self {
            Self::Plain(_, claim) | Self::Unix(_, claim) | Self::Relayed(_, claim) => claim,
            Self::Tls(stream) => stream.get_ref().0.stream.claim(),
            Self::Limited(limited) => limited.stream.claim(),
        }
    }

    /// Whether its server is an entry point of this peer or another.
    pub fn leads_back(&self) -> bool {
        self.claim().leads_back
    }

    /// Keeps `permit` until the connection is closed.
    pub(super) fn hold(&mut self, permit: Permit) {
        match self {
            Self::Plain(_, claim) | Self::Unix(_, claim) | Self::Relayed(_, claim) => {
                claim.permit = permit;
            }
            Self::Tls(stream) => stream.get_mut().0.stream.hold(permit),
            Self::Limited(limited) => limited.stream.hold(permit),
        }
    }
}

/// What to speak over a new connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

/// How a server is spoken to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Scheme {
    Http,
    Https,
    /// HTTP/2 without TLS, by prior knowledge; HTTP/1.1 for upgrades, which HTTP/2 does not have.
    H2c,
}

/// Where a server is.
#[derive(Debug, Clone)]
pub(super) struct Target {
    pub(super) scheme: Scheme,
    /// Name or IP address, without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// Present where `host` is an IP address, or the target is bound to one address of its name.
    pub(super) address: Option<SocketAddr>,
    pub(super) name: Option<Name>,
    pub(super) account: Account,
    /// Present for `https`: for SNI and the check of the certificate.
    pub(super) server_name: Option<ServerName<'static>>,
    /// A Unix socket, which is connected to in the place of all of this.
    pub(super) socket: Option<Box<Path>>,
    pub(super) proxy: Option<Arc<Proxy>>,
    pub(super) path: Option<peer::Path>,
    pub(super) reach: Reach,
}

impl Target {
    /// A server at `host`, a name or an IP address without brackets. With `server_name`, TLS is spoken.
    pub(super) fn new(
        scheme: Scheme,
        host: &str,
        port: u16,
        server_name: Option<ServerName<'static>>,
    ) -> Self {
        let address = host.parse().ok().map(|ip| SocketAddr::new(ip, port));
        let (name, account, host) = (Name::new(host, port), Account::default(), host.to_owned());
        Self {
            scheme,
            host,
            port,
            address,
            name,
            account,
            server_name,
            socket: None,
            proxy: None,
            path: None,
            reach: Reach::Any,
        }
    }

    /// A server at a Unix socket.
    pub(super) fn at_socket(path: &Path) -> Self {
        Self { socket: Some(path.into()), name: None, ..Self::new(Scheme::Http, "", 0, None) }
    }

    pub(super) fn bound_to(&self, address: SocketAddr) -> Self {
        Self { address: Some(address), account: Account::default(), ..self.clone() }
    }

    pub(super) fn with_path(&self, path: peer::Path) -> Self {
        Self { path: Some(path), account: Account::default(), ..self.clone() }
    }

    pub(super) fn path_for(&self, placement: peer::Placement<'_>) -> Option<peer::Path> {
        peer::Path::new(peer::Protocol::Tcp, &self.host, self.port, placement)
    }

    /// The name whose addresses are balanced. That of a server with an owner means something only there.
    pub(super) fn balanced_name(&self) -> Option<&Name> {
        self.name.as_ref().filter(|_| !self.path.as_ref().is_some_and(peer::Path::has_owner))
    }

    /// Connects within `dial` and, for `https`, shakes hands.
    pub(super) async fn connect(
        &self,
        permit: Permit,
        dial: Option<Duration>,
        tls: &Configs,
        http1_only: bool,
    ) -> Result<(Stream, Protocol), ConnectError> {
        let stream = match &self.proxy {
            Some(proxy) => Box::pin(proxy.connect(self, permit)).await?,
            None => self.connect_directly(permit, dial).await?,
        };
        self.negotiate(stream, tls, http1_only).await
    }

    pub(super) async fn connect_directly(
        &self,
        permit: Permit,
        dial: Option<Duration>,
    ) -> Result<Stream, ConnectError> {
        if let Some(path) = &self.socket {
            let connected = timeout(SOCKET_TIMEOUT, UnixStream::connect(path)).await;
            let connected = connected.map_err(|_elapsed| ConnectError::Timeout)?;
            let claim = Claim { permit, ..Claim::default() };
            return Ok(Stream::Unix(connected.map_err(ConnectError::of_io)?, claim));
        }
        let stream = self.dial(permit, dial).await.map_err(ConnectError::of_io)?;
        prepare(&stream).map_err(ConnectError::of_io)?;
        Ok(stream)
    }

    /// Performs the TLS handshake, if any, and chooses the HTTP version.
    pub(super) async fn negotiate(
        &self,
        stream: Stream,
        tls: &Configs,
        http1_only: bool,
    ) -> Result<(Stream, Protocol), ConnectError> {
        let Some(name) = &self.server_name else {
            let is_h2 = self.scheme == Scheme::H2c && !http1_only;
            let protocol = if is_h2 { Protocol::Http2 } else { Protocol::Http1 };
            return Ok((stream, protocol));
        };
        let config = if http1_only { &tls.http1 } else { &tls.any };
        let (connector, name) = (TlsConnector::from(config.clone()), name.clone());
        let (stream, protocol) = handshake(Records::new(stream), connector, name).await?;
        Ok((Stream::Tls(stream), protocol))
    }

    /// Opens the connection, directly or through a peer. `limit` includes the lookup.
    pub(super) async fn dial(&self, permit: Permit, limit: Option<Duration>) -> io::Result<Stream> {
        if let Some(path) = &self.path {
            return path.connect(self, permit, limit).boxed().await;
        }
        let (tcp, claim) = within(limit, self.open(&permit)).await?;
        Ok(Stream::Plain(Watched::new(tcp, None), Claim { permit, ..claim }))
    }

    pub(super) async fn open(&self, permit: &Permit) -> io::Result<(TcpStream, Claim)> {
        let mut claim = Claim::default();
        claim.validity.ports = self.reach.listing();
        let Some(name) = &self.name else {
            let address = self.address.ok_or(io::ErrorKind::InvalidInput)?;
            let (tcp, leads_back) = self.reach.connect(address).await?;
            return Ok((tcp, Claim { leads_back, ..claim }));
        };
        let dialer = Dialer { name, bound: self.address, permit, reach: self.reach };
        let ((tcp, leads_back), Registration { subscription, listing }) =
            dialer.connect().boxed().await?;
        claim.validity.remote = Some(listing);
        Ok((tcp, Claim { subscription: Some(subscription), leads_back, ..claim }))
    }
}

pub(super) async fn within<T>(
    limit: Option<Duration>,
    connecting: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let Some(limit) = limit else { return connecting.await };
    let timed_out = |_elapsed| io::Error::new(io::ErrorKind::TimedOut, "connecting timed out");
    timeout(limit, connecting).await.map_err(timed_out)?
}

/// A plain TCP connection for a library that would otherwise resolve `host` itself. The caller limits the time and the number.
pub async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    Ok(Target::new(Scheme::Http, host, port, None).open(&Permit::default()).await?.0)
}

/// The step of making a connection that `error` comes from.
pub fn stage_of(error: &io::Error) -> ConnectStage {
    match error.get_ref() {
        Some(source) if source.is::<resolver::Error>() => ConnectStage::Lookup,
        Some(source) if source.is::<HandshakeError>() => ConnectStage::Handshake,
        _ => ConnectStage::Dial,
    }
}

pub(super) fn prepare(stream: &Stream) -> io::Result<()> {
    let Some(tcp) = stream.plain_tcp() else { return Ok(()) };
    tcp.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    SockRef::from(tcp).set_tcp_keepalive(&keepalive)
}

async fn handshake(
    stream: Records,
    connector: TlsConnector,
    name: ServerName<'static>,
) -> Result<(Box<TlsStream<Records>>, Protocol), ConnectError> {
    let stream = timeout(TLS_HANDSHAKE_TIMEOUT, connector.connect(name, stream))
        .await
        .map_err(|_elapsed| ConnectError::Timeout)?
        .map_err(|error| {
            let error = match HandshakeError::of(&error) {
                Some(error @ HandshakeError::Certificate(_)) => {
                    return ConnectError::Certificate(error.to_string());
                }
                Some(error) => error.to_string(),
                None => error.to_string(),
            };
            let reason = ConnectReason::from(format!("TLS handshake: {error}"));
            ConnectError::Refused(reason.at(ConnectStage::Handshake))
        })?;
    let protocol = match stream.get_ref().1.alpn_protocol() {
        Some(b"h2") => Protocol::Http2,
        _ => Protocol::Http1,
    };
    Ok((Box::new(stream), protocol))
}

#[expect(unsafe_code, reason = "`Socket` is an unsafe trait")]
// SAFETY: each variant owns its socket, and no I/O method replaces it.
unsafe impl Socket for Stream {
    fn plain_tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(socket, _) => Some(&**socket),
            Self::Tls(_) | Self::Unix(..) | Self::Relayed(..) | Self::Limited(_) => None,
        }
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(socket, _) => Some(&**socket),
            Self::Tls(stream) => stream.get_ref().0.stream.tcp(),
            Self::Relayed(stream, _) => Some(stream.get_ref().0),
            Self::Unix(..) => None,
            Self::Limited(limited) => limited.stream.tcp(),
        }
    }

    fn unbuffered_tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tls(stream) if stream.get_ref().1.wants_read() => {
                stream.get_ref().0.stream.unbuffered_tcp()
            }
            Self::Relayed(stream, _) if stream.get_ref().1.wants_read() => self.tcp(),
            _ => self.plain_tcp(),
        }
    }

    fn encode(&mut self, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
        match self {
            Self::Plain(..) => batch::copy(parts, out),
            Self::Tls(stream) => {
                let (records, tls) = stream.get_mut();
                records.stream.plain_tcp().is_some() && batch::encrypt(tls, parts, out)
            }
            Self::Relayed(stream, _) => batch::encrypt(stream.tls_mut(), parts, out),
            Self::Unix(..) | Self::Limited(_) => false,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => match Pin::new(stream.as_mut()).poll_read(cx, buffer) {
                Poll::Ready(Err(error))
                    if error.kind() == io::ErrorKind::UnexpectedEof
                        && stream.get_ref().0.is_at_boundary() =>
                {
                    Poll::Ready(Ok(()))
                }
                polled => polled,
            },
            Self::Unix(stream, _) => Pin::new(stream).poll_read(cx, buffer),
            // The peer passes on the server's end as `close_notify`, so any other end is its own.
            Self::Relayed(stream, _) => {
                Pin::new(stream.as_mut()).poll_read(cx, buffer).map_err(|error| {
                    if error.kind() == io::ErrorKind::UnexpectedEof {
                        io::ErrorKind::ConnectionReset.into()
                    } else {
                        error
                    }
                })
            }
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
            Self::Unix(stream, _) => Pin::new(stream).poll_write(cx, bytes),
            Self::Relayed(stream, _) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write_vectored(cx, slices),
            Self::Unix(stream, _) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Relayed(stream, _) => Pin::new(stream.as_mut()).poll_write_vectored(cx, slices),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream, _) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
            Self::Unix(stream, _) => stream.is_write_vectored(),
            Self::Relayed(stream, _) => stream.is_write_vectored(),
            Self::Limited(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Unix(stream, _) => Pin::new(stream).poll_flush(cx),
            Self::Relayed(stream, _) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream, _) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Unix(stream, _) => Pin::new(stream).poll_shutdown(cx),
            Self::Relayed(stream, _) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
        }
    }
}
