//! Watches and aborts open connections from outside, so that their requests pay nothing for it.
//!
//! Linux retransmits to a machine that is gone for 15 minutes. An abort looks like a reset, after which an idempotent request
//! is repeated.
#![expect(unsafe_code, reason = "no library reads TCP_INFO or dissolves a TCP connection")]

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::ops::Deref;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Path, Peer, PeerStream};

/// Retransmissions in a row after which a connection counts as stalled. They take at least 600 ms.
const MISSED_MIN: u8 = 2;
/// Connections that one [`Scan::advance`] looks at.
const SCANNED_MAX: usize = 256;

/// A descriptor stays open while it is listed and the lock is held.
static SOCKETS: Mutex<BTreeMap<RawFd, Remote>> = Mutex::new(BTreeMap::new());

/// The other end of a connection.
pub(crate) enum Remote {
    Server(Path),
    Peer(Arc<Peer>),
}

/// A stream whose socket is listed until just before it closes. It lends no `&mut S`, because the descriptor of a replaced
/// stream would stay listed, and an abort would hit the connection that reuses it.
#[derive(Debug)]
pub struct Watched<S> {
    stream: S,
    listed: Option<RawFd>,
}

impl<S: AsRawFd> Watched<S> {
    /// Without `remote`, it is not listed.
    pub(crate) fn new(stream: S, remote: Option<Remote>) -> Self {
        let listed = remote.map(|remote| {
            SOCKETS.lock().insert(stream.as_raw_fd(), remote);
            stream.as_raw_fd()
        });
        Self { stream, listed }
    }
}

impl<S> Deref for Watched<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.stream
    }
}

impl Watched<PeerStream> {
    pub(crate) fn tls_mut(&mut self) -> &mut rustls::ClientConnection {
        self.stream.get_mut().1
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Watched<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Watched<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S> Drop for Watched<S> {
    fn drop(&mut self) {
        if let Some(socket) = self.listed {
            let _remote = SOCKETS.lock().remove(&socket);
        }
    }
}

/// Looks for stalled direct connections, a few at a time. With sparse traffic, a pooled one is the only sign of a broken path.
#[derive(Default)]
pub struct Scan {
    next: RawFd,
}

impl Scan {
    /// Reports the paths of stalled connections, and aborts those whose path has a detour by now.
    pub fn advance(&mut self) {
        let batch: Vec<_> =
            SOCKETS.lock().range(self.next..).map(|it| *it.0).take(SCANNED_MAX).collect();
        self.next = batch.get(SCANNED_MAX - 1).map_or(0, |last| last + 1);
        for socket in batch {
            let sockets = SOCKETS.lock();
            let Some(Remote::Server(path)) = sockets.get(&socket) else { continue };
            if !tcp_info(socket).is_some_and(|info| is_stalled(&info)) {
                continue;
            }
            if path.via().is_some() {
                abort(socket);
            } else {
                let path = path.clone();
                drop(sockets);
                path.suspect();
            }
        }
    }
}

impl Peer {
    /// Whether any connection through it has received data recently.
    pub fn has_sent_within(&self, time: Duration) -> bool {
        let mut has_sent = false;
        self.each_socket(|_, info| {
            has_sent |= Duration::from_millis(info.tcpi_last_data_recv.into()) < time;
        });
        has_sent
    }

    pub fn abort_connections(&self) {
        self.each_socket(|socket, _| abort(socket));
    }

    /// Takes the lock for each socket again, so that the cores wait for one system call at most.
    fn each_socket(&self, mut visit: impl FnMut(RawFd, &libc::tcp_info)) {
        let is_own =
            |remote: &Remote| matches!(remote, Remote::Peer(peer) if peer.name == self.name);
        let own: Vec<_> = SOCKETS.lock().iter().filter(|it| is_own(it.1)).map(|it| *it.0).collect();
        for socket in own {
            let sockets = SOCKETS.lock();
            if sockets.get(&socket).is_some_and(is_own)
                && let Some(info) = tcp_info(socket)
            {
                visit(socket, &info);
            }
        }
    }
}

fn is_stalled(info: &libc::tcp_info) -> bool {
    info.tcpi_retransmits.max(info.tcpi_probes) >= MISSED_MIN
}

pub fn tcp_info(socket: RawFd) -> Option<libc::tcp_info> {
    // SAFETY: it consists of integers.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut size = libc::socklen_t::try_from(size_of_val(&info)).ok()?;
    let buffer = (&raw mut info).cast();
    // SAFETY: the kernel writes at most `size` bytes to `info`, and does not change the socket.
    let result = unsafe {
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut size)
    };
    (result == 0).then_some(info)
}

/// Connects to `AF_UNSPEC`; see connect(2). After `shutdown`, a truncated response would look complete.
fn abort(socket: RawFd) {
    let address = libc::sockaddr { sa_family: 0, sa_data: [0; 14] };
    let size = libc::socklen_t::try_from(size_of_val(&address)).unwrap_or(0);
    // SAFETY: the kernel reads `size` bytes of `address`, and the descriptor stays open.
    if unsafe { libc::connect(socket, &raw const address, size) } != 0 {
        tracing::debug!(error = %io::Error::last_os_error(), "cannot abort a connection");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn an_abort_wakes_the_reader_with_a_reset_and_spares_other_peers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = async |peer: &Arc<Peer>| {
            let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            Watched::new(tcp, Some(Remote::Peer(peer.clone())))
        };
        let lost = Arc::new(Peer::new("lost"));
        let (mut aborted, mut spared) =
            (connect(&lost).await, connect(&Arc::new(Peer::new("other"))).await);
        aborted.write_u8(1).await.unwrap();
        let (read, ()) = tokio::join!(aborted.read_u8(), async { lost.abort_connections() });
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        spared.write_u8(1).await.unwrap();
    }
}
