//! The real network: TCP connections with mutual TLS.
//!
//! The port has a thread of its own, which reads each `ClientHello` and passes the connection to Raft's threads or to the relay.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use rustls::server::Accepted;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector};
use tokio_util::sync::CancellationToken;

use super::admission;
use super::connection::{Connection, Dialer};
use super::refusals::Refusals;
use super::relay::{self, RelayHandler};
use super::tls::{PEER_NAME, Tls};

/// Handshakes at one time, and those of one address. The oldest makes room for another: strangers who say nothing can
/// neither keep peers away nor use up memory.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKES_PER_ADDRESS_MAX: usize = 8;
/// As above, for connections that are or may be the relay's, which come in bursts.
const BURST_MAX: usize = 128;
const BURST_PER_ADDRESS_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Wait after the system refused to accept: it is out of files, most likely.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A connection whose other end has shown that it knows the secret.
struct PeerStream {
    stream: TlsStream<TcpStream>,
    who: String,
    refusals: Arc<Refusals>,
}

impl PeerStream {
    /// What was changed or repeated on its way does not open.
    fn noted<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &result {
            self.refusals.note_broken(&self.who, error);
        }
        result
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(context, buffer);
        self.noted(result)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// The tasks of callers that have not proved anything yet.
struct Unverified<T> {
    tasks: JoinSet<T>,
    oldest_first: VecDeque<(IpAddr, AbortHandle)>,
    max: usize,
    per_address_max: usize,
}

impl<T: Send + 'static> Unverified<T> {
    fn new(max: usize, per_address_max: usize) -> Self {
        Self { tasks: JoinSet::new(), oldest_first: VecDeque::new(), max, per_address_max }
    }

    /// Ends the oldest task if there are too many for one more of `from`.
    fn spawn(
        &mut self,
        from: IpAddr,
        runtime: &Handle,
        task: impl Future<Output = T> + Send + 'static,
    ) {
        let all = &mut self.oldest_first;
        all.retain(|(_, task)| !task.is_finished());
        let own = all.iter().filter(|(address, _)| *address == from).count();
        let place = if own >= self.per_address_max {
            all.iter().position(|(address, _)| *address == from)
        } else {
            (all.len() >= self.max).then_some(0)
        };
        if let Some((_, oldest)) = place.and_then(|place| all.remove(place)) {
            oldest.abort();
        }
        all.push_back((from, self.tasks.spawn_on(task, runtime)));
    }
}

/// A connection whose `ClientHello` has been read. It belongs to no runtime.
struct Hello {
    from: IpAddr,
    caller: Caller,
    accepted: Accepted,
    socket: std::net::TcpStream,
}

/// What a caller claims to be.
enum Caller {
    Peer,
    /// It has no certificate, and may only present a join token.
    Applicant,
    Relay(Arc<dyn RelayHandler>),
}

struct Acceptor {
    tls: Tls,
    secured: mpsc::Sender<Box<dyn Connection>>,
    refusals: Arc<Refusals>,
    raft: Handle,
}

impl Acceptor {
    async fn run(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        let mut hellos = Unverified::<Option<Hello>>::new(BURST_MAX, BURST_PER_ADDRESS_MAX);
        let mut relays = Unverified::<()>::new(BURST_MAX, BURST_PER_ADDRESS_MAX);
        let mut others = Unverified::<()>::new(HANDSHAKES_MAX, HANDSHAKES_PER_ADDRESS_MAX);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Some(read) = hellos.tasks.join_next() => {
                    let Ok(Some(hello)) = read else { continue };
                    let (handshakes, runtime) = match &hello.caller {
                        Caller::Relay(handler) => (&mut relays, handler.runtime()),
                        Caller::Peer | Caller::Applicant => (&mut others, self.raft.clone()),
                    };
                    while handshakes.tasks.try_join_next().is_some() {}
                    let (this, from) = (Arc::clone(&self), hello.from);
                    handshakes.spawn(from, &runtime, async move {
                        this.noted(from, this.complete(hello).await);
                    });
                }
                accepted = listener.accept() => match accepted {
                    Ok((stream, from)) => {
                        let (this, from) = (Arc::clone(&self), from.ip());
                        hellos.spawn(from, &Handle::current(), async move {
                            let hello = timeout(HANDSHAKE_TIMEOUT, this.read_hello(stream, from));
                            this.noted(from, hello.await.ok()?)
                        });
                        // A backlog must not evict connections whose hello has arrived.
                        tokio::task::yield_now().await;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection from a peer");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                },
            }
        }
    }

