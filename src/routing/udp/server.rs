//! One endpoint of a UDP service, as a session uses it and reports on it.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::cores::is_sweep_due;
use pontoon_http::outcomes::Subject;
use pontoon_http::{Failure, FailureKind};
use pontoon_service::endpoints::{Endpoint, EndpointSet, Upstream};
use pontoon_upstream::descriptors::{Account, Permit};
use pontoon_upstream::gauge::Gauge;
use pontoon_upstream::peer::{Path, Placement, Protocol};
use pontoon_upstream::resolver::{Name, Subscription, Target, server_address};
use tokio::time::Instant;

use crate::Tunnel;
use crate::activity::{Activity, SILENT_SESSIONS_MIN};

/// A service whose servers have not replied for this long counts as one-way.
const ONE_WAY_AFTER: Duration = Duration::from_mins(1);

/// Identifies an endpoint: equal addresses with different owners are different servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ServerId {
    address: SocketAddr,
    owned_path: Option<usize>,
}

impl ServerId {
    pub(crate) fn new(address: SocketAddr, path: Option<&Path>) -> Self {
        Self { address, owned_path: path.filter(|path| path.has_owner()).map(Path::id) }
    }
}

/// What a service keeps across changes of its configuration and its addresses.
pub(crate) struct ServiceState {
    account: Account,
    activities: Mutex<HashMap<ServerId, Weak<Activity>>>,
}

impl ServiceState {
    pub(crate) fn new(service: &str) -> Arc<Self> {
        let account = Account::of_service(&format!("udp/{service}"));
        Arc::new(Self { account, activities: Mutex::default() })
    }

    fn activity(&self, server: ServerId) -> Arc<Activity> {
        let mut all = self.activities.lock();
        if let Some(known) = all.get(&server).and_then(Weak::upgrade) {
            return known;
        }
        if is_sweep_due(all.len()) {
            all.retain(|_, activity| activity.strong_count() > 0);
        }
        let activity = Arc::default();
        all.insert(server, Arc::downgrade(&activity));
        activity
    }
}

/// Where datagrams go.
#[derive(Clone)]
pub(crate) struct Destination {
    name: Option<Name>,
    /// `None` for a name without addresses.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) activity: Arc<Activity>,
    path: Option<Path>,
    /// One for each session.
    sockets: Account,
    service: Arc<ServiceState>,
}

impl Destination {
    pub(crate) fn parse(
        address: &str,
        placement: Placement<'_>,
        service: &Arc<ServiceState>,
    ) -> Option<Self> {
        let (host, port) = server_address(address)?;
        let literal = host.parse().map(|ip| SocketAddr::new(ip, port));
        let address = literal.or_else(|_| address.parse()).ok();
        let path = Path::new(Protocol::Udp, host, port, placement);
        Some(Self {
            name: if address.is_none() { Name::new(host, port) } else { None },
            address,
            activity: address
                .map_or_default(|address| service.activity(ServerId::new(address, path.as_ref()))),
            path,
            sockets: Account::default(),
            service: service.clone(),
        })
    }

    pub(crate) fn id(&self) -> Option<ServerId> {
        Some(ServerId::new(self.address?, self.path.as_ref()))
    }
}

impl Upstream for Destination {
    fn name(&self) -> Option<&Name> {
        self.name.as_ref()
    }

    fn bind(&self, target: &Target) -> Self {
        let activity = self.service.activity(ServerId::new(target.address, self.path.as_ref()));
        Self { address: Some(target.address), activity, ..self.clone() }
    }

    fn path(&self) -> Option<&Path> {
        self.path.as_ref()
    }

    fn socket_address(&self) -> Option<SocketAddr> {
        self.address
    }

    fn gauge(&self) -> Option<Gauge> {
        Some(Gauge::of_sockets(&self.sockets))
    }

    fn subject(service: Arc<str>, address: Arc<str>) -> Subject {
        Subject::UdpServer { service, address }
    }
}

/// Held for as long as a socket to a server.
pub struct Lease {
    _descriptor: Permit,
    _name: Option<Subscription>,
}

/// An endpoint with an address. It stays usable after it has left its service.
#[derive(Clone)]
pub struct Server {
    set: Arc<EndpointSet<Destination>>,
    endpoint: Endpoint<Destination>,
    address: SocketAddr,
}

