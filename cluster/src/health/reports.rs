//! Builds this peer's report, stores the latest report of each other peer, and answers questions from them: which peers
//! are reachable, how far each has applied the log, and whether a quorum exists.
//!
//! A *report* is a peer's description of itself: the revision (version number) of its state, its readiness, health and
//! clock, and its feature level, which numbers the protocol features that its release supports. Peers exchange reports
//! every second and on each change, outside Raft (`exchange.rs`). `status.rs` turns them into the public status.
//!
//! A report is *recent* until it is older than [`REACHABLE_TTL`], when it expires. Another peer is *silent* if it did
//! not respond to this peer's last call, although its own calls, and with them its reports, may still arrive. A peer is
//! *reachable* if its report is recent and it is not silent. Many questions here need only a recent report, so they
//! include silent peers.

mod exchange;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_state::command::Revision;
use pontoon_state::level;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::condition::Health;
use super::divergence::Divergence;
use crate::common::host::Host;
use crate::common::peer_clocks::PeerClocks;
use crate::common::timing::{SlowestMeasurements, Timing};
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::raft::{Raft, membership};
use crate::protocol::codec::{self, proto};
use crate::protocol::status::{
    Announcement, LastReport, Version, active_revision, is_same_status, report_to_proto,
};
use crate::storage::identity::Identity;
use crate::storage::log::LogStore;
use crate::storage::replicated::AppliedState;
use crate::storage::running_hash::Checkpoint;
use crate::transport::client::Links;

/// A report is recent while it is at most this old, which is three exchange intervals.
const REACHABLE_TTL: Duration = Duration::from_secs(3);
/// How often [`Reports::wait_for_active_revision`] checks whether a peer's report has expired.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Limits on what this peer reports during an upgrade, while its previous process is still finishing its connections.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PreviousProcessLimits {
    /// The feature level that the previous process supports. This peer keeps the cluster from exceeding it for as long
    /// as that release may be needed as a fallback.
    pub(crate) level: Option<u32>,
    /// The revision from which the previous process has compiled its routing configuration. This peer reports no higher
    /// revision, because the connections of the previous process still use that configuration.
    pub(crate) revision: Option<u64>,
}

/// This peer's knowledge of all peers' health.
pub(crate) struct Reports {
    identity: Identity,
    release: String,
    advertise: String,
    /// The configured limit that keeps the cluster's feature level low enough for a downgrade, if there is one.
    configured_level_limit: Option<u32>,
    previous_process: Mutex<PreviousProcessLimits>,
    timing: Arc<Timing>,
    host: Arc<dyn Host>,
    clocks: Arc<PeerClocks>,
    raft: Raft,
    log: LogStore,
    applied_state: Arc<AppliedState>,
    links: Arc<Links>,
    contacts: Arc<Contacts>,
    leader_state: Arc<LeaderState>,
    divergence: Arc<Divergence>,
    health: Arc<Health>,
    /// The latest report of each other peer, by id.
    latest_by_peer: Mutex<BTreeMap<u64, LastReport>>,
    /// The peers whose certificate was rejected in the last handshake, because they have a different cluster secret.
    peers_with_other_secret: Mutex<BTreeSet<u64>>,
    /// The peers that have rejected this one as a non-member, so that each rejection is logged only once.
    rejected_by: Mutex<BTreeSet<u64>>,
    /// How many reports this process has built. It numbers them.
    built_count: AtomicU64,
    /// Signals the arrival of each report from another peer.
    report_received: watch::Sender<()>,
    /// See [`crate::Cluster::status_changes`].
    status_changed: watch::Sender<()>,
    /// Signals that the result of [`Reports::announcements`] may have changed. An *announcement* is the version of some
    /// data that a peer offers to the others. See [`crate::Cluster::announcement_changes`].
    announcements_changed: watch::Sender<()>,
    /// Wakes the exchange loop early. See [`Reports::request_early_exchange`].
    early_exchange_requested: Notify,
}

impl LastReport {
    fn is_reachable(&self) -> bool {
        !self.silent && self.at.elapsed() <= REACHABLE_TTL
    }
}

