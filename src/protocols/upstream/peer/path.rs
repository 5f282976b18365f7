//! How this peer reaches one server: directly, through the server's owner, or by a detour while the direct path fails.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use std::{fmt, io};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use pontoon_base::cores::is_sweep_due;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep};

use super::locality::{is_host_local, is_local_here, is_local_ip};
use super::sockets::{Remote, Watched};
use super::{Destination, NETWORK, Peer, Placement, Protocol, ServerKey, container_check};
use crate::connector::{Claim, Scheme, Stream, Target, Validity, prepare, within};
use crate::descriptors::{self, Permit};
use crate::own_ports::{self, Reach};
use crate::resolver::{Listing, Name};

/// A direct connection attempt that takes this long makes its path suspect.
const SLOW_CONNECT: Duration = Duration::from_secs(1);
/// So does one that is abandoned after this long, as by a health check with a short timeout.
const ABANDONED_CONNECT: Duration = Duration::from_millis(200);
/// How often a slow attempt looks for a detour.
const DETOUR_POLL: Duration = Duration::from_millis(50);
/// How often a path that keeps failing is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// No container starts this quickly, so after a shorter attempt the address cannot have changed hands.
const REVERIFY_AFTER: Duration = Duration::from_millis(50);
/// How often a slow attempt checks its container. One that has been removed neither accepts nor refuses.
const REVERIFY_INTERVAL: Duration = Duration::from_millis(250);

/// The server, its owners, and whether it may have a detour.
type Identity = (ServerKey, Vec<String>, bool);

static PATHS: LazyLock<Mutex<HashMap<Identity, Weak<Inner>>>> = LazyLock::new(Mutex::default);

/// Equal servers share it, in all services and plans.
#[derive(Clone)]
pub struct Path(Arc<Inner>);

struct Inner {
    server: ServerKey,
    kind: Kind,
    /// The last connection attempt has failed.
    is_failing: AtomicBool,
    /// Whether there are `detours`, so that ordinary requests take no lock.
    has_detour: AtomicBool,
    state: Mutex<State>,
}

enum Kind {
    /// This peer owns it.
    Local,
    /// These peers own it.
    Remote(Box<[Arc<Peer>]>),
    /// Its address means the same on all peers.
    Shared { allows_detour: bool },
}

#[derive(Default)]
struct State {
    detours: Vec<Arc<Peer>>,
    connections: Listing,
    /// When a request or health check has last failed, or taken a detour.
    needed: Option<Instant>,
    report: Option<(Instant, Shared<BoxFuture<'static, ()>>)>,
}

/// Sends the new connections of a path through another peer, until it is dropped.
pub struct Detour {
    path: Path,
    peer: Arc<Peer>,
}

impl Path {
    /// `None` for a server that is always dialed directly, without any check.
    pub fn new(
        protocol: Protocol,
        host: &str,
        port: u16,
        placement: Placement<'_>,
    ) -> Option<Self> {
        let (network, owner) = (NETWORK.get(), placement.owner);
        if owner.is_none() && (network.is_none() || is_host_local(host, &[])) {
            return None;
        }
        let container = owner.map(|owner| owner.container.clone());
        let server = ServerKey { protocol, host: host.to_owned(), port, container };
        let owners = owner.map_or_default(|owner| owner.peers.clone());
        let allows_detour = owner.is_none() && placement.fallback.unwrap_or(true);
        let kind = match network {
            _ if owner.is_none() => Kind::Shared { allows_detour },
            Some(network)
                if !owners.is_empty() && owners.iter().all(|it| it != network.own_name()) =>
            {
                Kind::Remote(owners.iter().map(|name| network.peer(name)).collect())
            }
            Some(_) | None => Kind::Local,
        };
        let (identity, mut paths) = ((server.clone(), owners, allows_detour), PATHS.lock());
        if let Some(known) = paths.get(&identity).and_then(Weak::upgrade) {
            return Some(Self(known));
        }
        if is_sweep_due(paths.len()) {
            paths.retain(|_, path| path.strong_count() > 0);
        }
        let (is_failing, has_detour, state) = Default::default();
        let inner = Arc::new(Inner { server, kind, is_failing, has_detour, state });
        paths.insert(identity, Arc::downgrade(&inner));
        Some(Self(inner))
    }

