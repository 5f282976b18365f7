//! Sets up a client's TCP connection: PROXY header, dispatch, TLS and HTTP version (docs/ARCHITECTURE.md, "A request", steps
//! 2 to 4).

use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::Either;
use pontoon_base::timer::Timer;
use pontoon_http::socket::Socket;
use pontoon_http::{Drain, h1, h2, pinned};
use pontoon_observe::visits;
use pontoon_plan::Streams;
use pontoon_tcp::{self as tcp, Admission, Ending};
use pontoon_tls as tls;
use pontoon_tls::hello::HANDSHAKE_RECORD;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::debug;

use super::Entry;
use super::connection_handler::ConnectionHandler;
use super::dispatch::{self, Step};
use super::exchange::{Endpoints, RequestHandler};
use super::probe;
use super::proxy_protocol::{self, Parsed};
use super::stream::{ConnectionGuard, Stream};

/// Room for the rest of an incomplete PROXY header or `ClientHello`.
const READ_BYTES: usize = 2048;

/// Serves a connection from its first request to its last.
type ServeFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A connection, from its first byte to its last. Its two halves are boxed each: an idle connection holds no memory
/// for a handshake, nor a plain one for TLS.
pub(super) fn connection(
    socket: TcpStream,
    ends: Endpoints,
    open: ConnectionGuard,
) -> impl Future<Output = ()> + Send {
    let begin = pinned(|| async move {
        let (peer, mut timer) = (ends.remote, Timer::default());
        timer.set_after(Some(open.entry().read_timeout));
        tokio::select! {
            biased;
            begun = set_up(socket, ends, open) => match begun {
                Ok(conversation) => return conversation,
                Err(error) => debug!(%error, %peer, "connection rejected"),
            },
            () = poll_fn(|cx| timer.poll(cx)) => debug!(%peer, "timed out waiting for the client's first bytes"),
        }
        None
    });
    // Smaller than an `async` block, so that the task fits into 128 bytes.
    let mut half: Either<_, ServeFuture> = Either::Left(begin);
    poll_fn(move |cx| {
        loop {
            match &mut half {
                Either::Left(begin) => match ready!(begin.as_mut().poll(cx)) {
                    Some(conversation) => half = Either::Right(conversation),
                    None => return Poll::Ready(()),
                },
                Either::Right(conversation) => return conversation.as_mut().poll(cx),
            }
        }
    })
}

