//! Resolves host names in the background, for the whole process.
//!
//! A name is looked up when it is first used, and then whenever its TTL expires, until it has been idle for a while. Lookups
//! run on one thread and do not block it, so an unresponsive name delays no other.

mod cname;
mod config;
mod dns;
mod entry;
mod exchange;
mod records;
mod system;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::BoxFuture;

use self::entry::Entry;
use super::{descriptors, host_and_port};

pub use self::cname::{CnameClient, CnameRecord};
pub use self::config::{all_name_servers, name_servers};
pub use self::entry::{Subscription, stale_names};
pub use self::exchange::{is_conclusive, recursive_query, send};

/// A handle to the addresses of a host name. Creating it causes no lookup.
#[derive(Debug, Clone)]
pub struct Name {
    entry: Arc<Entry>,
    /// 0 takes the ports from the SRV records.
    port: u16,
}

/// What is known about a name at one moment.
#[derive(Debug, Clone)]
pub struct Resolution {
    pub version: u64,
    /// Sorted by priority and address.
    pub targets: Vec<Target>,
    /// The name has never been looked up, or it was idle and `targets` is outdated.
    pub is_pending: bool,
    /// Why the last lookup failed. Any targets are then those of an earlier answer.
    pub error: Option<Error>,
}

/// One of the servers behind a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    pub address: SocketAddr,
    /// The lowest is preferred. 0 without SRV.
    pub priority: u16,
    /// At least 1.
    pub weight: u16,
    /// An address of the other IP family. It is not a target itself, because it usually belongs to the same server.
    pub fallback: Option<SocketAddr>,
    /// The last answer lacks it, but the name rotates, so it keeps its sessions.
    pub is_withdrawn: bool,
}

/// Why a lookup failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("DNS lookup failed: no such host")]
    NotFound,
    #[error("DNS lookup failed: no name server responded")]
    Timeout,
    #[error("DNS lookup failed: the name server responded with `{0}`")]
    Rejected(&'static str),
    #[error("DNS lookup failed: communicating with the name server: {0}")]
    Network(io::ErrorKind),
    /// This machine lacks a resource. Holds the error number.
    #[error("DNS lookup failed: {}", io::Error::from_raw_os_error(*.0))]
    Local(i32),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        let number = error.raw_os_error().filter(|_| descriptors::is_local(&error));
        number.map_or(Self::Network(error.kind()), Self::Local)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        if let Error::Local(number) = error {
            return Self::from_raw_os_error(number);
        }
        Self::other(error)
    }
}

/// Ties a connection to its address, and keeps the name refreshed while the connection is open.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(crate) subscription: Subscription,
    pub(crate) listing: Listing,
}

/// Whether a name still has one of its addresses, or a path to a server is still in use.
#[derive(Debug, Clone, Default)]
pub(crate) struct Listing(Arc<AtomicBool>);

impl Listing {
    pub(crate) fn is_removed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Marks its clones as removed, and starts again.
    pub(crate) fn renew(&mut self) {
        std::mem::take(self).set_removed(true);
    }

    fn set_removed(&self, is_removed: bool) {
        self.0.store(is_removed, Ordering::Relaxed);
    }
}

impl Name {
    /// `None` if `host` is an IP address. Port 0 takes the ports from the SRV records.
    pub fn new(host: &str, port: u16) -> Option<Self> {
        host.parse::<IpAddr>().is_err().then(|| Self { entry: Entry::of(host), port })
    }

    /// A number that changes with the resolution, and is never 0. Marks the name as in use.
    #[inline]
    pub fn version(&self) -> u64 {
        self.entry.mark_used();
        self.entry.version()
    }

    /// The resolution, without waiting for one. Marks the name as in use.
    pub fn current(&self) -> Resolution {
        self.entry.mark_used();
        self.peek()
    }

    /// The resolution, without causing a lookup.
    pub fn peek(&self) -> Resolution {
        let state = self.entry.state();
        Resolution {
            version: self.entry.version(),
            targets: state.records.targets(self.port),
            is_pending: state.is_pending,
            error: state.error.clone(),
        }
    }

