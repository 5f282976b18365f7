//! Keeps clients away from a peer that has not received its cluster's configuration yet, so that they try the next
//! address.
//!
//! The *plan* is a peer's compiled routing configuration. Until the peer has joined its cluster, its plan is *partial*:
//! sites may be missing. A client that gets an HTTP error gives up, but a client that cannot connect tries the site's
//! next DNS address. So the entry points stay *closed*: their ports are bound, but do not listen.
//!
//! The gate goes through these steps:
//!
//! 1. After [`Gate::close_and_drop_syns`], closed entry points silently drop SYNs. A peer usually joins within a
//!    second, and the client's retransmitted SYN then succeeds.
//! 2. After [`Gate::refuse_connections`], for a join that takes longer, the kernel refuses connections, so clients move
//!    on at once.
//! 3. [`Gate::open_all`] makes all entry points listen. [`Gate::open`] can open some of them earlier.
//!
//! An entry point with HTTP/3 treats the first packet of a QUIC connection like a SYN.
//!
//! An entry point that has opened stays open, and so does a socket that already listens, such as one from systemd.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use socket2::{SockRef, Socket};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::listen;
use crate::registry::SocketSet;

/// Decides which entry points accept connections. It is open by default, and clones share it.
#[derive(Clone, Default)]
pub struct Gate {
    /// Whether the plan may still lack sites.
    is_plan_partial: Arc<AtomicBool>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The names of the entry points that accept connections although the plan is partial.
    open_names: BTreeSet<String>,
    /// Whether closed entry points drop SYNs, instead of refusing connections.
    drops_syns: bool,
    closed: Vec<ClosedPort>,
}

/// The sockets of an entry point that are bound, but do not listen yet.
struct ClosedPort {
    name: String,
    /// The reference is weak, so that removing the entry point frees its port.
    sockets: Weak<SocketSet>,
    /// A second socket on the port, which drops the SYNs that the kernel would otherwise refuse. It is `None` if
    /// connections are refused, either on purpose or because this socket could not be bound.
    syn_sink: Option<Socket>,
    /// This token is canceled once the sockets listen. The tasks that accept connections wait for that.
    opened: CancellationToken,
}

impl Gate {
    /// Marks the plan as partial. Entry points that are bound from now on start closed.
    pub fn close_and_drop_syns(&self) {
        self.state.lock().drops_syns = true;
        self.is_plan_partial.store(true, Ordering::Release);
    }

    /// Makes closed entry points refuse connections, instead of dropping their SYNs.
    pub fn refuse_connections(&self) {
        let mut state = self.state.lock();
        state.drops_syns = false;
        for port in &mut state.closed {
            drop(port.syn_sink.take());
        }
    }

    /// Opens the named entry points. They listen when this returns.
    pub fn open(&self, names: BTreeSet<String>) {
        let State { open_names, closed, .. } = &mut *self.state.lock();
        open_names.extend(names);
        closed.retain(|port| {
            let has_opened = open_names.contains(&port.name) && port.try_listen();
            !has_opened
        });
    }

    /// Marks the plan as complete, and opens all entry points. They listen when this returns.
    pub fn open_all(&self) {
        let mut state = self.state.lock();
        if self.is_plan_partial() {
            self.is_plan_partial.store(false, Ordering::Release);
        }
        // Only the ports that fail to listen stay in the list.
        state.closed.retain(|port| !port.try_listen());
    }

    #[inline]
    pub(super) fn is_plan_partial(&self) -> bool {
        self.is_plan_partial.load(Ordering::Acquire)
    }

    /// Whether closed entry points leave attempts to connect without a reply, instead of refusing them.
    pub(super) fn drops_syns(&self) -> bool {
        self.state.lock().drops_syns
    }

    /// Makes the sockets of the entry point `name` listen, and returns `None`, if the gate allows it. Otherwise the
    /// entry point starts closed, and this returns a token that is canceled once its sockets listen.
    pub(super) fn listen_or_defer(
        &self,
        name: &str,
        sockets: &Arc<SocketSet>,
    ) -> io::Result<Option<CancellationToken>> {
        let mut state = self.state.lock();
        // A socket that was inherited, such as one from systemd, may already listen.
        if sockets.duplicate::<Socket>()?.is_listener()? {
            return Ok(None);
        }
        if !self.is_plan_partial() || state.open_names.contains(name) {
            return start_listening(sockets).map(|()| None);
        }

        let mut syn_sink = None;
        if state.drops_syns {
            match listen::sink(sockets.local_addr()?) {
                Ok(sink) => syn_sink = Some(sink),
                Err(error) => warn!(
                    %error,
                    entry_point = name,
                    "cannot delay clients: they are refused until this peer has joined its cluster"
                ),
            }
        }
        let opened = CancellationToken::new();
        // Forget the entry points that have been removed while they were closed.
        state.closed.retain(|port| port.sockets.strong_count() > 0);
        state.closed.push(ClosedPort {
            name: name.to_owned(),
            sockets: Arc::downgrade(sockets),
            syn_sink,
            opened: opened.clone(),
        });
        Ok(Some(opened))
    }
}

impl ClosedPort {
    /// Starts listening. Returns false if that has failed, and has to be tried again. Returns true if the sockets
    /// listen, or if they no longer exist.
    fn try_listen(&self) -> bool {
        let Some(sockets) = self.sockets.upgrade() else { return true };
        if let Err(error) = start_listening(&sockets) {
            error!(%error, entry_point = self.name, "cannot listen: free the port, and restart this peer");
            return false;
        }
        self.opened.cancel();
        true
    }
}

fn start_listening(sockets: &SocketSet) -> io::Result<()> {
    sockets.descriptors.iter().try_for_each(|socket| listen::start(&SockRef::from(socket)))
}