/// Why a connection failed before it reached HTTP.
#[derive(Debug, thiserror::Error)]
enum SetupError {
    #[error("reading the first bytes: {0}")]
    Read(#[from] io::Error),
    #[error("malformed PROXY header")]
    ProxyHeader,
    #[error("no router matches the connection")]
    NoRoute,
    #[error("a middleware of router `{0}` rejected the connection")]
    Refused(Arc<str>),
    #[error(transparent)]
    Tls(#[from] tls::AcceptError),
}

/// Determines the client's address and protocol, and terminates TLS. `None` if the client closed without sending, or
/// draining began.
async fn set_up(
    socket: TcpStream,
    ends: Endpoints,
    open: ConnectionGuard,
) -> Result<Option<ServeFuture>, SetupError> {
    let (entry, drain) = (open.entry().clone(), open.drain());
    let streams = entry.streams(ends.local.ip());
    let opened = tokio::select! {
        biased;
        opened = read_preamble(socket, ends, &entry, streams.as_deref()) => opened?,
        () = drain.first_request_expired() => None,
    };
    let direct = ends;
    let Some(Dispatched { socket, first, speaks, ends }) = opened else { return Ok(None) };
    probe::note_visit(&direct);
    Ok(Some(match speaks {
        Destination::Http(Protocol::Http1) => {
            let stream = Stream::new(Bytes::new(), socket, open);
            http1(
                stream,
                first,
                ConnectionHandler::new(RequestHandler::new(entry, ends, None), direct),
                drain,
            )
        }
        Destination::Http(Protocol::Http2) => {
            let stream = Stream::new(first, socket, open);
            http2(
                stream,
                ConnectionHandler::new(RequestHandler::new(entry, ends, None), direct),
                drain,
            )
        }
        // A handshake takes several kilobytes, which only the connections that have one allocate.
        Destination::Http(Protocol::Tls) => {
            pinned(|| https(entry, Stream::new(first, socket, open), ends, direct, drain)).await?
        }
        Destination::Other { route, starttls } => {
            pinned(|| routed(&route, Stream::for_router(first, socket, open), ends, starttls))
                .await?
        }
    }))
}

/// Completes the TLS handshake, which selects the HTTP version. `direct` are the addresses without a PROXY header.
async fn https(
    entry: Arc<Entry>,
    stream: Stream,
    ends: Endpoints,
    direct: Endpoints,
    drain: Drain,
) -> Result<ServeFuture, SetupError> {
    let local = ends.local.ip();
    let tls::Accepted { stream, session, http2: is_http2 } =
        tls::accept(stream, &entry.tls(local), entry.proofs.as_deref(), local)
            .await
            .inspect_err(report_handshake)?;
    let requests = ConnectionHandler::new(RequestHandler::new(entry, ends, Some(session)), direct);
    Ok(if is_http2 {
        http2(stream, requests, drain)
    } else {
        // It is moved with each request, and has a kilobyte.
        http1(Box::new(stream), Bytes::new(), requests, drain)
    })
}

#[cold]
fn report_handshake(error: &tls::AcceptError) {
    if let Some(name) = error.server_name().filter(|_| visits::has_listeners()) {
        visits::handshake_failed(name, error.rejects_client(), error);
    }
}

/// What a client speaks over HTTP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Tls,
    Http1,
    Http2,
}

/// Which handler gets a connection.
enum Destination {
    Http(Protocol),
    /// A TCP router. `starttls`: the client has been promised TLS, as `PostgreSQL` does it.
    Other {
        route: Arc<tcp::Route>,
        starttls: bool,
    },
}

/// A connection whose client address and destination are known.
struct Dispatched {
    socket: TcpStream,
    /// What was read in order to know it, without a PROXY header.
    first: Bytes,
    speaks: Destination,
    ends: Endpoints,
}

/// Reads the PROXY header, if enabled, and enough bytes to dispatch the connection. `None` if the client closed without
/// sending, or was another peer's probe.
async fn read_preamble(
    mut socket: TcpStream,
    mut ends: Endpoints,
    entry: &Entry,
    streams: Option<&Streams>,
) -> Result<Option<Dispatched>, SetupError> {
    let mut first = BytesMut::new();
    let mut header_awaited = entry.proxy_protocol.is_some();
    let (mut streams, mut starttls) = (streams, false);
    loop {
        if let Some(all) = streams.filter(|_| !header_awaited) {
            let proves = entry.proofs.is_some();
            match dispatch::decide(all, &first, ends.remote.ip(), starttls, proves) {
                Step::Read => {}
                Step::Http => streams = None,
                Step::StartTls => {
                    first.advance(tcp::POSTGRES_REQUEST.len());
                    socket.write_all(&[tcp::POSTGRES_ANSWER]).await?;
                    starttls = true;
                    continue;
                }
                Step::Stream(_) if first.is_empty() && probe::intercept_unread(&socket) => {
                    return Ok(None);
                }
                Step::Stream(route) => {
                    let speaks = Destination::Other { route, starttls };
                    return Ok(Some(Dispatched { socket, first: first.freeze(), speaks, ends }));
                }
                Step::Close => return Err(SetupError::NoRoute),
            }
        }
        if streams.is_none()
            && !header_awaited
            && let Some(protocol) = protocol(&first)
        {
            let speaks = Destination::Http(protocol);
            return Ok(Some(Dispatched { socket, first: first.freeze(), speaks, ends }));
        }
        let count = if first.is_empty() {
            poll_fn(|cx| h1::poll_first_bytes(&mut socket, cx, &mut first)).await?
        } else {
            first.reserve(READ_BYTES);
            socket.read_buf(&mut first).await?
        };
        if count == 0 {
            return Ok(None);
        }
        if let Some(policy) = entry.proxy_protocol.as_ref().filter(|_| header_awaited) {
            match proxy_protocol::parse(&first) {
                Parsed::Incomplete => {}
                Parsed::Absent => header_awaited = false,
                Parsed::Header { bytes, ends: named } => {
                    header_awaited = false;
                    first.advance(bytes);
                    if let Some(named) = named.filter(|_| policy.trusts(ends.remote.ip())) {
                        ends.remote = canonical(named.source);
                        ends.local = canonical(named.destination);
                    }
                }
                Parsed::Malformed => return Err(SetupError::ProxyHeader),
            }
        }
        if probe::intercept(&socket, &first) {
            return Ok(None);
        }
    }
}

/// Lets a connection pass the middlewares of a TCP router, and ends TLS where the router wants that.
async fn routed(
    route: &tcp::Route,
    stream: Stream,
    ends: Endpoints,
    starttls: bool,
) -> Result<ServeFuture, SetupError> {
    let mut guards = Vec::new();
    for middleware in &route.middlewares {
        match middleware.admit(ends.remote.ip()) {
            Admission::Refused => return Err(SetupError::Refused(route.name.clone())),
            Admission::Admitted(guard) => guards.extend(guard),
        }
    }
    let client: Box<dyn tcp::Stream> = match &route.ending {
        Ending::Plain | Ending::PassedThrough => Box::new(stream),
        Ending::Ended(acceptance) => {
            Box::new(tls::accept_as(stream, acceptance, ends.local.ip()).await?)
        }
    };
    // Where we end TLS, the server hears nothing of it.
    let starttls = starttls && matches!(route.ending, Ending::PassedThrough);
    let service = route.service.clone().ok_or(SetupError::NoRoute)?;
    let (router, Endpoints { remote, local }) = (route.name.clone(), ends);
    Ok(Box::pin(async move {
        let connection = tcp::Connection { client, remote, local, starttls };
        if let Err(error) = service.serve(connection).await {
            debug!(%error, %router, client = %remote, "connection ended");
        }
        drop(guards);
    }))
}

/// Told from the first bytes; `None` where more are needed.
fn protocol(first: &[u8]) -> Option<Protocol> {
    match first.first()? {
        &HANDSHAKE_RECORD => Some(Protocol::Tls),
        _ if first.starts_with(h2::PREFACE) => Some(Protocol::Http2),
        _ if h2::PREFACE.starts_with(first) => None,
        _ => Some(Protocol::Http1),
    }
}

/// IPv4 on a socket for both families looks like IPv6; nobody should see that.
pub(super) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn http1<IO>(io: IO, first: Bytes, requests: ConnectionHandler, drain: Drain) -> ServeFuture
where
    IO: Socket + Send + 'static,
{
    let settings = requests.entry().h1.clone();
    pinned(|| {
        h1::serve(io, first, settings, requests, drain)
            .map(|ended| debug!(?ended, "HTTP/1 connection ended"))
    })
}

fn http2<IO>(io: IO, requests: ConnectionHandler, drain: Drain) -> ServeFuture
where
    IO: Socket + Send + 'static,
{
    let settings = requests.entry().h2.clone();
    let service = move |parts, body, interim| requests.exchange(parts, body, interim);
    Box::pin(h2::serve(io, settings, service, drain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_bytes_tell_the_protocol() {
        for (first, expected) in [
            ("\x16\x03\x01", Some(Protocol::Tls)),
            ("G", Some(Protocol::Http1)),
            ("POST /", Some(Protocol::Http1)),
            ("PRI", None),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0", Some(Protocol::Http2)),
            ("PRI * HTTP/1.1", Some(Protocol::Http1)),
            ("", None),
        ] {
            assert_eq!(protocol(first.as_bytes()), expected, "{first:?}");
        }
    }
}
