//! The acceptors and connections of one address, and the ways in which they end.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use parking_lot::Mutex;
use pontoon_base::cores::Cores;
use pontoon_base::task::Group;
use tokio::time::Instant;

use crate::bound::Sockets;
use crate::datagrams::Datagrams;
use crate::drops::Drops;
use crate::registry::SocketSet;
use crate::{Bound, Entry, Error, Shared, Slot, accept, quic, udp};

/// How long the acceptors may take to end; they never wait for anything.
const ACCEPTORS_GRACE: Duration = Duration::from_secs(5);

/// The acceptor and connection tasks of one core.
pub(super) type CoreTasks = (Group, Group);

/// An entry point that accepts connections.
pub struct Serving {
    pub(super) slot: Arc<Slot>,
    pub(super) address: SocketAddr,
    /// systemd has opened the socket, whatever the configured address.
    pub(super) is_activated: bool,
    registered: Mutex<Option<Arc<SocketSet>>>,
    /// Over TCP or UDP.
    parts: Vec<CoreTasks>,
    udp: Vec<Weak<udp::Listener>>,
    /// After HTTP/3 was disabled, these stay until their last connection has ended.
    quic: Vec<quic::Listener>,
}

impl Serving {
    pub(super) fn start(
        Bound { entry, port, quic, shared }: Bound,
        cores: &Cores,
    ) -> io::Result<Self> {
        let mut serving = Self {
            slot: Slot::new(entry, port.opened),
            address: port.address,
            is_activated: port.registered.is_activated(),
            registered: Mutex::new(Some(port.registered)),
            parts: Vec::new(),
            udp: Vec::new(),
            quic: Vec::new(),
        };
        let started = serving.accept(port.sockets, &shared, cores);
        let started = started.and_then(|()| serving.add_quic(quic, &shared, cores));
        if started.is_err() {
            serving.all_parts().for_each(|(acceptor, _)| acceptor.tell_to_end());
        }
        started.map(|()| serving)
    }

    fn accept(&mut self, sockets: Sockets, shared: &Shared, cores: &Cores) -> io::Result<()> {
        let cores = shared.limits.iter().zip(cores.handles());
        match sockets {
            Sockets::Tcp(listeners) => {
                let all: Arc<[_]> = cores
                    .map(|(limit, handle)| Arc::new(accept::Core::new(&self.slot, limit, handle)))
                    .collect();
                for (listener, core) in listeners.into_iter().zip(&*all) {
                    self.parts.push(core.serve(listener, &all)?);
                }
            }
            Sockets::Udp(sockets) => {
                for (socket, (limit, handle)) in sockets.into_iter().zip(cores) {
                    let _on_the_core = handle.enter();
                    let (acceptor, sessions) =
                        (Group::new(handle.clone()), Group::new(handle.clone()));
                    let core = udp::Core {
                        slot: self.slot.clone(),
                        drops: Drops::of(&self.slot.load().name),
                        // However many clients there seem to be, connections over TCP must still get a slot.
                        sessions_max: (shared.connections_max / 2).clamp(1, udp::SESSIONS_MAX),
                        limit: limit.free().clone(),
                        sessions: sessions.clone(),
                    };
                    let socket = Datagrams::new(tokio::net::UdpSocket::from_std(socket)?)?;
                    self.udp.push(udp::start(socket, core, acceptor.stop_token()));
                    self.parts.push((acceptor, sessions));
                }
            }
        }
        Ok(())
    }

    pub(super) fn add_quic(
        &mut self,
        all: Vec<quic::Sockets>,
        shared: &Shared,
        cores: &Cores,
    ) -> io::Result<()> {
        for sockets in all {
            self.quic.push(quic::Listener::start(sockets, &self.slot, &shared.limits, cores)?);
        }
        Ok(())
    }

    pub(super) fn has_datagram_sockets(&self) -> bool {
        !self.quic.is_empty() || !self.udp.is_empty()
    }

    fn all_parts(&self) -> impl Iterator<Item = &CoreTasks> {
        self.parts.iter().chain(self.quic.iter().flat_map(quic::Listener::parts))
    }

    pub(super) fn entry(&self) -> Entry {
        Entry::clone(&self.slot.load())
    }

    pub(super) fn update(&self, entry: Entry) {
        let has_http3 = entry.h3.is_some();
        self.slot.replace(entry);
        if !has_http3 {
            self.quic.iter().for_each(quic::Listener::send_goaway);
        }
    }

