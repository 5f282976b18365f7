//! Peers relay for each other: to servers that only one machine reaches, and around a broken route.
//!
//! Each relayed connection is a connection of its own to the peer port, so TCP's flow control isolates the streams, and the
//! upstream pools reuse them. The data runs on the cores of both peers. Nothing here waits for Raft.

mod fallback;
mod index;
mod link;
mod members;
mod reach;
mod serve;
mod status;
mod wire;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, RelayPort};
use pontoon_service::endpoints::Paths;
use pontoon_upstream::peer::sockets::Scan;
use pontoon_upstream::peer::{self, Destination, Network, Path, Peer, PeerStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::sleep_until;

use fallback::Cases;
use index::Index;
use link::Link;
use members::Members;
use serve::Inbound;

/// How often connections are checked for stalls.
const MONITOR_INTERVAL: Duration = Duration::from_millis(500);

static CURRENT: OnceLock<Relay> = OnceLock::new();

/// Both ends of the relay on one peer. Clones share it.
#[derive(Clone)]
pub struct Relay(Arc<Inner>);

/// What the startup configuration says about this peer.
#[derive(Clone, Copy)]
pub struct Options {
    /// It may relay through another peer if it reaches no server of a service.
    pub allows_fallback: bool,
    /// A standby is usually outside the servers' network, so its fallbacks are no problems.
    pub is_standby: bool,
}

struct Inner {
    name: String,
    allows_fallback: bool,
    is_standby: bool,
    port: Arc<RelayPort>,
    members: Members,
    /// `None` before the first plan.
    plan: watch::Sender<Option<Arc<Index>>>,
    /// To the peers that paths refer to.
    links: Mutex<HashMap<String, Arc<Link>>>,
    cases: Cases,
    inbound: Inbound,
    /// They end with the process, because its last connections still need them.
    tasks: Group,
}

impl Relay {
    /// Starts the relay of this process on the current runtime. It must precede the first plan.
    pub fn start(cluster: &Cluster, cores: Vec<Handle>, options: Options) -> Option<Self> {
        let Options { allows_fallback, is_standby } = options;
        let status = cluster.status();
        let relay = Self(Arc::new(Inner {
            name: status.name.clone(),
            allows_fallback,
            is_standby,
            port: cluster.relay_port()?,
            members: Members::default(),
            plan: watch::Sender::new(None),
            links: Mutex::default(),
            cases: Cases::default(),
            inbound: Inbound::new(cores),
            tasks: Group::new(Handle::current()),
        }));
        CURRENT.set(relay.clone()).ok()?;
        relay.0.members.update(&status);
        relay.0.port.set_handler(Arc::new(relay.clone()));
        peer::set_network(Arc::new(relay.clone()));
        relay.0.tasks.spawn(relay.clone().follow_members(cluster.clone()));
        relay.0.tasks.spawn(Self::scan_connections(cluster.clone()));
        Some(relay)
    }

    /// `None` without a cluster.
    pub fn current() -> Option<Self> {
        CURRENT.get().cloned()
    }

    /// Sets the load balancers of the active plan, each with its protocol: `http`, `tcp` or `udp`.
    /// `authenticators` are the servers of its `forwardAuth` middlewares that have an owner.
    /// `serverless` are the HTTP services that respond without a load balancer.
    pub fn set_plan(
        &self,
        services: Vec<(&'static str, Arc<dyn Paths>)>,
        authenticators: Vec<(Arc<str>, Path)>,
        serverless: &[&str],
    ) {
        let plan = Arc::new(Index::new(services, authenticators, serverless));
        self.0.plan.send_replace(Some(plan.clone()));
        self.0.cases.follow(&plan);
    }

    fn plan(&self) -> Arc<Index> {
        self.0.plan.borrow().clone().unwrap_or_default()
    }

    async fn follow_members(self, cluster: Cluster) {
        let mut changes = cluster.status_changes();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            self.0.members.update(&cluster.status());
        }
    }

    async fn scan_connections(cluster: Cluster) {
        let mut scan = Scan::default();
        loop {
            sleep_until(cluster.next_tick(MONITOR_INTERVAL)).await;
            scan.advance();
        }
    }
}

impl Network for Relay {
    fn own_name(&self) -> &str {
        &self.0.name
    }

    fn peer(&self, name: &str) -> Arc<Peer> {
        let mut links = self.0.links.lock();
        links.entry(name.to_owned()).or_insert_with(|| Link::start(self, name)).peer.clone()
    }

    fn connect<'a>(
        &'a self,
        peer: &'a Peer,
        destination: Destination,
    ) -> BoxFuture<'a, io::Result<PeerStream>> {
        let link = self.0.links.lock().get(&**peer.name()).cloned();
        Box::pin(async move {
            let result = link.ok_or(io::ErrorKind::NotConnected)?.connect(destination).await;
            result.map_err(|error| error.into_io(peer.name()))
        })
    }

    fn investigate(&self, path: &Path) -> BoxFuture<'static, ()> {
        self.open_cases(path)
    }
}
