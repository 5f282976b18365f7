//! The datagrams of one session, on a connection to the peer that relays them.
//!
//! The peer closes the connection when the server refuses a datagram. So every failure counts as a refusal.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_upstream::ServerStream;
use pontoon_upstream::peer::{Path, Peer, frames};
use tokio::time::timeout;

/// For opening, and for room to send one datagram.
const TIMEOUT: Duration = Duration::from_secs(3);

pub struct Tunnel {
    stream: ServerStream,
    replies: frames::Reader,
    has_failed: bool,
}

impl Tunnel {
    pub(crate) async fn open(
        path: &Path,
        peer: Arc<Peer>,
        address: SocketAddr,
    ) -> io::Result<Self> {
        let stream =
            timeout(TIMEOUT, path.connect_via(peer, path.server().port, Some(address))).await??;
        Ok(Self { stream, replies: frames::Reader::default(), has_failed: false })
    }

    pub async fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        timeout(TIMEOUT, frames::write(&mut self.stream, datagram)).await?
    }

    /// Waits for a reply or a failure. Canceling it loses nothing.
    pub async fn readable(&mut self) {
        self.has_failed = self.replies.fill(&mut self.stream).await.is_err();
    }

    /// Copies a reply that has arrived, as a non-blocking socket does.
    pub fn try_receive(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.replies.pop() {
            Some(reply) => io::Read::read(&mut &*reply, buffer),
            None if std::mem::take(&mut self.has_failed) => {
                Err(io::ErrorKind::ConnectionRefused.into())
            }
            None => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}
