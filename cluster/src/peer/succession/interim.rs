//! Serves the relay on the peer port while no process runs Raft. Its clients would otherwise wait for the store to open.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::peer::handle::Cluster;
use crate::transport::refusals::Refusals;
use crate::transport::sockets;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Raft's connections stay open without a response, so that their callers do not reconnect in a loop. The oldest is closed.
const HELD_MAX: usize = 32;

impl Cluster {
    /// After a release: accepts on `listener` until a successor updates the mirror, or the result is dropped.
    pub fn relay_until_succeeded(&self, listener: OwnedFd) -> io::Result<AbortOnDropHandle<()>> {
        let tls = self.0.succession.tls.clone().ok_or(io::ErrorKind::Unsupported)?;
        let refusals = Arc::new(Refusals::new(Arc::clone(&self.0.core.base.counters)));
        let _on_its_runtime = self.0.handle.enter();
        let listener = TcpListener::from_std(listener.into())?;
        // The acceptor ends with the stream.
        let (mut connections, _acceptor) =
            sockets::incoming(listener, tls, refusals, CancellationToken::new())?;
        let replica = self.replica();
        let before = replica.last_mirrored();
        Ok(AbortOnDropHandle::new(self.0.handle.spawn(async move {
            let mut held = VecDeque::new();
            while replica.last_mirrored() == before {
                let Ok(next) = timeout(POLL_INTERVAL, connections.next()).await else { continue };
                let Some(connection) = next else { return };
                held.push_front(connection);
                held.truncate(HELD_MAX);
            }
        })))
    }
}
