//! Tracks the current leader, and whether a quorum has recently confirmed this peer as the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::contacts::Contacts;
use super::raft::{Raft, observe};
use super::restarts::Restarts;
use crate::common::timing::Timing;
use crate::protocol::runtime::RaftClock;
use crate::protocol::status::Leadership;
use crate::protocol::types::LogId;
use crate::storage::log::LogStore;

/// A leader that no quorum has confirmed for this many election timeouts ends its duties. openraft keeps it in office until
/// it hears of a later term, but by then the others have long elected another, if they can.
const ABANDONED_AFTER: u32 = 12;

/// What decides where a write goes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LeaderView {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    /// See [`LeaderState::leads`].
    pub(crate) confirmed: bool,
    /// The entry with the newest membership.
    pub(crate) membership: Option<LogId>,
}

/// A handover in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Handover {
    /// The leader takes no writes.
    Paused,
    /// It sends no heartbeats either.
    Silent,
}

pub(crate) struct LeaderState {
    raft: Raft,
    log: LogStore,
    contacts: Arc<Contacts>,
    timing: Arc<Timing>,
    /// With the term that it is about.
    handover: Mutex<Option<(u64, Handover)>>,
    /// Its wall clock is wrong, so that it runs no duties even while it leads.
    mistrusted: AtomicBool,
    ended: AtomicBool,
    view: watch::Sender<LeaderView>,
    leadership: watch::Sender<Leadership>,
}

impl LeaderState {
    pub(crate) fn new(
        raft: Raft,
        log: LogStore,
        contacts: Arc<Contacts>,
        timing: Arc<Timing>,
    ) -> Self {
        Self {
            raft,
            log,
            contacts,
            timing,
            handover: Mutex::default(),
            mistrusted: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            view: watch::Sender::default(),
            leadership: watch::Sender::default(),
        }
    }

    /// Raft has ended, or waits for the disk.
    pub(crate) fn failed(&self) -> bool {
        self.ended() || self.log.has_trouble()
    }

    pub(crate) fn ended(&self) -> bool {
        // After a panic its last metrics still say that all is well.
        self.ended.load(Ordering::Relaxed)
            || observe(&self.raft, |metrics| metrics.running_state.is_err())
    }

    /// The term in which this peer was elected, if it knows of no later one.
    pub(crate) fn elected_term(&self) -> Option<u64> {
        observe(&self.raft, |metrics| {
            (metrics.state == ServerState::Leader).then_some(metrics.current_term)
        })
    }

    fn handover(&self, term: u64) -> Option<Handover> {
        self.handover.lock().filter(|(of, _)| *of == term).map(|(_, handover)| handover)
    }

    /// Pauses writes; false if leadership in this term has been given up already.
    pub(crate) fn begin_handover(&self, term: u64) -> bool {
        let mut handover = self.handover.lock();
        let is_first = handover.is_none_or(|(of, _)| of != term);
        if is_first {
            *handover = Some((term, Handover::Paused));
        }
        is_first
    }

    pub(crate) fn set_handover(&self, term: u64, handover: Option<Handover>) {
        *self.handover.lock() = handover.map(|handover| (term, handover));
    }

    /// This peer was elected, can write, and is not handing over.
    pub(crate) fn is_leader(&self) -> bool {
        self.elected_term().is_some_and(|term| self.handover(term).is_none()) && !self.failed()
    }

    /// When the last request that a quorum has answered was sent.
    fn confirmed_at(&self) -> Option<Instant> {
        observe(&self.raft, |metrics| {
            if metrics.membership_config.voter_ids().eq([metrics.id]) {
                return Some(Instant::now());
            }
            Some(metrics.last_quorum_acked?.real)
        })
    }

    /// This peer leads, and a quorum has confirmed that within one election timeout.
    pub(crate) fn leads(&self) -> bool {
        self.is_leader()
            && self.confirmed_at().is_some_and(|at| at.elapsed() <= self.timing.election())
    }

    /// The term in which [`Self::leads`] holds.
    pub(crate) fn confirmed_term(&self) -> Option<u64> {
        self.elected_term().filter(|term| self.leads() && self.elected_term() == Some(*term))
    }

    pub(crate) fn set_mistrusted(&self, mistrusted: bool) {
        self.mistrusted.store(mistrusted, Ordering::Relaxed);
    }

    pub(crate) fn view(&self) -> watch::Receiver<LeaderView> {
        self.view.subscribe()
    }

    /// Resolves when a leader is known that `view` does not name.
    pub(crate) async fn replaced(&self, view: LeaderView) {
        let is_new = |now: &LeaderView| {
            now.leader.is_some() && (now.leader, now.term) != (view.leader, view.term)
        };
        // The sender lives as long as `self`.
        drop(self.view().wait_for(is_new).await);
    }

    /// Changes with who leads.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Sends the heartbeats, whose interval is not to stretch with Raft's clock, and keeps that clock running.
    pub(crate) async fn send_heartbeats(self: Arc<Self>, clock: Arc<RaftClock>) {
        loop {
            sleep_until(self.timing.next_tick(self.timing.heartbeat)).await;
            clock.now();
            let Some(term) = self.elected_term() else { continue };
            // A leader that cannot write lets the others elect another.
            if self.handover(term) != Some(Handover::Silent) && !self.failed() {
                drop(timeout(self.timing.heartbeat, self.raft.trigger().heartbeat()).await);
            }
        }
    }

    /// Publishes who leads, whenever that changes, until Raft ends.
    pub(crate) async fn run(self: Arc<Self>, restarts: &Restarts) {
        let mut changes = self.raft.metrics();
        // The term in which a quorum has confirmed this peer, and when it did so last.
        let mut confirmed: Option<(u64, Instant)> = None;
        loop {
            let (term, membership) = {
                let metrics = changes.borrow_and_update();
                (metrics.current_term, *metrics.membership_config.log_id())
            };
            let view = LeaderView {
                leader: self.contacts.leader(),
                term,
                confirmed: self.leads(),
                membership,
            };
            restarts.set_confirmed_term(view.confirmed.then_some(term));
            if view.confirmed {
                confirmed = Some((term, Instant::now()));
            }
            let in_office = confirmed.is_some_and(|(of, at)| {
                self.elected_term() == Some(of)
                    && at.elapsed() <= ABANDONED_AFTER * self.timing.election()
            });
            let changed = self.view.send_if_modified(|last| std::mem::replace(last, view) != view);
            let me = in_office && !self.mistrusted.load(Ordering::Relaxed);
            if changed || self.leadership.borrow().me != me {
                self.publish(Leadership {
                    leader: view.leader.map(|id| self.contacts.name(id)),
                    term,
                    me,
                });
            }
            if let Ok(Err(_closed)) = timeout(self.timing.heartbeat, changes.changed()).await {
                self.ended.store(true, Ordering::Relaxed);
                self.view.send_replace(LeaderView { leader: None, confirmed: false, ..view });
                self.publish(Leadership { leader: None, term, me: false });
                return;
            }
        }
    }

    /// Ends the leader's duties in a process that outlives its Raft.
    pub(crate) fn retire(&self) {
        self.leadership.send_modify(|leadership| leadership.me = false);
    }

    fn publish(&self, now: Leadership) {
        self.leadership.send_if_modified(|last| {
            if last.leader != now.leader || last.me != now.me {
                let leader = now.leader.as_deref().unwrap_or("none");
                tracing::info!(leader, term = now.term, leading = now.me, "leadership changed");
            }
            let changed = *last != now;
            *last = now;
            changed
        });
    }
}