    fn noted<T>(&self, from: IpAddr, result: io::Result<T>) -> Option<T> {
        result.inspect_err(|error| self.refusals.note_broken(&from.to_string(), error)).ok()
    }

    async fn read_hello(&self, stream: TcpStream, from: IpAddr) -> io::Result<Hello> {
        stream.set_nodelay(true)?;
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let [relays, joins] = [relay::ALPN, admission::ALPN].map(|protocol| {
            start.client_hello().alpn().is_some_and(|mut all| all.any(|it| it == protocol))
        });
        let caller = if relays {
            Caller::Relay(self.tls.relay.handler().await.ok_or(io::ErrorKind::NotConnected)?)
        } else if joins {
            Caller::Applicant
        } else {
            Caller::Peer
        };
        Ok(Hello { from, caller, accepted: start.accepted, socket: start.io.into_std()? })
    }

    /// Finishes the handshake on the current runtime, and passes the connection on.
    async fn complete(&self, hello: Hello) -> io::Result<()> {
        let Hello { from, caller, accepted, socket } = hello;
        let config = match &caller {
            Caller::Peer => &self.tls.server,
            Caller::Applicant => &self.tls.admission,
            Caller::Relay(_) => &self.tls.relay.server,
        };
        let start = StartHandshake::from_parts(accepted, TcpStream::from_std(socket)?);
        let stream = timeout(HANDSHAKE_TIMEOUT, start.into_stream(Arc::clone(config))).await??;
        match caller {
            Caller::Peer => {
                let (who, refusals) = (from.to_string(), Arc::clone(&self.refusals));
                // This fails only after the server has stopped.
                drop(self.secured.send(Box::new(PeerStream { stream, who, refusals })).await);
            }
            Caller::Applicant => {
                timeout(admission::EXCHANGE_TIMEOUT, self.tls.join_endpoint.serve(stream, from))
                    .await??;
            }
            Caller::Relay(handler) => handler.serve(stream),
        }
        Ok(())
    }
}

type Connections = BoxStream<'static, Box<dyn Connection>>;

/// Raft's connections that have passed the handshake, until `stop`, and the thread that holds the port.
pub(crate) fn incoming(
    listener: TcpListener,
    tls: Tls,
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) -> io::Result<(Connections, JoinHandle<()>)> {
    let (secured, mut waiting) = mpsc::channel(HANDSHAKES_MAX);
    let acceptor =
        Arc::new(Acceptor { tls, secured: secured.clone(), refusals, raft: Handle::current() });
    let listener = listener.into_std()?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let thread = tokio::task::spawn_blocking(move || {
        runtime.block_on(async {
            match TcpListener::from_std(listener) {
                Ok(listener) => tokio::select! {
                    () = acceptor.run(listener, stop) => {}
                    // The start of the peer was abandoned.
                    () = secured.closed() => {}
                },
                Err(error) => tracing::error!(%error, "the peer port has failed"),
            }
        });
    });
    Ok((futures_util::stream::poll_fn(move |context| waiting.poll_recv(context)).boxed(), thread))
}

impl Dialer for Tls {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Connection>>> {
        let (address, tls) = (address.to_owned(), TlsConnector::from(Arc::clone(&self.client)));
        Box::pin(async move {
            let name = ServerName::try_from(PEER_NAME).map_err(io::Error::other)?;
            let stream = TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            let stream: Box<dyn Connection> = Box::new(tls.connect(name, stream).await?);
            Ok(stream)
        })
    }
}

#[cfg(test)]
mod tests;