impl Reports {
    pub(crate) fn new(
        context: &PeerContext,
        divergence: Arc<Divergence>,
        health: Arc<Health>,
    ) -> Self {
        Self {
            identity: context.identity.clone(),
            release: context.options.release.clone(),
            advertise: context.options.advertise.clone(),
            configured_level_limit: context.options.hold_level,
            previous_process: Mutex::default(),
            timing: Arc::clone(&context.timing),
            host: Arc::clone(&context.host),
            clocks: Arc::clone(&context.clocks),
            raft: context.raft.clone(),
            log: context.log.clone(),
            applied_state: Arc::clone(&context.applied_state),
            links: Arc::clone(&context.links),
            contacts: Arc::clone(&context.contacts),
            leader_state: Arc::clone(&context.leader_state),
            divergence,
            health,
            latest_by_peer: Mutex::default(),
            peers_with_other_secret: Mutex::default(),
            rejected_by: Mutex::default(),
            built_count: AtomicU64::new(0),
            report_received: watch::Sender::default(),
            status_changed: watch::Sender::default(),
            announcements_changed: watch::Sender::default(),
            early_exchange_requested: Notify::new(),
        }
    }

    /// Subscribes to the arrival of reports from other peers.
    pub(crate) fn watch_received_reports(&self) -> watch::Receiver<()> {
        self.report_received.subscribe()
    }

    pub(crate) fn status_changes(&self) -> watch::Receiver<()> {
        self.status_changed.subscribe()
    }

    pub(crate) fn announcement_changes(&self) -> watch::Receiver<()> {
        self.announcements_changed.subscribe()
    }

    /// Signals a change of the cluster's status. It may also affect the announcements, which include reachability.
    pub(crate) fn notify_status_change(&self) {
        self.status_changed.send_replace(());
        self.announcements_changed.send_replace(());
    }

    /// Returns the version of `topic` that each other member has reported last, by member name.
    ///
    /// A *topic* names data that peers fetch from each other with a call. A peer announces a new version in its report
    /// when that data changes, so that the others need not poll for it.
    pub(crate) fn announcements(&self, topic: &str) -> BTreeMap<String, Announcement> {
        let members = membership(&self.raft);
        let latest_by_peer = self.latest_by_peer.lock();
        let mut by_name: Vec<_> = members
            .nodes()
            .filter_map(|(id, peer)| Some((&peer.name, latest_by_peer.get(id)?)))
            .collect();
        // A peer that has lost its data joins again under the same name, and for a while both its old and its new id
        // are members. After sorting, the newer report is inserted into the map last, and wins.
        by_name.sort_unstable_by_key(|(_, latest)| latest.at);
        let announcements = by_name.into_iter().map(|(name, latest)| {
            let version = Version::from_report(&latest.report, topic);
            let is_reachable = latest.is_reachable();
            (name.clone(), Announcement { version, is_reachable, heard: latest.at })
        });
        announcements.collect()
    }

    /// Updates the limits that the previous process imposes, and triggers a new report.
    pub(crate) fn update_previous_process_limits(
        &self,
        change: impl FnOnce(&mut PreviousProcessLimits),
    ) {
        change(&mut self.previous_process.lock());
        self.health.notify_change();
    }

    /// Returns this peer's limit on the feature level: the lower of the configured one and that of the previous
    /// process.
    fn own_level_limit(&self) -> Option<u32> {
        self.configured_level_limit.into_iter().chain(self.previous_process.lock().level).min()
    }

