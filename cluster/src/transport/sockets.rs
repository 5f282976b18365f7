//! The real network: TCP connections with mutual TLS.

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
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};
use tokio_util::sync::CancellationToken;

use super::admission;
use super::connection::{Connection, Dialer};
use super::refusals::Refusals;
use super::tls::{PEER_NAME, Tls};

/// Handshakes at one time, and those of one address. The oldest makes room for another: strangers who say nothing can
/// neither keep peers away nor use up memory.
const HANDSHAKES_MAX: usize = 64;
const HANDSHAKES_PER_ADDRESS_MAX: usize = 8;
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

/// Ends a handshake where there are too many for one more of `from`.
fn make_room(handshakes: &mut VecDeque<(IpAddr, AbortHandle)>, from: IpAddr) {
    handshakes.retain(|(_, handshake)| !handshake.is_finished());
    let own = handshakes.iter().filter(|(address, _)| *address == from).count();
    let place = if own >= HANDSHAKES_PER_ADDRESS_MAX {
        handshakes.iter().position(|(address, _)| *address == from)
    } else {
        (handshakes.len() >= HANDSHAKES_MAX).then_some(0)
    };
    if let Some((_, oldest)) = place.and_then(|place| handshakes.remove(place)) {
        oldest.abort();
    }
}

/// Who has shaken hands.
enum Caller {
    /// It has shown a certificate of the secret.
    Peer(TlsStream<TcpStream>),
    /// It has shown nothing, and may only present a join token.
    Applicant(TlsStream<TcpStream>),
}

async fn handshake(stream: TcpStream, tls: &Tls) -> io::Result<Caller> {
    stream.set_nodelay(true)?;
    let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
    let joins =
        start.client_hello().alpn().is_some_and(|mut all| all.any(|it| it == admission::ALPN));
    Ok(if joins {
        Caller::Applicant(start.into_stream(Arc::clone(&tls.admission)).await?)
    } else {
        Caller::Peer(start.into_stream(Arc::clone(&tls.server)).await?)
    })
}

/// Accepts until told to stop.
async fn accept(
    listener: TcpListener,
    tls: Tls,
    secured: mpsc::Sender<Box<dyn Connection>>,
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) {
    let mut running = JoinSet::new();
    let mut handshakes = VecDeque::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection from a peer");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        while running.try_join_next().is_some() {}
        make_room(&mut handshakes, from.ip());
        let (tls, secured) = (tls.clone(), secured.clone());
        let (who, refusals) = (from.ip().to_string(), Arc::clone(&refusals));
        let handshake = running.spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake(stream, &tls)).await {
                Ok(Ok(Caller::Applicant(stream))) => {
                    let served = admission::within(
                        admission::EXCHANGE_TIMEOUT,
                        tls.join_endpoint.serve(stream, from.ip()),
                    );
                    if let Err(error) = served.await {
                        refusals.note_broken(&who, &error);
                    }
                }
                Ok(Ok(Caller::Peer(stream))) => {
                    // The server has stopped: there is nobody to tell.
                    drop(secured.send(Box::new(PeerStream { stream, who, refusals })).await);
                }
                Ok(Err(error)) => refusals.note_broken(&who, &error),
                Err(_elapsed) => tracing::debug!("TLS handshake timed out at the peer port"),
            }
        });
        handshakes.push_back((from.ip(), handshake));
    }
}

/// The connections that have passed the handshake, until `stop`, and the task that holds the port.
pub(crate) fn incoming(
    listener: TcpListener,
    tls: Tls,
    refusals: Arc<Refusals>,
    stop: CancellationToken,
) -> (BoxStream<'static, Box<dyn Connection>>, JoinHandle<()>) {
    let (secured, mut waiting) = mpsc::channel(HANDSHAKES_MAX);
    let acceptor =
        tokio::runtime::Handle::current().spawn(accept(listener, tls, secured, refusals, stop));
    (futures_util::stream::poll_fn(move |context| waiting.poll_recv(context)).boxed(), acceptor)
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
