//! All listening sockets of this process, so that an upgrade can pass them to the next one.
//!
//! A socket comes from the previous process, from systemd ([`inherited`]), or is bound here. Both processes share a socket that
//! is passed on, with its queue, so no connection is refused in between.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use socket2::{SockRef, Type};

use crate::probe::Acceptors;
use crate::{inherited, listen};

static OPEN: Mutex<Vec<Weak<SocketSet>>> = Mutex::new(Vec::new());
/// From the previous process, until they are requested.
static UNCLAIMED: Mutex<Vec<SocketSet>> = Mutex::new(Vec::new());
/// Those of systemd, which a reload may need again, and those of servers other than entry points.
static RETAINED: Mutex<Vec<Arc<SocketSet>>> = Mutex::new(Vec::new());

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Kind {
    Stream,
    Datagram,
    /// A locked file that belongs to a port. Processes that share its descriptor share the lock.
    Lock,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    /// The entry point.
    pub(crate) owner: &'a str,
    /// As configured.
    pub(crate) address: &'a str,
    pub(crate) kind: Kind,
    /// A socket that systemd has passed under the owner's name replaces the address.
    pub(crate) may_be_activated: bool,
}

/// Identifies a [`SocketSet`] to the next process. Later releases read it, so fields are only added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Label {
    owner: String,
    address: String,
    kind: Kind,
    is_activated: bool,
}

impl From<Request<'_>> for Label {
    fn from(Request { owner, address, kind, .. }: Request<'_>) -> Self {
        Self { owner: owner.to_owned(), address: address.to_owned(), kind, is_activated: false }
    }
}

impl Label {
    /// A fixed address may go to an entry point of another name.
    fn satisfies(&self, request: Request<'_>) -> bool {
        if self.kind != request.kind {
            return false;
        }
        let is_owner = self.owner == request.owner;
        if self.is_activated {
            return is_owner && request.may_be_activated;
        }
        let is_ephemeral = self.address.split('/').next().is_some_and(|it| it.ends_with(":0"));
        self.address == request.address && (is_owner || !is_ephemeral)
    }
}

/// The sockets of one address. The port stays open while this lives.
#[derive(Debug)]
pub struct SocketSet {
    pub label: Label,
    pub descriptors: Vec<OwnedFd>,
}

impl SocketSet {
    /// Duplicates the sockets. Cores may share a listener, but a client's datagrams must all reach the same core.
    pub(crate) fn for_cores<T: From<OwnedFd>>(&self, cores: usize) -> io::Result<Vec<T>> {
        let count = match self.label.kind {
            Kind::Stream => cores,
            Kind::Datagram | Kind::Lock => cores.min(self.descriptors.len()),
        };
        let descriptors = self.descriptors.iter().cycle().take(count.max(1));
        descriptors.map(|descriptor| descriptor.try_clone().map(T::from)).collect()
    }

    /// Duplicates the first descriptor.
    pub(crate) fn duplicate<T: From<OwnedFd>>(&self) -> io::Result<T> {
        self.descriptors.first().ok_or(io::ErrorKind::AddrNotAvailable)?.try_clone().map(T::from)
    }

    /// Whether systemd has opened it, and keeps it open.
    pub(crate) fn is_activated(&self) -> bool {
        self.label.is_activated
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        let first = self.descriptors.first().ok_or(io::ErrorKind::AddrNotAvailable)?;
        let address = SockRef::from(first).local_addr()?;
        address.as_socket().ok_or_else(|| io::ErrorKind::AddrNotAvailable.into())
    }
}

/// Returns the socket of systemd, else those of the previous process, else those that `bind` opens.
pub(crate) fn open<T: Into<OwnedFd>>(
    request: Request<'_>,
    bind: impl FnOnce() -> io::Result<Vec<T>>,
) -> io::Result<Arc<SocketSet>> {
    if let Some(set) = activated(request)? {
        return Ok(set);
    }
    let claimed = claim(&mut UNCLAIMED.lock(), request);
    let descriptors = match claimed {
        Some(set) => set.descriptors,
        None => bind()?.into_iter().map(Into::into).collect(),
    };
    Ok(register(SocketSet { label: request.into(), descriptors }))
}

/// Keeps sockets registered until [`release_retained`].
pub(crate) fn retain(sets: impl IntoIterator<Item = Arc<SocketSet>>) {
    RETAINED.lock().extend(sets);
}

/// Lets the retained sockets close with their last user.
pub fn release_retained() {
    RETAINED.lock().clear();
}

/// The sockets that are open now.
pub fn all() -> Vec<Arc<SocketSet>> {
    OPEN.lock().iter().filter_map(Weak::upgrade).collect()
}

