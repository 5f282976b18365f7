//! One client's session. It stays with its server until that is gone, refuses, or is silent while another one replies.
//!
//! Silence alone proves nothing, because many protocols are one-way, some after a handshake. So a trial sends the copy of one
//! datagram to another server, and the session moves only if that one replies first.
//!
//! Differs: in Traefik, a session never changes its server.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use pontoon_udp::{Candidates, Route, Server, ServerId, is_local_error};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};

use super::link::Link;
use super::queue::{Datagram, Queue};
use super::{Listener, RECEIVE_BATCH, silence};
use crate::datagrams::Client;
use crate::drops::Reason;

/// Datagrams that are sent before other tasks run. A session must outpace the receiver.
const SEND_BATCH: usize = 4 * RECEIVE_BATCH;
/// How often a session that sends checks that the service still has its server.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often it checks that a container still has the server's address.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a dialog may continue with a server that was removed.
const DRAIN_GRACE: Duration = Duration::from_secs(3);

pub(super) struct Session {
    listener: Arc<Listener>,
    client: Client,
    queue: Arc<Queue>,
    route: Arc<Route>,
    link: Option<Link>,
    /// The server on trial, or the previous one, whose late replies still reach the client.
    standby: Option<Link>,
    is_trial: bool,
    /// The servers that have refused the current datagram.
    refused: Vec<ServerId>,
    /// When `link` was opened, until its server has been judged by it.
    unjudged_since: Option<Instant>,
    drain_until: Option<Instant>,
    next_check: Instant,
    next_verification: Instant,
    _slot: OwnedSemaphorePermit,
}