    /// Keeps its options, and uses the observers and resolvers of `shared` from now on.
    pub fn follow(&self, shared: &Shared) -> Result<(), Error> {
        let old = self.slot.load();
        self.update(Entry::new(&old.name, &old.options, shared)?.bound_to(self.address.port()));
        Ok(())
    }

    /// Closes a TCP port. Its connections end between two requests, with no timeout.
    pub(super) async fn retire(&self) {
        self.quic.iter().for_each(quic::Listener::send_goaway);
        if self.udp.is_empty() {
            self.parts.iter().for_each(|(_, connections)| connections.tell_to_end());
            self.stop_accepting(self.parts.iter()).await;
        }
    }

    pub(super) fn has_disabled_quic(&self) -> bool {
        !self.quic.is_empty() && self.slot.load().h3.is_none()
    }

    /// Closes the sockets of HTTP/3, unless they have connections.
    pub(super) async fn close_idle_quic(&mut self) {
        if self.quic.iter().all(quic::Listener::is_idle) {
            self.close_quic().await;
        }
    }

    pub(super) async fn close_quic(&mut self) {
        join_all(self.quic.drain(..).map(quic::Listener::close)).await;
    }

    /// After [`Self::retire`]: closes the sockets that have no clients, and returns whether nothing is left.
    pub(super) async fn close_idle(&mut self) -> bool {
        self.close_idle_quic().await;
        if self.udp.iter().filter_map(Weak::upgrade).any(|listener| listener.has_sessions()) {
            return false;
        }
        if !std::mem::take(&mut self.udp).is_empty() {
            return self.end(Duration::ZERO, ACCEPTORS_GRACE).await;
        }
        let has_ended = |group: &Group| group.end(ACCEPTORS_GRACE).now_or_never() == Some(true);
        self.quic.is_empty() && self.parts.iter().all(|(_, connections)| has_ended(connections))
    }

    /// `graceTimeOut`
    pub fn grace(&self) -> Duration {
        self.slot.load().options.transport.life_cycle.grace_time_out.into()
    }

    /// `requestAcceptGraceTimeout`
    pub fn accept_grace(&self) -> Duration {
        let timeout = self.slot.load().options.transport.life_cycle.request_accept_grace_timeout;
        timeout.map_or(Duration::ZERO, Into::into)
    }

    /// Tells clients that their connections end, and goes on accepting others for `requestAcceptGraceTimeout` (`ping` must
    /// say that we end before this is called). Then it stops and gives requests in flight `graceTimeOut`. False if some
    /// connections were still open then: they end with their cores.
    ///
    /// Differs: what is open after an entry point's `graceTimeOut` ends together with the process, once all entry points
    /// are through.
    pub async fn drain(&self) -> bool {
        self.end(self.accept_grace(), self.grace()).await
    }

    /// As [`Self::drain`], where another process accepts on the same sockets. It may be dropped and called again.
    pub async fn hand_over(&self, limit: Duration) -> bool {
        self.end(Duration::ZERO, limit).await
    }

    /// Leaves all new connections to another process.
    pub async fn release_listeners(&self) {
        self.stop_accepting(self.parts.iter()).await;
    }

    /// Leaves all datagrams to another process. HTTP/3 requests get `grace`, and UDP sessions still forward replies.
    pub async fn release_datagrams(&self, grace: Duration) {
        join_all(self.quic.iter().map(|listener| listener.release(grace))).await;
        for (listener, (acceptor, _)) in self.udp.iter().zip(&self.parts) {
            if let Some(listener) = listener.upgrade() {
                listener.release();
            }
            acceptor.tell_to_end();
        }
    }

    async fn end(&self, accept_grace: Duration, limit: Duration) -> bool {
        self.slot.closing.set(Instant::now() + accept_grace);
        let parts: Vec<_> = self.all_parts().collect();
        for (_, connections) in &parts {
            connections.tell_to_end();
        }
        tokio::time::sleep(accept_grace).await;
        self.stop_accepting(parts.iter().copied()).await;
        let ends = parts.iter().map(|(_, connections)| connections.end(limit));
        let all_ended = join_all(ends).await.into_iter().all(|ended| ended);
        if !all_ended {
            join_all(self.quic.iter().map(quic::Listener::force_close)).await;
        }
        all_ended
    }

    async fn stop_accepting(&self, parts: impl Iterator<Item = &CoreTasks>) {
        // First, so that the port closes with its acceptors, and queues no client after them.
        *self.registered.lock() = None;
        join_all(parts.map(|(acceptor, _)| acceptor.end(ACCEPTORS_GRACE))).await;
    }
}
