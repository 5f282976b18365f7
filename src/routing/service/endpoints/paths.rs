//! What the relay needs to know about a load balancer, and which endpoints are on this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use pontoon_upstream::peer::Path;

use super::{Latest, Upstream};
use crate::health::Source as _;

/// The servers of a load balancer of any protocol.
pub trait Paths: Send + Sync {
    /// `name@provider`
    fn service(&self) -> Arc<str>;

    fn servers(&self) -> Vec<ServerPath>;

    fn is_probed(&self) -> bool;

    /// An extra health check for each endpoint, or else a connection to each one without a path. Neither affects its state.
    fn probes(&self) -> Vec<BoxFuture<'static, bool>>;

    /// Whether any endpoint that may get requests accepts a connection now. This does not affect its state.
    fn accepts_connection(&self) -> BoxFuture<'static, bool>;

    /// Whether it has servers, and each fails its health check, has lost its owner, or has just failed to connect.
    fn is_down(&self) -> bool;

    /// Forgets the failures of the servers whose path `has_changed`, and probes them soon.
    fn recheck(&self, has_changed: &dyn Fn(&Path) -> bool);
}

/// One configured server.
pub struct ServerPath {
    /// `None` if it is always dialed directly.
    pub path: Option<Path>,
    pub probe_port: Option<u16>,
    /// Its weight and administrative state let it get new sessions.
    pub is_enabled: bool,
    /// Neither checks nor connection attempts have found fault with one of its addresses.
    pub is_working: bool,
}

impl<U: Upstream> Paths for Latest<U> {
    fn service(&self) -> Arc<str> {
        self.snapshot.load().config.service.clone()
    }

    fn servers(&self) -> Vec<ServerPath> {
        let endpoints = self.snapshot.load();
        let servers = endpoints.config.servers.iter().zip(endpoints.by_server());
        let servers = servers.map(|((server, admin), own)| ServerPath {
            path: server.upstream.path().cloned(),
            probe_port: server.probe.as_ref().and_then(|probe| probe.port()),
            is_enabled: admin.accepts_new_sessions()
                && !server.fenced
                && own.iter().any(|it| it.weight > 0),
            is_working: own.iter().any(|it| !it.is_down() && !it.cooldown.has_outage()),
        });
        servers.collect()
    }

    fn is_probed(&self) -> bool {
        self.snapshot.load().policy().schedule.is_some()
    }

    fn probes(&self) -> Vec<BoxFuture<'static, bool>> {
        if let Some(connect) = U::TEST.filter(|_| !Paths::is_probed(self)) {
            let endpoints = self.snapshot.load();
            let direct = endpoints.all().iter().filter(|it| it.upstream.path().is_none());
            let test = |upstream: U| async move { connect(&upstream).await.is_ok() }.boxed();
            return direct.map(|it| test(it.upstream.clone())).collect();
        }
        let endpoints = self.watch().0.into_iter();
        endpoints
            .map(|it| async move { it.probe.check(it.target.as_ref()).await.is_ok() }.boxed())
            .collect()
    }

    fn accepts_connection(&self) -> BoxFuture<'static, bool> {
        let endpoints = self.snapshot.load();
        let usable = endpoints.all().iter().filter(|it| it.accepts_new_sessions());
        let test = |upstream: U| async move {
            let Some(connect) = U::TEST else { return true };
            connect(&upstream).await.is_ok()
        };
        let tests: FuturesUnordered<_> =
            usable.map(|it| test(it.upstream.clone()).boxed()).collect();
        tests.any(std::future::ready).boxed()
    }

    fn is_down(&self) -> bool {
        let endpoints = self.snapshot.load();
        !endpoints.all().is_empty()
            && endpoints.all().iter().all(|it| it.is_down() || it.has_failed_to_connect())
    }

    fn recheck(&self, has_changed: &dyn Fn(&Path) -> bool) {
        let endpoints = self.snapshot.load();
        for endpoint in
            endpoints.all().iter().filter(|it| it.upstream.path().is_some_and(has_changed))
        {
            endpoint.cooldown.end();
            endpoint.health.recheck();
        }
    }
}

/// Whether this peer owns the server, or the server listens on this machine.
pub(super) fn is_local(upstream: &impl Upstream) -> bool {
    if let Some(path) = upstream.path().filter(|path| path.has_owner()) {
        return path.is_local();
    }
    upstream.socket_address().map_or(upstream.name().is_none(), is_own_address)
}

/// The kernel reaches its own addresses from themselves. This sends nothing.
fn is_own_address(address: SocketAddr) -> bool {
    let any: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(address)?;
        socket.local_addr()
    };
    address.ip().is_loopback() || source().is_ok_and(|source| source.ip() == address.ip())
}