/// The name of the entry point at each TCP address, including those that do not accept yet.
pub fn tcp_entry_points() -> BTreeMap<SocketAddr, Arc<str>> {
    let sets = all().into_iter().filter(|set| set.label.kind == Kind::Stream);
    let bound = sets.filter_map(|set| Some((set.local_addr().ok()?, Arc::from(&*set.label.owner))));
    let mut found: BTreeMap<_, _> = bound.collect();
    // A reload may have given a socket to another entry point.
    found.extend(Acceptors::current().listeners);
    found
}

/// Offers sockets of the previous process to whoever opens their address.
pub fn adopt(mut set: SocketSet) {
    // The kernel would give clients to a socket that no core reads.
    set.descriptors.truncate(pontoon_base::cores::count());
    if set.is_activated() {
        retain([register(set)]);
    } else {
        UNCLAIMED.lock().push(set);
    }
}

/// Whether the previous process has passed sockets for this entry point that are not in use yet.
pub(crate) fn is_unclaimed(owner: &str) -> bool {
    UNCLAIMED.lock().iter().any(|set| set.label.owner == owner)
}

/// Closes the sockets of the previous process that this configuration does not use.
pub fn close_unclaimed() {
    UNCLAIMED.lock().clear();
}

fn claim(unclaimed: &mut Vec<SocketSet>, request: Request<'_>) -> Option<SocketSet> {
    let matching = unclaimed.iter().enumerate().filter(|(_, set)| set.label.satisfies(request));
    let (index, _) = matching.min_by_key(|(_, set)| set.label.owner != request.owner)?;
    Some(unclaimed.remove(index))
}

fn register(set: SocketSet) -> Arc<SocketSet> {
    let set = Arc::new(set);
    let mut open = OPEN.lock();
    open.retain(|known| known.strong_count() > 0);
    open.push(Arc::downgrade(&set));
    set
}

fn activated(request: Request<'_>) -> io::Result<Option<Arc<SocketSet>>> {
    let kind = match request.kind {
        Kind::Stream if request.may_be_activated => Type::STREAM,
        Kind::Datagram if request.may_be_activated => Type::DGRAM,
        Kind::Stream | Kind::Datagram | Kind::Lock => return Ok(None),
    };
    let is_requested = |set: &&Arc<SocketSet>| set.is_activated() && set.label.satisfies(request);
    if let Some(set) = RETAINED.lock().iter().find(is_requested) {
        return Ok(Some(set.clone()));
    }
    let Some(socket) = inherited::take(request.owner, kind)? else { return Ok(None) };
    if kind == Type::STREAM {
        listen::configure(&socket)?;
    }
    let label = Label { is_activated: true, ..request.into() };
    let set = register(SocketSet { label, descriptors: vec![socket.into()] });
    retain([set.clone()]);
    Ok(Some(set))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(owner: &str, address: &str) -> Label {
        let (owner, address) = (owner.to_owned(), address.to_owned());
        Label { owner, address, kind: Kind::Stream, is_activated: false }
    }

    fn request<'a>(owner: &'a str, address: &'a str) -> Request<'a> {
        Request { owner, address, kind: Kind::Stream, may_be_activated: true }
    }

    #[test]
    fn a_fixed_address_is_matched_under_any_name_and_port_0_by_name() {
        let fixed = label("web", ":80");
        assert!(fixed.satisfies(request("http", ":80")));
        assert!(!fixed.satisfies(request("web", ":81")));
        assert!(!fixed.satisfies(Request { kind: Kind::Datagram, ..request("web", ":80") }));
        for address in [":0", "127.0.0.1:0/tcp"] {
            assert!(label("web", address).satisfies(request("web", address)));
            assert!(!label("web", address).satisfies(request("other", address)));
        }
    }

    #[test]
    fn an_activated_socket_is_matched_by_name() {
        let activated = Label { is_activated: true, ..label("web", ":80") };
        assert!(activated.satisfies(request("web", ":81")));
        assert!(!activated.satisfies(request("http", ":80")));
        assert!(!activated.satisfies(Request { may_be_activated: false, ..request("web", ":80") }));
    }

    #[test]
    fn entry_points_that_share_a_port_claim_their_own_sockets_once() {
        let set = |owner| SocketSet { label: label(owner, ":80"), descriptors: Vec::new() };
        let mut unclaimed = vec![set("one"), set("two")];
        assert_eq!(claim(&mut unclaimed, request("two", ":80")).unwrap().label.owner, "two");
        assert_eq!(claim(&mut unclaimed, request("one", ":80")).unwrap().label.owner, "one");
        assert!(claim(&mut unclaimed, request("one", ":80")).is_none());
    }
}
