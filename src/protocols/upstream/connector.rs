//! Makes connections: name lookup, TCP, egress proxy, TLS.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use pontoon_http::batch;
use pontoon_http::socket::Socket;
use pontoon_http::{ConnectReason, ConnectStage, ProxyError};
use rustls::CertificateError;
use rustls_pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::io_timeout::TimeoutStream;
use super::lookup::{Lookup, LookupError};
use super::outbound::Proxy;
use super::tls::Configs;
use super::tls_records::Records;

/// As in Traefik, not an option.
const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A Unix socket accepts at once, or its program does not.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(10);
/// As in Traefik, not an option.
const KEEPALIVE: Duration = Duration::from_secs(30);
/// How long the first family of addresses is tried alone (RFC 6555; Go's value).
const FALLBACK_DELAY: Duration = Duration::from_millis(300);
/// The least time that one of several addresses gets (Go's value).
const ADDRESS_TIME_MIN: Duration = Duration::from_secs(2);

/// Why there is no connection. Nothing was sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ConnectError {
    Refused(ConnectReason),
    Timeout,
    /// The server's certificate was not accepted.
    Certificate(String),
}

impl ConnectError {
    fn of_io(error: io::Error) -> Self {
        match stage_of(&error) {
            ConnectStage::Dial if error.kind() == io::ErrorKind::TimedOut => Self::Timeout,
            stage => Self::Refused(ConnectReason::from(error).at(stage)),
        }
    }

    pub(super) fn into_proxy_error(self, server: &str) -> ProxyError {
        let server = server.to_owned();
        match self {
            Self::Refused(reason) => ProxyError::Connect { server, reason },
            Self::Timeout => ProxyError::ConnectTimeout { server },
            Self::Certificate(reason) => ProxyError::Certificate { server, reason },
        }
    }
}

/// A connection to a server.
#[derive(Debug)]
pub enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<Records>>),
    Unix(UnixStream),
    /// TLS to the server, inside TLS to an egress proxy.
    NestedTls(Box<TlsStream<Stream>>),
    /// One of them, which may not be silent for ever.
    Limited(Box<TimeoutStream>),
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
#[derive(Debug)]
pub(super) struct Target {
    pub(super) scheme: Scheme,
    /// Name or IP address, without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// Present where `host` is an IP address.
    pub(super) address: Option<SocketAddr>,
    pub(super) lookup: Lookup,
    /// Present for `https`: for SNI and the check of the certificate.
    pub(super) server_name: Option<ServerName<'static>>,
    /// A Unix socket, which is connected to in the place of all of this.
    pub(super) socket: Option<Box<Path>>,
    pub(super) proxy: Option<Arc<Proxy>>,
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
        let (host, lookup) = (host.to_owned(), Lookup::default());
        Self { scheme, host, port, address, lookup, server_name, socket: None, proxy: None }
    }

    /// A server at a Unix socket.
    pub(super) fn at_socket(path: &Path) -> Self {
        Self { socket: Some(path.into()), ..Self::new(Scheme::Http, "", 0, None) }
    }

    /// Connects within `dial` and, for `https`, shakes hands.
    pub(super) async fn connect(
        &self,
        dial: Option<Duration>,
        tls: &Configs,
        http1_only: bool,
    ) -> Result<(Stream, Protocol), ConnectError> {
        let stream = match &self.proxy {
            Some(proxy) => Box::pin(proxy.connect(self)).await?,
            None => self.connect_directly(dial).await?,
        };
        self.negotiate(stream, tls, http1_only).await
    }

    pub(super) async fn connect_directly(
        &self,
        dial: Option<Duration>,
    ) -> Result<Stream, ConnectError> {
        if let Some(path) = &self.socket {
            let connected = timeout(SOCKET_TIMEOUT, UnixStream::connect(path)).await;
            let connected = connected.map_err(|_elapsed| ConnectError::Timeout)?;
            let refused = |error: io::Error| ConnectError::Refused(error.into());
            return Ok(Stream::Unix(connected.map_err(refused)?));
        }
        let tcp = match dial {
            Some(limit) => timeout(limit, self.dial(Some(Instant::now() + limit)))
                .await
                .map_err(|_elapsed| ConnectError::Timeout)?,
            None => self.dial(None).await,
        };
        let tcp = tcp.map_err(ConnectError::of_io)?;
        prepare(&tcp).map_err(|error| ConnectError::Refused(error.into()))?;
        Ok(Stream::Plain(tcp))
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
        if let Stream::Plain(tcp) = stream {
            let (stream, protocol) = handshake(Records::new(tcp), connector, name).await?;
            return Ok((Stream::Tls(stream), protocol));
        }
        let (stream, protocol) = handshake(stream, connector, name).await?;
        Ok((Stream::NestedTls(stream), protocol))
    }

    /// The first address that answers before `deadline`.
    pub(super) async fn dial(&self, deadline: Option<Instant>) -> io::Result<TcpStream> {
        if let Some(address) = self.address {
            return TcpStream::connect(address).await;
        }
        let found = self.lookup.addresses(&self.host, self.port).await?;
        let (first, second) = by_family(&found);
        if second.is_empty() {
            return in_turn(&first, deadline).await;
        }
        race(&first, &second, deadline).await
    }
}

/// rustls gives the times in seconds since 1970.
fn expiry(error: &CertificateError) -> Option<String> {
    let CertificateError::ExpiredContext { not_after, .. } = error else { return None };
    let end = OffsetDateTime::from_unix_timestamp(not_after.as_secs().try_into().ok()?).ok()?;
    Some(format!("invalid peer certificate: certificate expired at {}", end.format(&Rfc3339).ok()?))
}