    /// The resolution, once it is not pending. A name without addresses is looked up again, within a rate limit.
    pub fn resolve(&self) -> BoxFuture<'_, Resolution> {
        Box::pin(async move {
            self.entry.resolved().await;
            self.peek()
        })
    }

    /// Waits for another version, and keeps the name refreshed meanwhile.
    pub fn changed(&self, version: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _subscription = self.subscribe();
            self.changed_passively(version).await;
        })
    }

    /// Waits for another version, without causing lookups.
    pub fn changed_passively(&self, version: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.entry.wait_until(move |_| self.entry.version() != version))
    }

    /// Keeps the name refreshed until the result is dropped.
    pub fn subscribe(&self) -> Subscription {
        Subscription::new(&self.entry)
    }

    /// Starts a lookup before the TTL has expired, within a rate limit.
    pub fn refresh(&self) {
        self.entry.refresh();
    }

    /// As [`Self::refresh`], and waits briefly for the result.
    pub(crate) async fn refreshed(&self) {
        self.entry.refreshed().await;
    }

    /// The addresses of both families, in the order in which to try them. Never empty.
    pub(crate) async fn addresses(&self) -> Result<Vec<SocketAddr>, Error> {
        self.entry.resolved().await;
        let state = self.entry.state();
        if state.records.is_empty() {
            return Err(state.error.clone().unwrap_or(Error::NotFound));
        }
        Ok(state.records.dial_order(self.port))
    }

    /// `None` unless the name has or recently had this address.
    pub(crate) fn listing(&self, address: SocketAddr) -> Option<Listing> {
        self.entry.state().records.listing(address, self.port)
    }

    /// The address of the other IP family to try if `address` fails.
    pub(crate) fn fallback(&self, address: SocketAddr) -> Option<SocketAddr> {
        self.entry.state().records.fallback(address)
    }

    /// Makes `address` the first that is tried.
    pub(crate) fn prefer(&self, address: SocketAddr) {
        self.entry.state().records.prefer(address);
    }

    pub(crate) fn register(&self, address: SocketAddr) -> Registration {
        let listing = self.listing(address).unwrap_or_default();
        Registration { subscription: self.subscribe(), listing }
    }
}

/// The addresses of a name or IP address, in the order in which to try them.
pub fn lookup(host: &str, port: u16) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
    let literal = host.parse().ok().map(|ip| SocketAddr::new(ip, port));
    let name = Name::new(host, port);
    Box::pin(async move {
        match name {
            Some(name) => name.addresses().await.map_err(io::Error::from),
            None => Ok(literal.into_iter().collect()),
        }
    })
}

/// As [`lookup`], for `host:port`.
pub async fn lookup_address(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = host_and_port(address).ok_or(io::ErrorKind::InvalidInput)?;
    lookup(host, port).await
}

/// The host and port of a TCP or UDP server. An SRV name needs no port, and then has port 0.
pub fn server_address(address: &str) -> Option<(&str, u16)> {
    let is_srv = !address.contains(':') && srv_domain(address).is_some();
    if is_srv { Some((address, 0)) } else { host_and_port(address) }
}

/// The domain of `_service._tcp.domain` or `_service._udp.domain` (RFC 2782). Certificates are checked against it, and not
/// against the records' targets, which whoever forges a response could choose.
pub(crate) fn srv_domain(host: &str) -> Option<&str> {
    let (_service, rest) = host.strip_prefix('_')?.split_once('.')?;
    let (protocol, domain) = rest.split_once('.')?;
    let is_known = ["_tcp", "_udp"].iter().any(|known| protocol.eq_ignore_ascii_case(known));
    (is_known && !domain.is_empty()).then_some(domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_srv_names_need_no_port() {
        for (address, expected) in [
            ("_pg._tcp.db.test", Some(("_pg._tcp.db.test", 0))),
            ("_log._UDP.db.test:514", Some(("_log._UDP.db.test", 514))),
            ("_pg._tcp.db.test:x", None),
            ("_pg._tcp.", None),
            ("_pg.db.test", None),
            ("db.test", None),
        ] {
            assert_eq!(server_address(address), expected, "{address}");
        }
    }

    #[test]
    fn a_lookup_without_descriptors_is_a_local_error() {
        let error = Error::from(io::Error::from_raw_os_error(libc::EMFILE));
        assert!(descriptors::is_local(&error.into()));
        assert!(!descriptors::is_local(&Error::Timeout.into()));
    }

    #[tokio::test]
    async fn the_hosts_file_and_numeric_forms_resolve() {
        for host in ["localhost", "LocalHost", "127.1", "127.0.0.1"] {
            let addresses = lookup(host, 80).await.unwrap();
            assert!(addresses.contains(&([127, 0, 0, 1], 80).into()), "{host}");
        }
    }
}