impl Server {
    pub(crate) fn new(
        set: &Arc<EndpointSet<Destination>>,
        endpoint: &Endpoint<Destination>,
    ) -> Option<Self> {
        let address = endpoint.upstream.address?;
        Some(Self { set: set.clone(), endpoint: endpoint.clone(), address })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn id(&self) -> ServerId {
        ServerId::new(self.address, self.endpoint.upstream.path())
    }

    /// The tunnel to `address`, or `None` if this peer may send there directly.
    pub async fn open_tunnel(&self, address: SocketAddr) -> io::Result<Option<Box<Tunnel>>> {
        let Some(path) = self.endpoint.upstream.path() else { return Ok(None) };
        let Some(peer) = path.via() else { return path.verify().await.map(|()| None) };
        path.renew_detour();
        Ok(Some(Box::new(Box::pin(Tunnel::open(path, peer, address)).await?)))
    }

    /// Fails if it is a container of this peer that no longer has its address.
    pub async fn verify(&self) -> io::Result<()> {
        match self.endpoint.upstream.path() {
            Some(path) if path.is_local() => path.verify().await,
            Some(_) | None => Ok(()),
        }
    }

    /// The address of the other IP version, if its name has both.
    pub fn fallback(&self) -> Option<SocketAddr> {
        self.endpoint.target()?.fallback
    }

    /// Charges a socket to the service's share of the open files, and keeps the server's name up to date meanwhile.
    pub fn lease(&self) -> io::Result<Lease> {
        let Destination { name, service, sockets, .. } = &self.endpoint.upstream;
        Ok(Lease {
            _descriptor: sockets.try_acquire_for(Some(&service.account))?,
            _name: name.as_ref().map(Name::subscribe),
        })
    }

    /// When it last replied to any session.
    pub fn last_reply(&self) -> Option<Instant> {
        self.endpoint.upstream.activity.last_reply()
    }

    pub fn record_reply(&self, now: Instant) {
        self.endpoint.upstream.activity.record_reply(now);
    }

    /// A new session works.
    pub fn record_success(&self) {
        self.endpoint.upstream.activity.record_success();
        self.set.current().record_success(self.endpoint.standalone_attempt());
    }

    pub fn record_refusal(&self, error: &io::Error) {
        let kind = match error.kind() {
            io::ErrorKind::ConnectionRefused => FailureKind::ConnectionRefused,
            _ => FailureKind::ConnectFailed,
        };
        if let Some(path) =
            self.endpoint.upstream.path().filter(|_| kind == FailureKind::ConnectFailed)
        {
            path.suspect();
        }
        self.endpoint.upstream.activity.record_refusal(Instant::now());
        self.record_failure(&Failure::new(kind, format!("sending to {}: {error}", self.address)));
    }

    /// It has left a session unanswered, while another server replies.
    pub fn record_silence(&self) {
        // Servers ignore invalid datagrams, so a few unanswered sessions are reported only once they are evidence.
        let unreported = match self.endpoint.upstream.activity.record_silence(Instant::now()) {
            SILENT_SESSIONS_MIN => SILENT_SESSIONS_MIN,
            sessions => u32::from(sessions > SILENT_SESSIONS_MIN),
        };
        for _ in 0..unreported {
            let message = format!("{} does not reply, while other servers do", self.address);
            self.record_failure(&Failure::new(FailureKind::ConnectTimeout, message));
        }
    }

    /// A session that began at `since` has had no reply and no refusal. `latest` is the last reply of any server of the route.
    pub fn record_no_reply(&self, since: Instant, latest: Option<Instant>) {
        if self.endpoint.upstream.activity.has_refused_recently(Instant::now()) {
            return;
        }
        let own = self.last_reply();
        if latest.is_none_or(|latest| latest + ONE_WAY_AFTER < since) || own >= Some(since) {
            self.record_success();
        } else if own < latest {
            self.record_silence();
        }
    }

    fn record_failure(&self, failure: &Failure) {
        if let Some(name) = &self.endpoint.upstream.name {
            name.refresh();
        }
        self.set.current().record_failure(self.endpoint.standalone_attempt(), failure);
    }
}
