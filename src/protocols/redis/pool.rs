//! One core's connections to one server. They open on demand, and are replaced together when one fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, join_all};
use parking_lot::Mutex;
use redis::{Cmd, Value};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::{Connection, Connector, Error};

/// An error reply replaces only connections of this age, so that a lasting error does not cost a handshake per command.
const AGE_MIN: Duration = Duration::from_secs(1);

type Connections = Shared<BoxFuture<'static, Result<Arc<[Connection]>, Error>>>;

pub(super) struct Pool {
    pub(super) address: String,
    connector: Connector,
    size: usize,
    /// With the time at which they were opened.
    connections: Mutex<Option<(Connections, Instant)>>,
    next: AtomicUsize,
}

impl Pool {
    pub(super) fn new(address: &str, connector: Connector, size: usize) -> Self {
        let address = address.to_owned();
        Self { address, connector, size, connections: Mutex::default(), next: AtomicUsize::new(0) }
    }

    /// Retries once if the connection was already open, because the server may have closed it or become a replica meanwhile.
    pub(super) async fn send(&self, command: &Cmd, is_asking: bool) -> Result<Value, Error> {
        let mut may_retry = true;
        loop {
            let connections = self.connections();
            may_retry &= connections.peek().is_some();
            let open = connections.clone().await?;
            let next = self.next.fetch_add(1, Ordering::Relaxed) % open.len();
            let connection = open.get(next).expect("the index is below the length");
            let reply = connection.send(command, is_asking).await;
            let Err(error) = &reply else { return reply };
            if matches!(error.code(), Some("NOSCRIPT" | "MOVED" | "ASK" | "TRYAGAIN")) {
                return reply;
            }
            // Whatever the error, the address may lead to a better server by now, or a new login may help.
            self.connections.lock().take_if(|(current, opened)| {
                current.ptr_eq(&connections)
                    && (error.is_transport() || opened.elapsed() >= AGE_MIN)
            });
            may_retry &= error.is_transport() || error.code() == Some("READONLY");
            if !std::mem::take(&mut may_retry) {
                return reply;
            }
        }
    }

    fn connections(&self) -> Connections {
        let mut current = self.connections.lock();
        current.take_if(|(connections, _)| matches!(connections.peek(), Some(Err(_))));
        current.get_or_insert_with(|| (self.open(), Instant::now())).0.clone()
    }

    /// Succeeds if any connection does.
    fn open(&self) -> Connections {
        let (connector, address, size) = (self.connector.clone(), self.address.clone(), self.size);
        let open = async move {
            let attempts: Vec<_> = (0..size).map(|_| connector.connect(&address)).collect();
            let mut results = join_all(attempts).await;
            if results.iter().any(Result::is_ok) {
                results.retain(Result::is_ok);
            }
            results.into_iter().collect::<Result<Arc<[_]>, _>>()
        };
        let connections = open.boxed().shared();
        // Completes the attempt even if the waiting requests are canceled. Its timeouts end the task.
        drop(Handle::current().spawn(connections.clone()));
        connections
    }
}
