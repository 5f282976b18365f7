//! A TCP listener that avoids system calls that would only return `EAGAIN`.
//!
//! tokio's listener accepts until that fails, and reads from a new connection before anything has arrived. A failed `accept` is
//! expensive, because Linux allocates the socket first. It is only cheaper than a `poll` after each connection of a long burst.

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{SocketFlags, acceptfrom_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// After so many connections in a row, the rest of a burst is accepted until that fails.
const POLLED_MAX: u8 = 3;

pub(super) struct Listener {
    socket: AsyncFd<TcpListener>,
    /// How often another connection was found waiting since the queue was last empty.
    polled: AtomicU8,
}

impl Listener {
    /// Registers a non-blocking socket with the current runtime.
    #[expect(unsafe_code, reason = "tokio cannot check that the descriptor stays open")]
    pub(super) fn new(socket: TcpListener) -> io::Result<Self> {
        // SAFETY: the listener owns its descriptor, and is never replaced while it is registered.
        let socket = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) }?;
        Ok(Self { socket, polled: AtomicU8::new(0) })
    }

    /// The next connection, which is non-blocking, and its peer. Only one task may wait here.
    pub(super) async fn accept(&self) -> io::Result<(std::net::TcpStream, SocketAddr)> {
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        loop {
            let mut ready = poll_fn(|cx| self.socket.poll_read_ready(cx)).await?;
            let Ok(accepted) = ready.try_io(|own| Ok(acceptfrom_with(own, flags)?)) else {
                self.polled.store(0, Relaxed);
                continue;
            };
            let (socket, peer) = accepted?;
            if let polled @ ..POLLED_MAX = self.polled.load(Relaxed) {
                let own = &mut [PollFd::new(&self.socket, PollFlags::IN)];
                let is_empty = poll(own, Some(&Timespec::default())) == Ok(0);
                self.polled.store(if is_empty { 0 } else { polled + 1 }, Relaxed);
                if is_empty {
                    ready.clear_ready();
                }
            }
            return Ok((socket.into(), peer.ok_or(ErrorKind::NotConnected)?.try_into()?));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn every_queued_connection_is_accepted_after_one_event() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let (address, listener) = (socket.local_addr().unwrap(), Listener::new(socket).unwrap());
        for count in [1, 3, 1, 9, 1, 4, 2] {
            let clients: Vec<_> =
                (0..count).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
            for _ in 0..count {
                let accepted = tokio::time::timeout(Duration::from_secs(30), listener.accept());
                let (_, peer) = accepted.await.unwrap().unwrap();
                assert!(clients.iter().any(|client| client.local_addr().unwrap() == peer));
            }
            if count > POLLED_MAX {
                assert!(listener.accept().now_or_never().is_none());
            }
            assert!(listener.socket.readable().now_or_never().is_none(), "it would accept in vain");
        }
    }
}
