//! Builds the cluster's [`Status`], and signals its changes. Its source is each peer's latest *report*: a description
//! of that peer's progress and health, which peers exchange every second outside Raft.
//!
//! A peer is *lost* once its last report is older than [`REACHABLE_TTL`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{REACHABLE_TTL, Reports};
use crate::consensus::raft::{membership, observe};
use crate::protocol::codec::proto;
use crate::protocol::status::{
    LastReport, PeerStatus, Role, Status, active_revision, is_same_status,
};

/// Delays the check for lost peers slightly, because a peer is still reachable at the very end of [`REACHABLE_TTL`].
const LOSS_MARGIN: Duration = Duration::from_millis(10);

impl Reports {
    /// Signals the status changes that no incoming report causes: changes of this peer, and the loss of another.
    pub(crate) async fn signal_status_changes(self: Arc<Self>) {
        let mut report = self.health.watch_report();
        let mut view = self.leader_state.watch_view();
        let mut applied = self.applied_state.watch_revision();
        let mut last_own_report = proto::Report::default();
        let mut last_level_and_voters = None;
        loop {
            let own_report = self.own_report();
            // The level is the cluster's feature level, which says which protocol features the peers may use.
            let level_and_voters = Some((self.applied_state.level(), self.certain_voters()));
            if !is_same_status(&own_report, &last_own_report)
                || level_and_voters != last_level_and_voters
            {
                self.notify_status_change();
            }
            last_own_report = own_report;
            last_level_and_voters = level_and_voters;

            // Wake up when the oldest report expires, unless something changes before that.
            self.mark_lost_peers();
            let oldest = self
                .latest_by_peer
                .lock()
                .values()
                .filter(|latest| latest.reachable)
                .map(|latest| latest.at)
                .min();
            let next_loss = oldest.unwrap_or_else(Instant::now) + REACHABLE_TTL;
            tokio::select! {
                Ok(()) = view.changed() => self.notify_status_change(),
                Ok(()) = report.changed() => {}
                Ok(()) = applied.changed() => {}
                () = tokio::time::sleep_until(next_loss + LOSS_MARGIN) => {}
            }
        }
    }

    /// Marks the peers whose last report has expired as unreachable.
    fn mark_lost_peers(&self) {
        let mut lost = Vec::new();
        for (id, latest) in self.latest_by_peer.lock().iter_mut() {
            if latest.reachable && latest.at.elapsed() > REACHABLE_TTL {
                latest.reachable = false;
                lost.push(*id);
            }
        }
        for id in lost {
            tracing::warn!(peer = %self.contacts.name_of(id), "peer is lost");
            self.notify_status_change();
        }
    }

    /// Returns the peers that are voters both before and after a pending membership change, so neither a joining nor a
    /// leaving voter is included. A change of voters takes two log entries. Until both are committed, a majority of the
    /// old voters is needed as well as one of the new voters.
    fn certain_voters(&self) -> BTreeSet<u64> {
        let newest = membership(&self.raft);
        let mut voter_sets = newest.membership().get_joint_config().clone();
        if self.leader_state.is_confirmed_leader() {
            // The newest membership may not be committed yet, so the voters of the applied one count too.
            let committed = &self.applied_state.read().membership;
            voter_sets.extend(committed.membership().get_joint_config().iter().cloned());
        }
        let intersection = voter_sets.into_iter().reduce(|one, other| &one & &other);
        intersection.unwrap_or_default()
    }

    /// Returns the status of the cluster as this peer sees it.
    pub(crate) fn status(&self) -> Status {
        let own_report = self.own_report();
        // Raft's view of the leader can be stale. It is frozen once Raft has stopped, and a leader that has lost its
        // quorum remains the leader until it learns of another.
        let leader = self.contacts.leader().filter(|id| {
            let is_unconfirmed_self =
                || *id == self.identity.id && !self.leader_state.is_confirmed_leader();
            !self.leader_state.is_raft_stopped_or_blocked() && !is_unconfirmed_self()
        });

        let mut peers = Vec::new();
        let voters = self.certain_voters();
        for (id, (peer, _)) in self.contacts.members() {
            let latest = self.latest_by_peer.lock().get(&id).cloned();
            let reachable =
                id == self.identity.id || latest.as_ref().is_some_and(LastReport::is_reachable);
            let round_trip = latest.as_ref().and_then(|latest| latest.round_trips.median());
            let report_and_time = if id == self.identity.id {
                Some((own_report.clone(), Instant::now()))
            } else {
                latest.map(|latest| (latest.report, latest.at))
            };
            let report_age = report_and_time.as_ref().map(|(_, at)| at.elapsed());
            let report = report_and_time.map_or_default(|(report, _)| report);
            // This is the version of the replicated state from which the peer has compiled its routing configuration.
            let revision = active_revision(&report);
            // These are the digests of the peer's configuration files, by provider.
            let files = report.files.into_iter().map(|file| (file.name, file.digest));
            // Older releases report neither their clock nor their timings.
            let reports_timings = report.wall_ms.is_some();
            peers.push(PeerStatus {
                round_trip,
                untrusted: self.peers_with_other_secret.lock().contains(&id),
                sync: reports_timings.then(|| Duration::from_micros(report.sync_us)),
                election_timeout: reports_timings
                    .then(|| Duration::from_millis(report.election_timeout_ms)),
                timing_warning: Some(report.timing_warning).filter(|warning| !warning.is_empty()),
                clock_offset_ms: self.clocks.offset_ms(id),
                clock_skew_ms: Some(report.clock_skew_ms).filter(|skew| *skew != 0),
                name: peer.name,
                address: peer.address,
                role: if voters.contains(&id) { Role::Voter } else { Role::Learner },
                leader: leader == Some(id),
                reachable,
                last_contact_ms: report_age
                    .and_then(|report_age| u64::try_from(report_age.as_millis()).ok()),
                revision,
                plan_digest: report.plan_digest,
                release: report.release,
                // The feature level says which protocol features a peer's release supports. In the status, 0 means that
                // the peer has not reported yet. A release from before feature levels reports 0, which becomes 1 here.
                level: if report_age.is_some() { report.level.max(1) } else { 0 },
                ready: report.ready,
                files: files.collect(),
                providers: report.providers.into_iter().collect(),
                trouble: Some(report.trouble).filter(|trouble| !trouble.is_empty()),
            });
        }
        peers.sort_by(|one, other| one.name.cmp(&other.name));

        let progress = self.applied_state.progress();
        Status {
            id: progress.cluster_id(),
            // The hash covers all applied log entries, and is 0 if the cluster does not compute it yet.
            hash: (own_report.hash != 0).then(|| format!("{:016x}", own_report.hash)),
            name: self.identity.name.clone(),
            leader: leader.map(|id| self.contacts.name_of(id)),
            term: observe(&self.raft, |metrics| metrics.current_term),
            level: self.applied_state.level(),
            revision: active_revision(&own_report),
            committed: progress.revision_at(self.log.committed()),
            plan_digest: own_report.plan_digest,
            ready: own_report.ready,
            peers,
        }
    }
}
