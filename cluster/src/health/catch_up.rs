//! Delays readiness after a start until this peer has applied the latest committed entries.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::condition::Health;
use crate::common::timing::{RETRY_INTERVAL, Timing};
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::reads::Reads;
use crate::consensus::restarts::Restarts;
use crate::protocol::status::Start;
use crate::protocol::types::LogId;
use crate::storage::replicated::AppliedState;

/// Longest wait of a peer that has found a leader.
const CATCH_UP_MAX: Duration = Duration::from_mins(1);
const READ_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct CatchUp {
    timing: Arc<Timing>,
    shared: Arc<AppliedState>,
    lead: Arc<LeaderState>,
    health: Arc<Health>,
    reads: Arc<Reads>,
    /// Up to here the log of this peer is that of a leader it has heard since its start.
    matched: watch::Sender<u64>,
    start: watch::Sender<Start>,
}

impl CatchUp {
    pub(crate) fn new(base: &PeerContext, health: Arc<Health>, reads: Arc<Reads>) -> Self {
        Self {
            timing: Arc::clone(&base.timing),
            shared: Arc::clone(&base.shared),
            lead: Arc::clone(&base.lead),
            health,
            reads,
            matched: watch::Sender::default(),
            start: watch::Sender::new(Start::Asking),
        }
    }

    /// How far this peer is.
    pub(crate) fn start(&self) -> Start {
        *self.start.borrow()
    }

    /// A leader's log has all that this one has up to here.
    pub(crate) fn note_matched(&self, last: Option<LogId>) {
        let last = last.map_or(0, |last| last.index);
        self.matched.send_if_modified(|matched| {
            let further = last > *matched;
            *matched = last.max(*matched);
            further
        });
    }

    /// What a peer does when it has started.
    pub(crate) async fn run(self: Arc<Self>) {
        // Whoever has nothing has nothing old, either.
        if self.shared.applied().wait_for(|applied| applied.0 > 0).await.is_ok() {
            self.catch_up().await;
        }
    }

    /// Finds out what is newest, and waits for it.
    async fn catch_up(&self) {
        let now = self.await_newest().await;
        if now == Start::Alone {
            tracing::warn!(
                "cannot determine the latest revision: continuing with this peer's local state"
            );
        } else {
            self.shared.forget_last_known();
        }
        self.start.send_replace(now);
        self.health.notify_change();
    }

    async fn await_newest(&self) -> Start {
        let leaderless = Instant::now() + self.timing.leader_timeout();
        let newest = loop {
            if let Some(index) = self.reads.newest().await {
                break index;
            }
            if Instant::now() >= leaderless {
                return Start::Alone;
            }
            sleep(RETRY_INTERVAL).await;
        };
        self.start.send_replace(Start::Hearing(self.shared.progress().revision_at(newest)));
        let deadline = Instant::now() + CATCH_UP_MAX;
        // What this peer has applied may be of another history, which shows with the first entries of the leader.
        let mut matched = self.matched.subscribe();
        let mut leadership = self.lead.view();
        while *matched.borrow_and_update() < newest && !self.lead.leads() {
            let news = async {
                tokio::select! {
                    _ = matched.changed() => {}
                    _ = leadership.changed() => {}
                }
            };
            if timeout_at(deadline, news).await.is_err() {
                return Start::Alone;
            }
        }
        let applied = self.shared.wait_for(deadline, |applied| applied.index() >= newest).await;
        applied.map_or(Start::Alone, Start::Heard)
    }
}

/// Waits for an entry that was appended after this peer's start. Its leader had all writes, or has skipped their revisions.
pub(crate) async fn await_new_entry(
    restarts: Arc<Restarts>,
    reads: Arc<Reads>,
    shared: Arc<AppliedState>,
) {
    while restarts.may_have_forgotten() {
        let Ok(current) = reads.linearizable().await else {
            sleep(READ_RETRY_INTERVAL).await;
            continue;
        };
        if shared.applied().wait_for(|applied| *applied > current).await.is_ok() {
            restarts.note_new_entry();
        }
    }
}
