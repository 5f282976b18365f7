//! Background work of the leader: it completes the membership change of a former leader, raises the feature level, and
//! expires records.

use std::sync::Arc;
use std::time::Duration;

use pontoon_state::command::{Command, Operation, WriteRecords};
use pontoon_state::level;
use tokio::time::sleep;

use crate::common::peer_clocks::PeerClocks;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::proposals::Proposals;
use crate::health::reports::Reports;
use crate::membership::changes::Changes;
use crate::storage::replicated::AppliedState;

/// How often the leader looks whether there is something to finish.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Wait after a try to raise the level or to expire records.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Maintenance {
    shared: Arc<AppliedState>,
    lead: Arc<LeaderState>,
    clocks: Arc<PeerClocks>,
    reports: Arc<Reports>,
    proposals: Arc<Proposals>,
    changes: Arc<Changes>,
}

fn internal_command(operation: Operation) -> Command {
    Command { operation, author: "cluster".to_owned(), idempotency: None }
}

impl Maintenance {
    pub(crate) fn new(
        base: &PeerContext,
        reports: Arc<Reports>,
        proposals: Arc<Proposals>,
        changes: Arc<Changes>,
    ) -> Self {
        let (shared, lead) = (Arc::clone(&base.shared), Arc::clone(&base.lead));
        Self { shared, lead, clocks: Arc::clone(&base.clocks), reports, proposals, changes }
    }

    pub(crate) async fn run(self) {
        let mut heard = self.reports.subscribe();
        let mut leadership = self.lead.view();
        loop {
            let leads = leadership.borrow_and_update().confirmed;
            if leads {
                self.skip_revisions().await;
                self.changes.finish().await;
                self.raise_level().await;
                self.expire_records().await;
            }
            tokio::select! {
                _ = leadership.changed() => {}
                _ = heard.changed(), if leads => {}
                () = sleep(POLL_INTERVAL), if leads => {}
            }
        }
    }

    /// Skips at once where that is due. A change of members is no command, and would take a revision that may be lost.
    async fn skip_revisions(&self) {
        let id = self.proposals.skip_id();
        let is_due = id != 0 && id != self.shared.progress().skip_id;
        if is_due && self.shared.level() >= level::LINEAGE {
            // Any command carries the skip, and this one changes nothing else.
            if let Err(error) = self
                .proposals
                .propose_unchecked(internal_command(Operation::RaiseLevel(level::LINEAGE)))
                .await
            {
                tracing::debug!(%error, "cannot skip revisions");
            }
        }
    }

    /// Any write deletes the records that have expired; this one is for when there is no other.
    async fn expire_records(&self) {
        let next = self.shared.records().next_expiry_ms();
        let now_ms = || {
            let times = self.clocks.times();
            let stamp_ms = times.stamp_ms.max(self.shared.read().state.stamp_ms);
            if self.shared.level() >= level::WALL_CLOCK_EXPIRY {
                stamp_ms.min(times.wall_ms)
            } else {
                stamp_ms
            }
        };
        if next.is_some_and(|next| next <= now_ms()) {
            if let Err(error) =
                self.proposals.propose_unchecked(WriteRecords::default().into()).await
            {
                tracing::debug!(%error, "cannot expire records");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Raises the cluster's level, if all members have reported a higher one.
    async fn raise_level(&self) {
        let Some(lowest) =
            self.reports.lowest_level().filter(|lowest| *lowest > self.shared.level())
        else {
            return;
        };
        match self
            .proposals
            .propose_unchecked(internal_command(Operation::RaiseLevel(lowest)))
            .await
        {
            Ok(_) => tracing::info!(level = lowest, "raised the cluster's feature level"),
            Err(error) => tracing::debug!(%error, "cannot raise the cluster's feature level"),
        }
        // A cluster that takes no writes is not asked all the time.
        sleep(RETRY_INTERVAL).await;
    }
}
