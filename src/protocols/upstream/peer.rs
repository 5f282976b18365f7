//! Reaches servers through other peers. The crate `pontoon-relay` implements [`Network`].
//!
//! In a cluster, each server of a load balancer has a [`Path`], which decides for each new connection whether it is direct.
//! Everything above the connection, such as pools, TLS and the PROXY header, is equal for both kinds.

pub mod frames;
pub mod locality;
mod path;
pub mod sockets;

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::resolver::Listing;

pub use path::{Detour, Path};

static NETWORK: OnceLock<Arc<dyn Network>> = OnceLock::new();
static CONTAINER_CHECK: LazyLock<watch::Sender<Option<Arc<dyn ContainerCheck>>>> =
    LazyLock::new(|| watch::Sender::new(None));

/// A stored plan is served a moment before the Docker provider starts.
const CHECK_STARTUP_WAIT: Duration = Duration::from_secs(2);

/// The machine on which a server's address has its meaning. Pontoon extension.
#[options]
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ServerOwner")]
pub struct Owner {
    /// The peers on that machine. All others relay through one of them. Default: none, every peer connects directly.
    pub peers: Vec<String>,
    /// The container that must still have the address. The Docker provider sets it. Default: none.
    pub container: String,
}

/// How a server is configured to be reached.
#[derive(Debug, Clone, Copy)]
pub struct Placement<'a> {
    pub owner: Option<&'a Owner>,
    /// Its service's option `relayFallback`.
    pub fallback: Option<bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
}

/// Identifies a server in the plan of the peer that connects to it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerKey {
    pub protocol: Protocol,
    pub host: String,
    pub port: u16,
    /// `None` for a server without an owner.
    pub container: Option<String>,
}

/// What one peer asks another to connect to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    pub server: ServerKey,
    /// That of the server, or of its health check.
    pub port: u16,
    /// The preferred address of the server's name.
    pub address: Option<SocketAddr>,
    /// The connection is for a limited token's set.
    #[serde(default)]
    pub is_limited: bool,
}

/// A connection to another peer.
pub type PeerStream = tokio_rustls::client::TlsStream<TcpStream>;

/// The other peers, as the data plane uses them.
pub trait Network: Send + Sync {
    fn own_name(&self) -> &str;

    /// The peer of that name, whose state is kept up to date while it is held.
    fn peer(&self, name: &str) -> Arc<Peer>;

    /// Completes once `peer` has connected to `destination`.
    fn connect<'a>(
        &'a self,
        peer: &'a Peer,
        destination: Destination,
    ) -> BoxFuture<'a, io::Result<PeerStream>>;

    /// Starts to check whether the services of a failing path need a [`Detour`]. The result waits for the verdict on those that
    /// have no other server left.
    fn investigate(&self, path: &Path) -> BoxFuture<'static, ()>;
}

/// Checks a container against its engine, because Docker gives a freed address to the next container.
pub trait ContainerCheck: Send + Sync {
    /// Called on any runtime before each new connection. The error says why `container` is not at `host`.
    fn verify<'a>(&'a self, container: &'a str, host: &'a str)
    -> BoxFuture<'a, Result<(), String>>;
}

/// What the data plane knows about another peer.
#[derive(Debug)]
pub struct Peer {
    name: Arc<str>,
    /// Seconds since 1970; 0 while it responds.
    lost_since: AtomicU64,
    is_silent: AtomicBool,
    is_stopping: AtomicBool,
    connections: Mutex<Listing>,
}

impl Peer {
    pub fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            lost_since: 0.into(),
            is_silent: false.into(),
            is_stopping: false.into(),
            connections: Mutex::default(),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    #[inline]
    pub fn is_lost(&self) -> bool {
        self.lost_since.load(Relaxed) != 0
    }

    /// In seconds since 1970.
    pub fn lost_since(&self) -> Option<u64> {
        Some(self.lost_since.load(Relaxed)).filter(|since| *since != 0)
    }

    /// True if this changes its state.
    pub fn set_lost(&self, is_lost: bool) -> bool {
        if self.is_lost() == is_lost {
            return false;
        }
        let since = if is_lost { pontoon_base::clock::now().as_secs().max(1) } else { 0 };
        self.lost_since.store(since, Relaxed);
        true
    }

    /// Whether it is lost without having said so. Responses that it still owes may never arrive.
    pub fn is_silent(&self) -> bool {
        self.is_silent.load(Relaxed)
    }

    pub fn set_silent(&self, is_silent: bool) {
        self.is_silent.store(is_silent, Relaxed);
    }

    /// Whether it is about to close its ports. Until then, it relays as a last resort.
    #[inline]
    pub fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// True if this changes its state.
    pub fn set_stopping(&self, is_stopping: bool) -> bool {
        self.is_stopping.swap(is_stopping, Relaxed) != is_stopping
    }

    /// Lets the present connections through it finish their requests, and gives them no more.
    pub fn retire_connections(&self) {
        self.connections.lock().renew();
    }
}

/// Must precede the first plan. Only the first call counts.
pub fn set_network(network: Arc<dyn Network>) {
    NETWORK.get_or_init(|| network);
}

/// Until there is one, servers that name a container get no connections.
pub fn set_container_check(check: Arc<dyn ContainerCheck>) {
    CONTAINER_CHECK.send_replace(Some(check));
}

async fn container_check() -> Option<Arc<dyn ContainerCheck>> {
    static DEADLINE: LazyLock<Instant> = LazyLock::new(|| Instant::now() + CHECK_STARTUP_WAIT);
    let mut check = CONTAINER_CHECK.subscribe();
    drop(timeout_at(*DEADLINE, check.wait_for(Option::is_some)).await);
    CONTAINER_CHECK.borrow().clone()
}

/// The name of a server in statuses and sessions. Equal addresses on different machines are different servers.
pub fn server_name(address: &str, owner: Option<&Owner>) -> String {
    qualified_name(address, owner).into_owned()
}

/// As [`server_name`], without a copy for a server that has no owner.
pub fn qualified_name<'a>(address: &'a str, owner: Option<&Owner>) -> Cow<'a, str> {
    match owner.and_then(|owner| owner.peers.first()) {
        Some(peer) => format!("{address}#{peer}").into(),
        None => address.into(),
    }
}

/// The address in a [`server_name`].
pub fn without_owner(name: &str) -> &str {
    name.rsplit_once('#').map_or(name, |(address, _)| address)
}