/// The step of making a connection that `error` comes from.
pub fn stage_of(error: &io::Error) -> ConnectStage {
    match error.get_ref() {
        Some(source) if source.is::<LookupError>() => ConnectStage::Lookup,
        Some(source) if source.is::<rustls::Error>() => ConnectStage::Handshake,
        _ => ConnectStage::Dial,
    }
}

/// The addresses of the family that the resolver put first, and the others.
fn by_family(addresses: &[SocketAddr]) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
    let v4_first = addresses.first().is_some_and(SocketAddr::is_ipv4);
    addresses.iter().copied().partition(|address| address.is_ipv4() == v4_first)
}

/// Tries one family; the other joins after a moment or once the first has failed.
async fn race(
    first: &[SocketAddr],
    second: &[SocketAddr],
    deadline: Option<Instant>,
) -> io::Result<TcpStream> {
    let primary = in_turn(first, deadline);
    tokio::pin!(primary);
    if let Ok(result) = timeout(FALLBACK_DELAY, &mut primary).await {
        return match result {
            Ok(stream) => Ok(stream),
            Err(error) => in_turn(second, deadline).await.map_err(|_second| error),
        };
    }
    let fallback = in_turn(second, deadline);
    tokio::pin!(fallback);
    tokio::select! {
        result = &mut primary => match result {
            Ok(stream) => Ok(stream),
            Err(error) => fallback.await.map_err(|_second| error),
        },
        result = &mut fallback => match result {
            Ok(stream) => Ok(stream),
            Err(_second) => primary.await,
        },
    }
}

/// Tries addresses one after the other, each with its share of the time that is left.
async fn in_turn(addresses: &[SocketAddr], deadline: Option<Instant>) -> io::Result<TcpStream> {
    let mut first_error = None;
    for (done, address) in addresses.iter().enumerate() {
        let attempt = TcpStream::connect(*address);
        let result = match deadline {
            Some(deadline) => {
                timeout_at(share(Instant::now(), deadline, addresses.len() - done), attempt)
                    .await
                    .unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()))
            }
            None => attempt.await,
        };
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host")))
}

/// Until when one of `left` addresses may take.
fn share(now: Instant, deadline: Instant, left: usize) -> Instant {
    let time = deadline.saturating_duration_since(now);
    let left = u32::try_from(left.max(1)).unwrap_or(u32::MAX);
    now + (time / left).max(ADDRESS_TIME_MIN).min(time)
}

fn prepare(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    SockRef::from(tcp).set_tcp_keepalive(&keepalive)
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    connector: TlsConnector,
    name: ServerName<'static>,
) -> Result<(Box<TlsStream<S>>, Protocol), ConnectError> {
    let stream = timeout(TLS_HANDSHAKE_TIMEOUT, connector.connect(name, stream))
        .await
        .map_err(|_elapsed| ConnectError::Timeout)?
        .map_err(|error| {
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
            if let Some(rustls::Error::InvalidCertificate(cause)) = inner {
                return ConnectError::Certificate(
                    expiry(cause).unwrap_or_else(|| error.to_string()),
                );
            }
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
            Self::Plain(socket) => Some(socket),
            Self::Tls(_) | Self::Unix(_) | Self::NestedTls(_) | Self::Limited(_) => None,
        }
    }

    fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(socket) => Some(socket),
            Self::Tls(stream) => Some(stream.get_ref().0.tcp()),
            Self::Unix(_) | Self::NestedTls(_) => None,
            Self::Limited(limited) => limited.stream.tcp(),
        }
    }

    fn unbuffered_tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tls(stream) if stream.get_ref().1.wants_read() => self.tcp(),
            _ => self.plain_tcp(),
        }
    }

    fn encode(&mut self, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
        match self {
            Self::Plain(_) => batch::copy(parts, out),
            Self::Tls(stream) => batch::encrypt(stream.get_mut().1, parts, out),
            Self::Unix(_) | Self::NestedTls(_) | Self::Limited(_) => false,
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
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Tls(stream) => match Pin::new(stream.as_mut()).poll_read(cx, buffer) {
                Poll::Ready(Err(error))
                    if error.kind() == io::ErrorKind::UnexpectedEof
                        && stream.get_ref().0.is_at_boundary() =>
                {
                    Poll::Ready(Ok(()))
                }
                polled => polled,
            },
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::NestedTls(stream) => Pin::new(stream.as_mut()).poll_read(cx, buffer),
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
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::NestedTls(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_write_vectored(cx, slices),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            Self::NestedTls(stream) => Pin::new(stream.as_mut()).poll_write_vectored(cx, slices),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
            Self::NestedTls(stream) => stream.is_write_vectored(),
            Self::Limited(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Self::NestedTls(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::NestedTls(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
            Self::Limited(stream) => Pin::new(stream.as_mut()).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_keep_the_resolvers_order() {
        let addresses = ["[::1]:80", "127.0.0.1:80", "[::2]:80"].map(|a| a.parse().unwrap());
        let (first, second) = by_family(&addresses);
        assert_eq!(first, [addresses[0], addresses[2]]);
        assert_eq!(second, [addresses[1]]);
    }

    #[test]
    fn an_address_gets_its_share_but_not_too_little() {
        let now = Instant::now();
        let after = |seconds| now + Duration::from_secs(seconds);
        assert_eq!(share(now, after(30), 3), after(10));
        assert_eq!(share(now, after(30), 1), after(30));
        assert_eq!(share(now, after(3), 3), after(2));
        assert_eq!(share(now, after(1), 3), after(1));
    }
}