    /// Returns the peers that have reported recently, and responded to this peer's last call.
    pub(crate) fn reachable_peers(&self) -> Vec<u64> {
        let latest_by_peer = self.latest_by_peer.lock();
        // Despite its name, the field `reachable` only says that `status.rs` has not yet marked the report as expired.
        latest_by_peer
            .iter()
            .filter(|(_, latest)| latest.reachable && !latest.silent)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Returns the peers that did not respond to this peer's last call.
    fn silent_peers(&self) -> Vec<u64> {
        self.latest_by_peer
            .lock()
            .iter()
            .filter(|(_, latest)| latest.silent)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Whether most voters respond to this peer's calls, but report that their own calls to it fail.
    pub(crate) fn is_inbound_blocked(&self) -> bool {
        let voters: Vec<u64> = membership(&self.raft).voter_ids().collect();
        let failing = self.map_recent_reports(|id, latest| {
            (voters.contains(&id) && latest.report.silent.contains(&self.identity.id)).then_some(())
        });
        2 * failing.len() > voters.len()
    }

    /// Builds this peer's next report.
    pub(crate) fn own_report(&self) -> proto::Report {
        // The number is taken first, so that a report with a higher number is at least as new.
        let number = self.built_count.fetch_add(1, Ordering::Relaxed) + 1;
        let progress = self.applied_state.progress();
        let report =
            report_to_proto(&self.health.watch_report().borrow(), &self.release, progress.revision);
        let confirmed = self.leader_state.is_confirmed_leader();
        let clock = self.health.watch_check_results().borrow().clock;
        let revision_max = self.previous_process.lock().revision.unwrap_or(u64::MAX);
        let members = membership(&self.raft);

        proto::Report {
            revision: report.revision.min(revision_max),
            plan_revision: report.plan_revision.min(revision_max),
            boot: self.identity.boot,
            number,
            ready: report.ready && self.health.unready_reason().is_none(),
            applied: progress.applied.map(|applied| codec::log_id_to_proto(&applied.id)),
            hash: progress.applied.map_or(0, |applied| applied.hash),
            checkpoint: progress.checkpoint.map(Checkpoint::to_proto),
            // Why this peer receives no updates. It is empty if there is no such reason.
            trouble: self.health.no_updates_reason().unwrap_or_default(),
            wall_ms: Some(self.host.wall_clock_ms()),
            sync_us: u64::try_from(self.timing.typical_sync_time().as_micros()).unwrap_or(u64::MAX),
            confirmed,
            sees_quorum: Some(confirmed || self.any_recent_report(|report| report.confirmed)),
            // Why this peer should not lead. It is empty if there is no such reason.
            unfit: self.health.reason_not_to_lead().unwrap_or_default(),
            clock_skew_ms: clock.skew_ms(),
            election_timeout_ms: u64::try_from(self.timing.election_timeout().as_millis())
                .unwrap_or(u64::MAX),
            timing_warning: self.timing.short_timeout_warning().unwrap_or_default(),
            silent: self.silent_peers(),
            address: self.advertise.clone(),
            // The feature level that this peer keeps the cluster from exceeding, or 0 for no limit.
            held_level: self.own_level_limit().unwrap_or(0),
            membership_index: members.log_id().as_ref().map_or(0, |log_id| log_id.index),
            member_count: u32::try_from(members.nodes().count()).unwrap_or(u32::MAX),
            ..report
        }
    }

    /// Collects the `Some` results of `read` over the recent reports of all members whose applied entries do not
    /// contradict this peer's.
    fn map_recent_reports<T>(&self, read: impl Fn(u64, &LastReport) -> Option<T>) -> Vec<T> {
        let members = membership(&self.raft);
        let latest_by_peer = self.latest_by_peer.lock();
        let recent = latest_by_peer.iter().filter(|(id, latest)| {
            latest.at.elapsed() <= REACHABLE_TTL
                && members.get_node(id).is_some()
                && !self.divergence.has_diverged(**id)
        });
        recent.filter_map(|(id, latest)| read(*id, latest)).collect()
    }

    fn any_recent_report(&self, predicate: impl Fn(&proto::Report) -> bool) -> bool {
        !self.map_recent_reports(|_, latest| predicate(&latest.report).then_some(())).is_empty()
    }

    /// Whether this peer, or one that has reported recently, knows of a leader with a quorum. Older releases do not
    /// report that, so their readiness is used instead.
    pub(crate) fn quorum_exists(&self) -> bool {
        self.leader_state.is_confirmed_leader()
            || self.any_recent_report(|report| report.sees_quorum.unwrap_or(report.ready))
    }

    /// Whether so many voters have a disk that accepts no writes that the remaining ones are no quorum.
    pub(crate) fn most_disks_fail(&self) -> bool {
        let voters: Vec<u64> = membership(&self.raft).voter_ids().collect();

        // A report has no field for the disk, but a failing disk sets both `trouble` (why the peer receives no updates)
        // and `unfit` (why it should not lead).
        let mut failing = self.map_recent_reports(|id, LastReport { report, .. }| {
            (!report.trouble.is_empty() && !report.unfit.is_empty()).then_some(id)
        });
        failing.extend(self.log.is_disk_failing().then_some(self.identity.id));
        let working = voters.iter().filter(|id| !failing.contains(id)).count();
        2 * working <= voters.len()
    }

    /// Returns the id and the applied index of the other peer that has applied the most entries.
    pub(crate) fn most_advanced_peer(&self) -> Option<(u64, u64)> {
        let applied =
            self.map_recent_reports(|id, latest| Some((id, latest.report.applied?.index)));
        applied.into_iter().max_by_key(|(_, index)| *index)
    }

    /// See [`crate::Cluster::member_count_ahead`]. Expired reports count too: the change does not become void when the
    /// peers that know of it are cut off.
    pub(crate) fn member_count_ahead(&self) -> Option<u32> {
        let applied = self.applied_state.progress().index();
        let latest_by_peer = self.latest_by_peer.lock();
        // An older release, and a peer without a log, report the index 0, which is never ahead.
        let ahead = latest_by_peer.iter().filter(|(id, latest)| {
            latest.report.membership_index > applied && !self.divergence.has_diverged(**id)
        });
        let reports = ahead.map(|(_, latest)| &latest.report);
        reports.max_by_key(|report| report.membership_index).map(|report| report.member_count)
    }

    /// Returns the slowest measurements among the voters, to which the election timeout adapts.
    pub(crate) fn slowest_measurements(&self) -> SlowestMeasurements {
        let voters: Vec<u64> = membership(&self.raft).voter_ids().collect();
        // Only a leader adopts the other voters' election timeouts. If all peers did, each would adopt a high timeout
        // back from the peers that had adopted it, and it would never fall again.
        let is_elected = self.leader_state.elected_term().is_some();
        let measured = self.map_recent_reports(|id, LastReport { report, round_trips, .. }| {
            let election_ms = if is_elected { report.election_timeout_ms } else { 0 };
            voters.contains(&id).then(|| SlowestMeasurements {
                round_trip: round_trips.median().unwrap_or_default(),
                sync: Duration::from_micros(report.sync_us),
                election: Duration::from_millis(election_ms),
            })
        });

        let local = SlowestMeasurements {
            sync: self.timing.typical_sync_time(),
            ..SlowestMeasurements::default()
        };
        measured.into_iter().fold(local, |slowest, other| SlowestMeasurements {
            round_trip: slowest.round_trip.max(other.round_trip),
            sync: slowest.sync.max(other.sync),
            election: slowest.election.max(other.election),
        })
    }

    /// Returns the round trip to the farthest peer that has a recent report. It uses each peer's shortest sample, which
    /// excludes the delays of a busy machine.
    pub(crate) fn farthest_round_trip(&self) -> Duration {
        self.map_recent_reports(|_, latest| latest.round_trips.shortest())
            .into_iter()
            .max()
            .unwrap_or_default()
    }

    /// Returns the median of the recent round trips to the peer `id`.
    pub(crate) fn round_trip(&self, id: u64) -> Option<Duration> {
        self.latest_by_peer.lock().get(&id)?.round_trips.median()
    }

    /// Returns why the peer `id` should not lead, according to its last report.
    pub(crate) fn reason_not_to_lead(&self, id: u64) -> Option<String> {
        let latest_by_peer = self.latest_by_peer.lock();
        let proto::Report { unfit, trouble, .. } = &latest_by_peer.get(&id)?.report;
        [unfit, trouble].into_iter().find(|reason| !reason.is_empty()).cloned()
    }

    /// Stores another peer's report. Reports arrive in both requests and responses, so they may be out of order.
    fn record_report(&self, peer: u64, mut report: proto::Report) {
        // This peer has called its own address, to check for a duplicate process.
        if peer == self.identity.id {
            return;
        }
        // A peer that has moved is called at the new address that it has announced, which has nothing to do with the
        // announcements of topics. If the peer is back at its address in the membership, it is called there again.
        self.links.forget_announcement_if_back(peer, &report.address);

        let at = Instant::now();
        let mut latest_by_peer = self.latest_by_peer.lock();
        let previous = latest_by_peer.remove(&peer);
        let had_report_expired = previous.as_ref().is_some_and(|previous| !previous.reachable);
        // A peer that makes calls may still be unable to receive any. It stays silent until it responds or restarts.
        let silent = previous
            .as_ref()
            .is_some_and(|previous| previous.silent && previous.report.boot == report.boot);
        let round_trips = previous.as_ref().map_or_default(|previous| previous.round_trips.clone());

        // `boot` identifies one start of the peer's process. Of two reports with the same `boot`, keep the newer one.
        // Otherwise keep the one that has arrived last: a later start has a lower `boot` if it uses an old copy of the
        // data.
        if let Some(LastReport { report: previous, .. }) = &previous
            && previous.boot == report.boot
            && previous.number > report.number
        {
            report.clone_from(previous);
        }

        // Decide whom to notify. A peer whose public status is unchanged may still have a new version of a topic.
        let is_status_unchanged = previous.as_ref().is_some_and(|previous| {
            let is_reachable = !silent;
            previous.is_reachable() == is_reachable && is_same_status(&previous.report, &report)
        });
        let has_new_topic_version =
            previous.as_ref().is_some_and(|previous| previous.report.versions != report.versions);
        latest_by_peer
            .insert(peer, LastReport { report, at, reachable: true, silent, round_trips });
        drop(latest_by_peer);

        self.report_received.send_replace(());
        if !is_status_unchanged {
            self.notify_status_change();
        } else if has_new_topic_version {
            self.announcements_changed.send_replace(());
        }

        // A silent peer that calls may have recovered, so test it again soon.
        if silent {
            self.request_early_exchange();
        }
        if had_report_expired {
            tracing::info!(peer = %self.contacts.name_of(peer), "peer is reachable again");
        }
    }

    /// Returns the members that keep the feature level below what their release supports, each with its limit.
    pub(crate) fn feature_level_limits(&self) -> Vec<(String, u32)> {
        let mut limits = self.map_recent_reports(|id, LastReport { report, .. }| {
            // A `held_level` of 0 means that the peer has no limit.
            (1..report.level).contains(&report.held_level).then_some((id, report.held_level))
        });
        limits.extend(
            self.own_level_limit()
                .filter(|limit| *limit < level::CURRENT)
                .map(|limit| (self.identity.id, limit)),
        );
        limits.into_iter().map(|(id, limit)| (self.contacts.name_of(id), limit)).collect()
    }

    /// Returns the lowest feature level that any member supports or is limited to, or `None` if a member has no recent
    /// report.
    pub(crate) fn lowest_level(&self) -> Option<u32> {
        let latest_by_peer = self.latest_by_peer.lock();
        let level = |id: &u64| match latest_by_peer.get(id) {
            _ if *id == self.identity.id => {
                Some(self.own_level_limit().unwrap_or(level::CURRENT).min(level::CURRENT))
            }
            Some(latest) if latest.at.elapsed() <= REACHABLE_TTL => {
                // A `held_level` of 0 means no limit. A release from before feature levels reports a `level` of 0,
                // which stands for level 1.
                Some(match latest.report.held_level {
                    0 => latest.report.level.max(1),
                    limit => limit.min(latest.report.level),
                })
            }
            _ => None,
        };
        let levels: Option<Vec<u32>> = self.contacts.members().keys().map(level).collect();
        levels?.into_iter().min()
    }

    /// Waits up to `limit` until this peer and every member with a recent report, silent or not, have activated a
    /// routing configuration from `revision` or a later one. Returns the name of each, and whether it has the revision.
    /// With `only_serving_peers`, other peers that receive no updates are left out.
    pub(crate) async fn wait_for_active_revision(
        &self,
        revision: Revision,
        limit: Duration,
        only_serving_peers: bool,
    ) -> Vec<(String, bool)> {
        let deadline = Instant::now() + limit;
        let mut peer_reports = self.report_received.subscribe();
        let mut local_report = self.health.watch_report();
        loop {
            let is_active_here = active_revision(&self.own_report()) >= revision;
            let mut peers = vec![(self.identity.name.clone(), is_active_here)];
            for (id, (peer, _)) in self.contacts.members() {
                if id == self.identity.id {
                    continue;
                }
                if let Some(latest) = self.latest_by_peer.lock().get(&id)
                    && latest.at.elapsed() <= REACHABLE_TTL
                    && (latest.report.trouble.is_empty() || !only_serving_peers)
                {
                    peers.push((peer.name, active_revision(&latest.report) >= revision));
                }
            }

            let done = peers.iter().all(|(_, applied)| *applied);
            if done || Instant::now() >= deadline {
                return peers;
            }

            // A new revision is reported immediately, but only polling shows that a peer's report has expired.
            let next_poll = (Instant::now() + POLL_INTERVAL).min(deadline);
            tokio::select! {
                _ = peer_reports.changed() => {}
                _ = local_report.changed() => {}
                () = tokio::time::sleep_until(next_poll) => {}
            }
        }
    }
}