    /// Distinct among the paths that exist at one time.
    pub fn id(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    pub fn server(&self) -> &ServerKey {
        &self.0.server
    }

    pub fn has_owner(&self) -> bool {
        self.0.server.container.is_some()
    }

    /// Whether this peer owns the server.
    pub fn is_local(&self) -> bool {
        matches!(self.0.kind, Kind::Local)
    }

    /// Empty unless only other peers own the server.
    #[inline]
    pub fn remote_owners(&self) -> &[Arc<Peer>] {
        match &self.0.kind {
            Kind::Remote(owners) => owners,
            Kind::Local | Kind::Shared { .. } => &[],
        }
    }

    pub fn allows_detour(&self) -> bool {
        matches!(self.0.kind, Kind::Shared { allows_detour: true })
    }

    /// Whether its address, or one that its name has here, stands for a different server on another peer.
    pub fn is_host_local(&self) -> bool {
        self.has_local_address(is_local_here)
    }

    /// `is_local` judges the addresses of a name.
    fn has_local_address(&self, is_local: fn(IpAddr) -> bool) -> bool {
        let ServerKey { host, port, .. } = &self.0.server;
        match Name::new(host, *port) {
            Some(name) => name.peek().targets.iter().any(|it| is_local(it.address.ip())),
            None => host.parse().is_ok_and(is_local_here),
        }
    }

    /// Fails if another peer that asks for this server may mean a different one.
    pub async fn verify_unambiguous(&self) -> io::Result<()> {
        if self.has_owner() {
            return Ok(());
        }
        // This waits until the name is resolved.
        self.target(self.0.server.port, None).await?;
        // The name of a container is not ambiguous: a peer that has its own of that name does not ask.
        if self.has_local_address(|ip| is_local_ip(ip, &[])) {
            return Err(io::Error::other(
                "the address stands for a different server on each machine",
            ));
        }
        Ok(())
    }

    /// Whether a request or health check has recently failed on it, or taken its detour.
    pub fn was_needed_within(&self, time: Duration) -> bool {
        self.0.state.lock().needed.is_some_and(|at| at.elapsed() < time)
    }

    /// Keeps its detour, if it has one, from expiring.
    #[inline]
    pub fn renew_detour(&self) {
        if self.0.has_detour.load(Relaxed) {
            self.0.state.lock().needed = Some(Instant::now());
        }
    }

    /// The peer that new connections go through.
    #[inline]
    pub fn via(&self) -> Option<Arc<Peer>> {
        self.with_via(Arc::clone)
    }

    /// As [`Self::via`], without writing to a reference count that the cores share.
    #[inline]
    pub(crate) fn with_via<T>(&self, read: impl FnOnce(&Arc<Peer>) -> T) -> Option<T> {
        if self.0.has_detour.load(Relaxed) {
            return self.0.state.lock().detours.iter().find(|peer| !peer.is_lost()).map(read);
        }
        let owners = self.remote_owners();
        owners.iter().min_by_key(|peer| (peer.is_lost(), peer.is_stopping())).map(read)
    }

    pub fn is_failing(&self) -> bool {
        self.0.is_failing.load(Relaxed)
    }

    pub fn set_failing(&self, is_failing: bool) {
        if self.is_failing() != is_failing {
            self.0.is_failing.store(is_failing, Relaxed);
        }
    }

    /// Reports that the server may be unreachable.
    pub fn suspect(&self) {
        drop(self.report());
    }

    /// Returns the wait for the verdict.
    fn report(&self) -> Option<Shared<BoxFuture<'static, ()>>> {
        let network = NETWORK.get().filter(|_| !self.has_owner())?;
        let was_failing = self.0.is_failing.swap(true, Relaxed);
        let last = self.0.state.lock().report.clone();
        if let Some((_, verdict)) =
            last.filter(|(at, _)| was_failing && at.elapsed() < REPORT_INTERVAL)
        {
            return Some(verdict);
        }
        self.0.state.lock().needed = Some(Instant::now());
        let verdict = network.investigate(self).shared();
        self.0.state.lock().report = Some((Instant::now(), verdict.clone()));
        Some(verdict)
    }

