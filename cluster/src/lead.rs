//! Who leads, and whether this peer does so for certain.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::contacts::Contacts;
use crate::raft::Raft;
use crate::raft::log::LogStore;
use crate::status::Leadership;
use crate::timing::Timing;

pub(crate) struct Lead {
    raft: Raft,
    log: LogStore,
    contacts: Arc<Contacts>,
    timing: Timing,
    /// The term in which this peer leads, and when a quorum last confirmed it.
    confirmed: Mutex<Option<(u64, Instant)>>,
    /// It leads, but is about to hand that over.
    yielding: AtomicBool,
    told: watch::Sender<Leadership>,
}

impl Lead {
    pub(crate) fn new(raft: Raft, log: LogStore, contacts: Arc<Contacts>, timing: Timing) -> Self {
        Self {
            raft,
            log,
            contacts,
            timing,
            confirmed: Mutex::default(),
            yielding: AtomicBool::new(false),
            told: watch::Sender::default(),
        }
    }

    /// Raft has ended, or waits for the disk.
    pub(crate) fn failed(&self) -> bool {
        self.ended() || self.log.has_trouble()
    }

    pub(crate) fn ended(&self) -> bool {
        let metrics = self.raft.metrics();
        let failed = metrics.borrow().running_state.is_err();
        // After a panic its last word stands, and says that all is well.
        failed || metrics.has_changed().is_err()
    }

    /// This peer was elected, and knows of no later leader.
    pub(crate) fn is_elected(&self) -> bool {
        self.raft.metrics().borrow().state == ServerState::Leader
    }

    /// This peer leads, as far as it knows, and is not about to hand that over.
    pub(crate) fn is_leader(&self) -> bool {
        self.is_elected() && !self.failed() && !self.is_yielding()
    }

    /// This peer leads, and nobody else can: the others wait for as long after the leader's last sign of life before they
    /// elect another.
    pub(crate) fn leads(&self) -> bool {
        if !self.is_leader() {
            return false;
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let limit = self.timing.election;
        let alone = metrics.membership_config.voter_ids().count() == 1;
        let confirmed =
            metrics.millis_since_quorum_ack.is_some_and(|ms| u128::from(ms) <= limit.as_millis());
        alone || confirmed
    }

    /// Notes when a quorum last confirmed this leader. What Raft tells is a time before it told so, which may be long ago
    /// when its disk is slow; it was after `told_after`.
    fn note_confirmed(&self, told_after: Instant) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let ago = match metrics.millis_since_quorum_ack {
            _ if metrics.state != ServerState::Leader => None,
            _ if metrics.membership_config.voter_ids().count() == 1 => Some(0),
            ago => ago,
        };
        let at = ago.and_then(|ms| told_after.checked_sub(Duration::from_millis(ms)));
        *self.confirmed.lock() = at.map(|at| (metrics.current_term, at));
    }

    /// The term in which this peer leads, if a quorum has certainly confirmed it within one election timeout: no other one can
    /// have been elected before.
    pub(crate) fn confirmed_term(&self) -> Option<u64> {
        let confirmed = *self.confirmed.lock();
        confirmed.filter(|(_, at)| at.elapsed() <= self.timing.election).map(|(term, _)| term)
    }

    pub(crate) fn is_yielding(&self) -> bool {
        self.yielding.load(Ordering::SeqCst)
    }

    /// Until the result is dropped, this peer takes no commands and tells nobody that it leads.
    pub(crate) fn fall_silent(&self) -> Silence<'_> {
        self.yielding.store(true, Ordering::SeqCst);
        Silence(self)
    }

    /// Changes with who leads.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.told.subscribe()
    }

    /// Tells who leads, whenever that changes, until raft ends.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = self.raft.metrics();
        let mut told_after = None;
        loop {
            let looked = Instant::now();
            let leader = changes.borrow_and_update().current_leader;
            if let Some(after) = told_after {
                self.note_confirmed(after);
            }
            let leader = leader.map(|id| self.contacts.name(id));
            let term = changes.borrow().current_term;
            let now = Leadership { leader, term, me: self.leads() };
            self.told.send_if_modified(|last| {
                let changed = *last != now;
                if last.leader != now.leader || last.me != now.me {
                    let leader = now.leader.as_deref().unwrap_or("none");
                    tracing::info!(leader, term, "leadership changed");
                }
                *last = now;
                changed
            });
            // What only the leader does must end within a heartbeat of its lease.
            let ended = timeout(self.timing.heartbeat, changes.changed()).await;
            // What is read next was told after we had looked, or it is what we know.
            told_after = match ended {
                Ok(Ok(())) => Some(looked),
                Ok(Err(_)) => {
                    self.told.send_replace(Leadership { leader: None, term, me: false });
                    return;
                }
                Err(_elapsed) => None,
            };
        }
    }
}

/// See [`Lead::fall_silent`].
pub(crate) struct Silence<'a>(&'a Lead);

impl Drop for Silence<'_> {
    fn drop(&mut self) {
        self.0.raft.runtime_config().heartbeat(true);
        self.0.yielding.store(false, Ordering::SeqCst);
    }
}