impl Session {
    pub(super) fn new(
        listener: Arc<Listener>,
        client: Client,
        queue: Arc<Queue>,
        route: Arc<Route>,
        slot: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            listener,
            client,
            queue,
            route,
            link: None,
            standby: None,
            is_trial: false,
            refused: Vec::new(),
            unjudged_since: None,
            drain_until: None,
            next_check: Instant::now() + CHECK_INTERVAL,
            next_verification: Instant::now() + VERIFY_INTERVAL,
            _slot: slot,
        }
    }

    /// Runs until both sides have been idle for long enough, or there is no server.
    pub(super) async fn run(mut self) {
        let idle: Duration = self.listener.core.slot.load().options.udp.timeout.into();
        let mut active_at = Instant::now();
        let mut timer = pin!(sleep_until(active_at + idle.min(silence::TIMEOUT_MIN)));
        loop {
            if !self.queue.is_empty() {
                self.send_queued().await;
                active_at = Instant::now();
            }
            if self.link.is_none() && self.queue.is_empty() {
                return;
            }
            let judge_at = self.unjudged_since.map(|since| since + silence::TIMEOUT_MIN);
            let wake_at = judge_at.map_or(active_at + idle, |at| at.min(active_at + idle));
            if timer.is_elapsed() || wake_at < timer.deadline() {
                timer.as_mut().reset(wake_at);
            }
            let has_reply = tokio::select! {
                biased;
                () = Link::readable(self.link.as_mut()) => self.receive().await,
                () = Link::readable(self.standby.as_mut()) => self.receive_from_standby().await,
                () = self.queue.filled.notified() => false,
                () = &mut timer => {
                    let now = Instant::now();
                    let has_expired = now >= active_at + idle && self.queue.is_empty();
                    if has_expired || judge_at.is_some_and(|at| now >= at) {
                        self.judge();
                    }
                    if has_expired {
                        return;
                    }
                    false
                }
            };
            if has_reply {
                active_at = Instant::now();
            }
        }
    }

    async fn send_queued(&mut self) {
        let now = Instant::now();
        self.follow_service(now);
        if now >= self.next_verification {
            self.next_verification = now + VERIFY_INTERVAL;
            if let Some(link) = &self.link
                && link.server.verify().await.is_err()
            {
                self.link = None;
            }
        }
        for _ in 0..SEND_BATCH {
            let Some(datagram) = self.queue.pop() else { return };
            if self.link.is_none()
                && let Err(reason) = self.connect().await
            {
                // Each of the others would wait for the same lookup.
                let others = if reason == Reason::NoServer { self.queue.clear() } else { 0 };
                self.listener.core.drops.add(reason, 1 + others);
                self.refused.clear();
                continue;
            }
            self.send(datagram).await;
        }
        self.queue.filled.notify_one();
        tokio::task::yield_now().await;
    }

    async fn send(&mut self, datagram: Datagram) {
        let Some(link) = &mut self.link else { return self.queue.push_front(datagram) };
        match link.send(&datagram.bytes).await {
            Ok(true) => {
                if self.unjudged_since.is_none() {
                    self.refused.clear();
                }
                let now = Instant::now();
                let copy = link.silence.record_sent(now).then(|| datagram.bytes.clone());
                link.last_sent = Some(datagram).filter(Datagram::may_be_kept);
                if let Some(copy) = copy {
                    Box::pin(self.start_trial(&copy, now)).await;
                }
            }
            Ok(false) => {}
            Err(error) => {
                self.queue.push_front(datagram);
                Box::pin(self.fail_over(&error)).await;
            }
        }
    }

    /// Leaves a server that is no longer in DNS or in the configuration. If the router itself is gone or broken, the session
    /// keeps the service that it had.
    fn follow_service(&mut self, now: Instant) {
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        if let Some(route) = self.listener.route(self.client) {
            self.route = route;
        }
        let Some(link) = &mut self.link else { return };
        if let Some(server) = self.route.service.find(link.server.id()) {
            link.server = server;
            self.drain_until = None;
            return;
        }
        let until = link.silence.last_reply.map_or(now, |reply| reply + DRAIN_GRACE);
        if now >= *self.drain_until.get_or_insert(until) {
            self.standby = self.link.take();
            self.is_trial = false;
        }
    }

    /// Opens a link to a server that has not refused the current datagram.
    async fn connect(&mut self) -> Result<(), Reason> {
        while let Some(server) = self.route.choose(&self.refused).await {
            match self.open(&server, server.address()).await {
                Ok(link) => {
                    self.adopt(link);
                    return Ok(());
                }
                Err(error) if is_shortage(&error) => return Err(Reason::NoSocket),
                Err(error) => self.record_refusal(&server, &error),
            }
        }
        Err(if self.refused.is_empty() { Reason::NoServer } else { Reason::Refused })
    }

    async fn open(&self, server: &Server, address: SocketAddr) -> io::Result<Link> {
        Link::open(server, address, &self.listener, self.client).await
    }

    fn adopt(&mut self, link: Link) {
        self.unjudged_since = Some(Instant::now());
        self.drain_until = None;
        self.link = Some(link);
    }

    /// Leaves a server that has refused a datagram. The last one provably was not processed, so the next server gets it.
    async fn fail_over(&mut self, error: &io::Error) {
        let Some(mut link) = self.link.take() else { return };
        match link.last_sent.take() {
            Some(datagram) => self.queue.push_front(datagram),
            None => self.listener.core.drops.add(Reason::Refused, 1),
        }
        self.is_trial = false;
        let fallback = link.server.fallback().filter(|address| *address != link.address);
        if let Some(address) = fallback
            && let Ok(link) = self.open(&link.server, address).await
        {
            return self.adopt(link);
        }
        self.record_refusal(&link.server, error);
    }

    fn record_refusal(&mut self, server: &Server, error: &io::Error) {
        server.record_refusal(error);
        self.refused.push(server.id());
    }

    async fn receive(&mut self) -> bool {
        let Some(link) = &mut self.link else { return false };
        match link.forward_replies().await {
            Ok(false) => false,
            Ok(true) => {
                self.unjudged_since = None;
                if std::mem::take(&mut self.is_trial) {
                    self.standby = None;
                }
                true
            }
            Err(error) => {
                Box::pin(self.fail_over(&error)).await;
                false
            }
        }
    }

    async fn receive_from_standby(&mut self) -> bool {
        let Some(standby) = &mut self.standby else { return false };
        let Ok(has_reply) = standby.forward_replies().await else {
            // A trial has only sent a copy.
            self.listener.core.drops.add(Reason::Refused, usize::from(!self.is_trial));
            self.standby = None;
            return false;
        };
        if has_reply && std::mem::take(&mut self.is_trial) {
            std::mem::swap(&mut self.link, &mut self.standby);
            self.unjudged_since = None;
            self.drain_until = None;
            if let Some(silent) = &self.standby {
                silent.server.record_silence();
            }
        }
        has_reply
    }

    async fn start_trial(&mut self, bytes: &[u8], now: Instant) {
        let (Some(link), service) = (&self.link, &self.route.service) else { return };
        let serves_others =
            link.server.last_reply().is_some_and(|reply| now < reply + silence::TIMEOUT_MIN);
        if serves_others || service.last_reply().is_none() {
            return;
        }
        let Ok(server) = service.pick(Candidates::Working, &[link.server.id()]) else {
            return;
        };
        if let Ok(mut trial) = self.open(&server, server.address()).await
            && trial.send_once(bytes).await.is_ok()
        {
            self.standby = Some(trial);
            self.is_trial = true;
        }
    }

    /// Judges a server that has neither replied to this session nor refused it.
    fn judge(&mut self) {
        if let (Some(since), Some(link)) = (self.unjudged_since.take(), &self.link) {
            link.server.record_no_reply(since, self.route.service.last_reply());
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.listener.core.drops.add(Reason::Shutdown, self.queue.clear());
        self.listener.queues.lock().remove(&self.client);
        self.listener.session_ended.notify_one();
    }
}

/// Whether a socket to any other server would fail too.
fn is_shortage(error: &io::Error) -> bool {
    match error.kind() {
        // For UDP, this means that no local port is free.
        io::ErrorKind::WouldBlock => true,
        // This machine has no address of the server's IP version.
        io::ErrorKind::AddrNotAvailable => false,
        _ => is_local_error(error),
    }
}