    /// `None` if the server must not have one.
    pub fn detour(&self, peer: &Arc<Peer>) -> Option<Detour> {
        if !self.allows_detour() || self.is_host_local() {
            return None;
        }
        self.change_detours(|detours| detours.push(peer.clone()));
        Some(Detour { path: self.clone(), peer: peer.clone() })
    }

    fn change_detours(&self, change: impl FnOnce(&mut Vec<Arc<Peer>>)) {
        let mut state = self.0.state.lock();
        let before = state.detours.first().map(Arc::as_ptr);
        change(&mut state.detours);
        self.0.has_detour.store(!state.detours.is_empty(), Relaxed);
        if state.detours.first().map(Arc::as_ptr) != before {
            state.connections.renew();
        }
    }

    /// Fails unless this peer may connect to the server itself now.
    pub async fn verify(&self) -> io::Result<()> {
        let refuse = |reason: String| io::Error::new(io::ErrorKind::ConnectionRefused, reason);
        if !self.remote_owners().is_empty() {
            return Err(refuse("the server belongs to another peer".to_owned()));
        }
        let ServerKey { host, container, .. } = &self.0.server;
        let Some(container) = container.as_deref().filter(|it| !it.is_empty()) else {
            return Ok(());
        };
        let check = container_check().boxed().await;
        let check = check.ok_or_else(|| {
            refuse("this peer has no Docker provider to check the container".to_owned())
        })?;
        check.verify(container, host).await.map_err(refuse)
    }

    /// Opens a connection for `target`, which is the server or its health check.
    pub(crate) async fn connect(
        &self,
        target: &Target,
        permit: Permit,
        limit: Option<Duration>,
    ) -> io::Result<Stream> {
        self.renew_detour();
        let mut stream = match self.via() {
            Some(peer) => {
                within(limit, self.relay(peer, target.port, target.address, target.reach)).await
            }
            None if self.has_owner() => within(limit, self.connect_verified(target, &permit)).await,
            None => self.connect_or_detour(target, &permit, limit).await,
        }?;
        stream.hold(permit);
        Ok(stream)
    }

    async fn connect_verified(&self, target: &Target, permit: &Permit) -> io::Result<Stream> {
        self.verify().await?;
        let started = Instant::now();
        let (tcp, claim) = tokio::select! {
            biased;
            opened = target.open(permit) => opened?,
            error = self.until_unverified() => return Err(error),
        };
        if started.elapsed() > REVERIFY_AFTER {
            self.verify().await?;
        }
        Ok(Stream::Plain(Watched::new(tcp, None), claim))
    }

    async fn until_unverified(&self) -> io::Error {
        loop {
            sleep(REVERIFY_INTERVAL).await;
            if let Err(error) = self.verify().await {
                return error;
            }
        }
    }

    async fn connect_or_detour(
        &self,
        target: &Target,
        permit: &Permit,
        limit: Option<Duration>,
    ) -> io::Result<Stream> {
        let mut attempt = Attempt { path: self, started: Some(Instant::now()) };
        let result = tokio::select! {
            biased;
            result = within(limit, target.open(permit)) => result,
            () = self.until_detoured() => Err(io::ErrorKind::TimedOut.into()),
        };
        attempt.started = None;
        let error = match result {
            Ok((tcp, mut claim)) => {
                self.set_failing(false);
                claim.validity.path = Some(self.0.state.lock().connections.clone());
                return Ok(Stream::Plain(
                    Watched::new(tcp, Some(Remote::Server(self.clone()))),
                    claim,
                ));
            }
            Err(error) if descriptors::is_local(&error) || own_ports::is_refusal(&error) => {
                return Err(error);
            }
            Err(error) => error,
        };
        if self.via().is_none()
            && let Some(verdict) = self.report()
        {
            verdict.await;
        }
        let peer = self.via().ok_or(error)?;
        within(limit, self.relay(peer, target.port, target.address, target.reach)).await
    }

    async fn until_detoured(&self) {
        sleep(SLOW_CONNECT).await;
        self.suspect();
        while self.via().is_none() {
            sleep(DETOUR_POLL).await;
        }
    }

    /// Connects through `peer`. For a UDP server, the stream carries [`super::frames`].
    pub fn connect_via(
        &self,
        peer: Arc<Peer>,
        port: u16,
        address: Option<SocketAddr>,
    ) -> BoxFuture<'_, io::Result<Stream>> {
        self.relay(peer, port, address, Reach::Any)
    }

