//! Ends a TCP connection that loops through this process.
//!
//! A stream has no place for a counter. So each connection to an own entry point is listed with the client's connection that it
//! continues, and the length of that chain is the count.

use std::collections::BTreeMap;
use std::iter::successors;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use pontoon_http::passes::PASSES_MAX;
use tokio::net::TcpStream;

/// The two addresses of a connection, sorted, so that both of its sockets give the same.
type Ends = [SocketAddr; 2];

static CLIENTS: Mutex<BTreeMap<Ends, Ends>> = Mutex::new(BTreeMap::new());
/// Most processes never connect to themselves, and then need neither the lock nor the addresses.
static IS_USED: AtomicBool = AtomicBool::new(false);

/// Lists a connection to an own entry point until it is dropped.
pub(super) struct Pass(Ends);

impl Pass {
    /// `None` without a `server`, or if one of the connections has ended already.
    pub(super) fn begin(
        client: Option<&TcpStream>,
        server: Option<&TcpStream>,
    ) -> Option<Box<Self>> {
        let (server, client) = (ends(server?)?, ends(client?)?);
        IS_USED.store(true, Relaxed);
        CLIENTS.lock().insert(server, client);
        Some(Box::new(Self(server)))
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        CLIENTS.lock().remove(&self.0);
    }
}

/// Whether `client` has come back too often. If it was accepted before it is listed, a later pass sees the whole chain.
pub(super) fn is_loop(client: Option<&TcpStream>) -> bool {
    let Some(client) = client.filter(|_| IS_USED.load(Relaxed)).and_then(ends) else {
        return false;
    };
    let clients = CLIENTS.lock();
    successors(clients.get(&client), |it| clients.get(*it)).nth(PASSES_MAX.into()).is_some()
}

fn ends(socket: &TcpStream) -> Option<Ends> {
    let ends = [socket.local_addr().ok()?, socket.peer_addr().ok()?];
    let mut ends = ends.map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
    ends.sort_unstable();
    Some(ends)
}
