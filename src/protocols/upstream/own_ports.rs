//! The ports of this peer and the others, which limited tokens' sets must not use as servers.
//!
//! Every TCP connection is checked by its resolved address, so no name or spelling avoids the check.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::resolver::Listing;

/// Short, because a floating address can move to this machine.
const LOCALITY_TTL: Duration = Duration::from_secs(1);

static TABLE: LazyLock<ArcSwap<Table>> = LazyLock::new(ArcSwap::default);

#[derive(Default)]
struct Table {
    ports: Vec<Port>,
    /// Of the limited connections that this table has admitted.
    connections: Listing,
}

/// A listening TCP socket of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    /// An unspecified IP address stands for all those of this machine.
    pub address: SocketAddr,
    pub role: Role,
}

/// What a port serves, from the least to the most restricted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    Sites,
    /// An entry point on which a router leads to the API.
    SitesAndApi,
    /// The entry point `traefik`, or the peer port.
    Management,
}

/// Which ports a connection may lead to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    Any,
    /// A limited set's, whose requests say so, and are then rejected by the API.
    LimitedHttp,
    /// A limited set's that cannot say so.
    LimitedStream,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "this is the proxy's own API or peer port, which limited tokens cannot use: name the server's real address"
)]
struct Reserved;

/// Replaces the known ports. If they have changed, limited sets stop reusing their connections.
pub fn set(ports: Vec<Port>) {
    if TABLE.load().ports != ports {
        let previous = TABLE.swap(Arc::new(Table { ports, connections: Listing::default() }));
        previous.connections.clone().renew();
    }
}

impl Reach {
    /// Also returns whether the connection leads back to a peer.
    pub(crate) async fn connect(self, address: SocketAddr) -> io::Result<(TcpStream, bool)> {
        let role = role_of(address)?;
        if role.is_some_and(|role| !self.includes(role)) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, Reserved));
        }
        Ok((TcpStream::connect(address).await?, role.is_some()))
    }

    fn includes(self, role: Role) -> bool {
        match self {
            Self::Any => true,
            Self::LimitedHttp => role != Role::Management,
            Self::LimitedStream => role == Role::Sites,
        }
    }

    pub(crate) fn is_limited(self) -> bool {
        self != Self::Any
    }

    /// Ends when a connection that is made after this call has to be checked again.
    pub(crate) fn listing(self) -> Option<Listing> {
        self.is_limited().then(|| TABLE.load().connections.clone())
    }
}

pub(crate) fn is_refusal(error: &io::Error) -> bool {
    matches!(error.get_ref(), Some(source) if source.is::<Reserved>())
}

/// `None` unless a peer listens at `address`.
fn role_of(address: SocketAddr) -> io::Result<Option<Role>> {
    // The kernel connects to loopback in place of an unspecified address.
    let ip: IpAddr = match address.ip().to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    let mut found = None;
    for port in TABLE.load().ports.iter().filter(|port| port.address.port() == address.port()) {
        let bound = port.address.ip().to_canonical();
        let is_wildcard = bound.is_unspecified() && (bound.is_ipv6() || ip.is_ipv4());
        if bound == ip || (is_wildcard && is_local(address)?) {
            found = found.max(Some(port.role));
        }
    }
    Ok(found)
}

/// Whether this machine has the IP address.
pub fn is_local(address: SocketAddr) -> io::Result<bool> {
    thread_local! {
        static RECENT: RefCell<(Instant, BTreeMap<SocketAddr, bool>)> = RefCell::new((Instant::now(), BTreeMap::new()));
    }
    RECENT.with_borrow_mut(|(since, known)| {
        if since.elapsed() > LOCALITY_TTL {
            *since = Instant::now();
            known.clear();
        }
        if let Some(is_local) = known.get(&address) {
            return Ok(*is_local);
        }
        let is_local = has_local_route(address)?;
        known.insert(address, is_local);
        Ok(is_local)
    })
}

/// Sends nothing. Binding alone proves nothing, because `ip_nonlocal_bind` allows any address.
fn has_local_route(mut address: SocketAddr) -> io::Result<bool> {
    let ip = address.ip().to_canonical();
    if ip.is_loopback() || ip.is_unspecified() {
        return Ok(true);
    }
    address.set_ip(ip);
    // IPv4 has no route from a foreign source. IPv6 chooses a local destination as its own source.
    let source = if ip.is_ipv4() { ip } else { Ipv6Addr::UNSPECIFIED.into() };
    match UdpSocket::bind((source, 0)) {
        Ok(socket) => Ok(socket.connect(address).is_ok() && socket.local_addr()?.ip() == ip),
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(false),
        Err(error) => Err(error),
    }
}