    fn relay(
        &self,
        peer: Arc<Peer>,
        port: u16,
        address: Option<SocketAddr>,
        reach: Reach,
    ) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let network = NETWORK.get().ok_or(io::ErrorKind::NotConnected)?;
            let validity = Validity {
                remote: Some(peer.connections.lock().clone()),
                path: Some(self.0.state.lock().connections.clone()),
                ports: reach.listing(),
            };
            // An idle connection would delay the end of a stopping peer, so this one is used only once.
            if peer.is_stopping() {
                peer.retire_connections();
            }
            // The attempt may be abandoned before it fails.
            self.set_failing(true);
            let destination = Destination {
                server: self.0.server.clone(),
                port,
                address,
                is_limited: reach.is_limited(),
            };
            let stream = network.connect(&peer, destination).await?;
            self.set_failing(false);
            let stream = Box::new(Watched::new(stream, Some(Remote::Peer(peer))));
            Ok(Stream::Relayed(stream, Claim { validity, ..Claim::default() }))
        })
    }

    /// Connects without any relay, for a probe or another peer. `address` counts only if the server's name has it here too.
    pub fn connect_directly(
        &self,
        port: u16,
        address: Option<SocketAddr>,
        is_limited: bool,
    ) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let reach = if is_limited { Reach::LimitedStream } else { Reach::Any };
            let target = Target { reach, ..self.target(port, address).await? };
            let stream = self.connect_verified(&target, &Permit::default()).await?;
            prepare(&stream)?;
            Ok(stream)
        })
    }

    /// As [`Self::connect_directly`], for a UDP server. This fails if there is no route, and sends nothing.
    pub fn udp_socket(&self, address: Option<SocketAddr>) -> BoxFuture<'_, io::Result<UdpSocket>> {
        Box::pin(async move {
            self.verify().await?;
            let target = self.target(self.0.server.port, address).await?;
            let address = match (target.address, &target.name) {
                (None, Some(name)) => name.addresses().await?.first().copied(),
                (address, _) => address,
            };
            let address = address.ok_or(io::ErrorKind::NotFound)?;
            let any: IpAddr = if address.is_ipv4() {
                Ipv4Addr::UNSPECIFIED.into()
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
            socket.connect(address).await?;
            Ok(socket)
        })
    }

    async fn target(&self, port: u16, preferred: Option<SocketAddr>) -> io::Result<Target> {
        let mut target = Target::new(Scheme::Http, &self.0.server.host, port, None);
        if let Some(name) = &target.name {
            let addresses = name.addresses().await?;
            target.address = preferred.filter(|address| addresses.contains(address));
        }
        Ok(target)
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Path").field(&self.0.server).finish()
    }
}

impl Drop for Detour {
    fn drop(&mut self) {
        self.path.change_detours(|detours| {
            if let Some(index) = detours.iter().rposition(|peer| Arc::ptr_eq(peer, &self.peer)) {
                detours.remove(index);
            }
        });
    }
}

/// Reports a direct attempt that is abandoned.
struct Attempt<'a> {
    path: &'a Path,
    /// `None` once it has a result.
    started: Option<Instant>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.started.is_some_and(|started| started.elapsed() >= ABANDONED_CONNECT) {
            self.path.suspect();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detour_lasts_while_any_service_needs_it() {
        let server = ServerKey {
            protocol: Protocol::Tcp,
            host: "192.0.2.1".to_owned(),
            port: 80,
            container: None,
        };
        let (is_failing, has_detour, state) = Default::default();
        let kind = Kind::Shared { allows_detour: true };
        let path = Path(Arc::new(Inner { server, kind, is_failing, has_detour, state }));
        let (peer, connections) =
            (Arc::new(Peer::new("b")), || path.0.state.lock().connections.clone());
        let direct = connections();
        let (first, second) = (path.detour(&peer), path.detour(&peer));
        let relayed = connections();
        drop(first);
        assert!(path.via().is_some() && direct.is_removed() && !relayed.is_removed());
        peer.set_lost(true);
        assert!(path.via().is_none());
        peer.set_lost(false);
        drop(second);
        assert!(path.via().is_none() && relayed.is_removed());
    }
}
