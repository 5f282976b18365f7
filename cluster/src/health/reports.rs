//! Exchanges status reports with the other peers, derives which are reachable, and waits until all have applied a revision.
//!
//! Both peers of a pair call, because a peer port may be closed in one direction, and only a caller can measure a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use pontoon_state::command::Revision;
use pontoon_state::level;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::condition::Health;
use super::divergence::Divergence;
use crate::common::host::Host;
use crate::common::peer_clocks::PeerClocks;
use crate::common::timing::{Slowest, Timing};
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::raft::{Raft, membership, observe};
use crate::protocol::codec::{self, proto};
use crate::protocol::status::{
    Announcement, LastReport, PeerStatus, Role, Status, Version, active_revision, is_same_status,
    report_to,
};
use crate::storage::identity::Identity;
use crate::storage::log::LogStore;
use crate::storage::replicated::AppliedState;
use crate::transport::client::{Failure, Link, Links};

/// A peer heard of this lately is reachable.
const REACHABLE_TTL: Duration = Duration::from_secs(3);
const EXCHANGE_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two exchanges that [`Reports::probe`] asks for.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A peer is silent if it has not answered after this, plus one election timeout. A later answer still counts.
const SILENT_AFTER: Duration = Duration::from_millis(500);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(15);
/// Shortest time between two exchanges, however often what this peer reports changes.
const EXCHANGE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// How often whoever waits for all peers looks whether one has become unreachable.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Limits on what this peer reports while its previous process still runs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Predecessor {
    /// The level that it supports, until it can no longer be needed as a fallback.
    pub(crate) level: Option<u32>,
    /// The revision that its connections are subject to.
    pub(crate) revision: Option<u64>,
}

pub(crate) struct Reports {
    identity: Identity,
    release: String,
    advertise: String,
    hold_level: Option<u32>,
    predecessor: Mutex<Predecessor>,
    timing: Arc<Timing>,
    host: Arc<dyn Host>,
    clocks: Arc<PeerClocks>,
    raft: Raft,
    log: LogStore,
    shared: Arc<AppliedState>,
    links: Arc<Links>,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    divergence: Arc<Divergence>,
    health: Arc<Health>,
    /// What the others have reported last.
    seen: Mutex<BTreeMap<u64, LastReport>>,
    /// Peers with which the last handshake has failed.
    untrusted: Mutex<BTreeSet<u64>>,
    /// Peers whose rejection of this one has been logged.
    mismatched: Mutex<BTreeSet<u64>>,
    /// Reports of this peer.
    count: AtomicU64,
    /// Changes with each report of another peer.
    heard: watch::Sender<()>,
    /// See [`crate::Cluster::status_changes`].
    status_changed: watch::Sender<()>,
    /// See [`crate::Cluster::announcement_changes`].
    announced: watch::Sender<()>,
    probed: Notify,
}

impl LastReport {
    fn is_reachable(&self) -> bool {
        !self.silent && self.at.elapsed() <= REACHABLE_TTL
    }
}

impl Reports {
    pub(crate) fn new(
        base: &PeerContext,
        divergence: Arc<Divergence>,
        health: Arc<Health>,
    ) -> Self {
        Self {
            identity: base.identity.clone(),
            release: base.options.release.clone(),
            advertise: base.options.advertise.clone(),
            hold_level: base.options.hold_level,
            predecessor: Mutex::default(),
            timing: Arc::clone(&base.timing),
            host: Arc::clone(&base.host),
            clocks: Arc::clone(&base.clocks),
            raft: base.raft.clone(),
            log: base.log.clone(),
            shared: Arc::clone(&base.shared),
            links: Arc::clone(&base.links),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            divergence,
            health,
            seen: Mutex::default(),
            untrusted: Mutex::default(),
            mismatched: Mutex::default(),
            count: AtomicU64::new(0),
            heard: watch::Sender::default(),
            status_changed: watch::Sender::default(),
            announced: watch::Sender::default(),
            probed: Notify::new(),
        }
    }

    /// Changes with each report of another peer.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.heard.subscribe()
    }

    pub(crate) fn status_changes(&self) -> watch::Receiver<()> {
        self.status_changed.subscribe()
    }

    pub(crate) fn announcement_changes(&self) -> watch::Receiver<()> {
        self.announced.subscribe()
    }

    pub(crate) fn notify_status_change(&self) {
        self.status_changed.send_replace(());
        self.announced.send_replace(());
    }

    pub(crate) fn announcements(&self, topic: &str) -> BTreeMap<String, Announcement> {
        let (members, seen) = (membership(&self.raft), self.seen.lock());
        let mut heard: Vec<_> =
            members.nodes().filter_map(|(id, peer)| Some((&peer.name, seen.get(id)?))).collect();
        // While a peer replaces its former self, both have one name. The later entry wins.
        heard.sort_unstable_by_key(|(_, seen)| seen.at);
        let announcements = heard.into_iter().map(|(name, seen)| {
            let (version, is_reachable) = (Version::of(&seen.report, topic), seen.is_reachable());
            (name.clone(), Announcement { version, is_reachable, heard: seen.at })
        });
        announcements.collect()
    }

    pub(crate) fn change_predecessor(&self, change: impl FnOnce(&mut Predecessor)) {
        change(&mut self.predecessor.lock());
        self.health.notify_change();
    }

    fn hold_level(&self) -> Option<u32> {
        self.hold_level.into_iter().chain(self.predecessor.lock().level).min()
    }

    /// Brings the next exchange forward.
    pub(crate) fn probe(&self) {
        self.probed.notify_one();
    }

    /// Peers that have been heard lately, and answered when they were last asked.
    pub(crate) fn reachable(&self) -> Vec<u64> {
        let seen = self.seen.lock();
        seen.iter().filter(|(_, seen)| seen.reachable && !seen.silent).map(|(id, _)| *id).collect()
    }

    /// The peers that have not answered when they were last asked.
    fn silent(&self) -> Vec<u64> {
        self.seen.lock().iter().filter(|(_, seen)| seen.silent).map(|(id, _)| *id).collect()
    }

    /// Whether most voters answer this peer, and report that their own calls to it fail.
    pub(crate) fn is_inbound_blocked(&self) -> bool {
        let voters: Vec<u64> = membership(&self.raft).voter_ids().collect();
        let failing = self.current(|id, seen| {
            (voters.contains(&id) && seen.report.silent.contains(&self.identity.id)).then_some(())
        });
        2 * failing.len() > voters.len()
    }

    pub(crate) fn own_report(&self) -> proto::Report {
        // The number is taken first: what has a higher one is at least as new.
        let number = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        let progress = self.shared.progress();
        let report = report_to(&self.health.report().borrow(), &self.release, progress.revision);
        let (confirmed, clock) = (self.lead.leads(), self.health.findings().borrow().clock);
        let revision_max = self.predecessor.lock().revision.unwrap_or(u64::MAX);
        proto::Report {
            revision: report.revision.min(revision_max),
            plan_revision: report.plan_revision.min(revision_max),
            boot: self.identity.boot,
            number,
            ready: report.ready && self.health.unready().is_none(),
            applied: progress.applied.map(|applied| codec::log_id_to(&applied.id)),
            hash: progress.applied.map_or(0, |applied| applied.hash),
            checkpoint: progress.checkpoint.map(|checkpoint| checkpoint.message()),
            trouble: self.health.trouble().unwrap_or_default(),
            wall_ms: Some(self.host.wall_clock_ms()),
            sync_us: u64::try_from(self.timing.sync().as_micros()).unwrap_or(u64::MAX),
            confirmed,
            sees_quorum: Some(confirmed || self.any_current(|report| report.confirmed)),
            unfit: self.health.unfit().unwrap_or_default(),
            clock_skew_ms: clock.skew_ms(),
            election_timeout_ms: u64::try_from(self.timing.election().as_millis())
                .unwrap_or(u64::MAX),
            timing_warning: self.timing.warning().unwrap_or_default(),
            silent: self.silent(),
            address: self.advertise.clone(),
            held_level: self.hold_level().unwrap_or(0),
            ..report
        }
    }

    /// Reads the recent reports of the members that share this peer's history.
    fn current<T>(&self, read: impl Fn(u64, &LastReport) -> Option<T>) -> Vec<T> {
        let members = membership(&self.raft);
        let seen = self.seen.lock();
        let current = seen.iter().filter(|(id, seen)| {
            seen.at.elapsed() <= REACHABLE_TTL
                && members.get_node(id).is_some()
                && !self.divergence.has_diverged(**id)
        });
        current.filter_map(|(id, seen)| read(*id, seen)).collect()
    }

    fn any_current(&self, holds: impl Fn(&proto::Report) -> bool) -> bool {
        !self.current(|_, seen| holds(&seen.report).then_some(())).is_empty()
    }

    /// Whether this peer, or one that it hears, knows of a leader with a quorum. An older release does not say.
    pub(crate) fn quorum_exists(&self) -> bool {
        self.lead.leads() || self.any_current(|report| report.sees_quorum.unwrap_or(report.ready))
    }

    /// Whether so many voters report a disk that takes no writes that the rest is no quorum.
    pub(crate) fn most_disks_fail(&self) -> bool {
        let voters: Vec<u64> = membership(&self.raft).voter_ids().collect();
        let mut failing = self.current(|id, LastReport { report, .. }| {
            (!report.trouble.is_empty() && !report.unfit.is_empty()).then_some(id)
        });
        failing.extend(self.log.has_trouble().then_some(self.identity.id));
        2 * voters.iter().filter(|id| !failing.contains(id)).count() <= voters.len()
    }

    /// The peer that has applied the most, and its index.
    pub(crate) fn most_advanced(&self) -> Option<(u64, u64)> {
        let applied = self.current(|id, seen| Some((id, seen.report.applied?.index)));
        applied.into_iter().max_by_key(|(_, index)| *index)
    }

    pub(crate) fn slowest(&self) -> Slowest {
        let voters: Vec<u64> = membership(&self.raft).voter_ids().collect();
        // Only a leader follows the others' timeouts: they would otherwise hold each other's up.
        let is_elected = self.lead.elected_term().is_some();
        let measured = self.current(|id, LastReport { report, round_trips, .. }| {
            let election_ms = if is_elected { report.election_timeout_ms } else { 0 };
            voters.contains(&id).then(|| Slowest {
                round_trip: round_trips.median().unwrap_or_default(),
                sync: Duration::from_micros(report.sync_us),
                election: Duration::from_millis(election_ms),
            })
        });
        let own = Slowest { sync: self.timing.sync(), ..Slowest::default() };
        measured.into_iter().fold(own, |slowest, other| Slowest {
            round_trip: slowest.round_trip.max(other.round_trip),
            sync: slowest.sync.max(other.sync),
            election: slowest.election.max(other.election),
        })
    }

    /// The round trip to the farthest reachable peer, without the delays of a busy machine.
    pub(crate) fn distance(&self) -> Duration {
        self.current(|_, seen| seen.round_trips.shortest()).into_iter().max().unwrap_or_default()
    }

    pub(crate) fn round_trip(&self, id: u64) -> Option<Duration> {
        self.seen.lock().get(&id)?.round_trips.median()
    }

    /// Why a peer should not lead, by its last report.
    pub(crate) fn unfit(&self, id: u64) -> Option<String> {
        let seen = self.seen.lock();
        let proto::Report { unfit, trouble, .. } = &seen.get(&id)?.report;
        [unfit, trouble].into_iter().find(|reason| !reason.is_empty()).cloned()
    }

    /// Takes the report in another peer's request; returns whether it contradicts this peer's history.
    pub(crate) fn receive(&self, peer: u64, report: proto::Report) -> bool {
        let contradicts = self.divergence.contradicts(&report);
        if contradicts {
            self.health.note_history(peer, true);
        }
        self.record_report(peer, report);
        contradicts
    }

    fn silent_after(&self) -> Duration {
        SILENT_AFTER + self.timing.election()
    }

    /// Whether a peer answers now.
    pub(crate) async fn responds(&self, id: u64) -> bool {
        let Some(link) = self.contacts.link(id) else { return false };
        let request =
            proto::ExchangeRequest { report: Some(self.own_report()), ..Default::default() };
        let answer = link.exchange(request, self.silent_after()).await;
        answer.map(|response| response.report.map(|report| self.record_report(id, report))).is_ok()
    }

    /// Notes what another peer reports. Requests and answers may overtake each other.
    fn record_report(&self, peer: u64, mut report: proto::Report) {
        // It has called itself, to see whether it runs twice.
        if peer == self.identity.id {
            return;
        }
        self.links.note_return(peer, &report.address);
        let at = Instant::now();
        let mut seen = self.seen.lock();
        let before = seen.remove(&peer);
        let back = before.as_ref().is_some_and(|before| !before.reachable);
        // A peer that calls may still be deaf: only its answer, or its restart, ends its silence.
        let silent = before
            .as_ref()
            .is_some_and(|before| before.silent && before.report.boot == report.boot);
        let round_trips =
            before.as_ref().map(|before| before.round_trips.clone()).unwrap_or_default();
        // Starts have no order: one from a copy of the data may have a lower number.
        if let Some(LastReport { report: before, .. }) = &before
            && before.boot == report.boot
            && before.number > report.number
        {
            report.clone_from(before);
        }
        let same_status = before.filter(|before| {
            before.is_reachable() != silent && is_same_status(&before.report, &report)
        });
        let has_announced =
            same_status.as_ref().is_some_and(|it| it.report.versions != report.versions);
        seen.insert(peer, LastReport { report, at, reachable: true, silent, round_trips });
        drop(seen);
        self.heard.send_replace(());
        if same_status.is_none() {
            self.notify_status_change();
        } else if has_announced {
            self.announced.send_replace(());
        }
        if silent {
            self.probe();
        }
        if back {
            tracing::info!(peer = %self.contacts.name(peer), "peer is reachable again");
        }
    }

    /// Tells one peer, and hears from it; gives its id back.
    async fn exchange(&self, id: u64, link: Link) -> u64 {
        let report = Some(self.own_report());
        let request = proto::ExchangeRequest {
            report,
            target_name: self.contacts.name(id),
            ..Default::default()
        };
        let set_silent = |silent| {
            if let Some(seen) = self.seen.lock().get_mut(&id)
                && std::mem::replace(&mut seen.silent, silent) != silent
            {
                self.notify_status_change();
            }
        };
        let asked = Instant::now();
        let mut call = std::pin::pin!(link.report(request, EXCHANGE_TIMEOUT));
        let answer = match tokio::time::timeout(self.silent_after(), call.as_mut()).await {
            Ok(answer) => answer,
            Err(_late) => {
                set_silent(true);
                call.await
            }
        };
        set_silent(answer.is_err());
        let has_trust_changed = if matches!(answer, Err(Failure::Untrusted(_))) {
            self.untrusted.lock().insert(id)
        } else {
            self.untrusted.lock().remove(&id)
        };
        if has_trust_changed {
            self.notify_status_change();
        }
        match answer {
            Err(error) if error.is_mismatch() && self.mismatched.lock().insert(id) => {
                tracing::error!(peer = %self.contacts.name(id), %error, "check what runs at the address of a peer");
            }
            Ok(response) => {
                self.mismatched.lock().remove(&id);
                if let Some(report) = response.report {
                    let differs = response.contradicts || self.divergence.contradicts(&report);
                    self.health.note_history(id, differs);
                    self.clocks.note(id, report.wall_ms, asked);
                    self.record_report(id, report);
                    if let Some(seen) = self.seen.lock().get_mut(&id) {
                        seen.round_trips.push(asked.elapsed());
                    }
                }
            }
            Err(error) => {
                tracing::debug!(peer = %self.contacts.name(id), %error, "peer does not respond");
            }
        }
        id
    }

    /// Tells the others how this peer is, at each change and each second, and hears how they are. Each peer has one
    /// exchange at a time, and none waits for that of another.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut report, mut cluster) = (self.health.report(), self.lead.view());
        let mut running = FuturesUnordered::new();
        // Peers with an exchange on its way, and whether there has been news since.
        let mut busy: BTreeMap<u64, bool> = BTreeMap::new();
        loop {
            report.mark_unchanged();
            cluster.mark_unchanged();
            let round = Instant::now();
            let members = self.contacts.members();
            let voters = members.iter().filter(|(_, (_, role))| *role == Role::Voter);
            self.clocks
                .set_members(voters.map(|(id, _)| *id).collect(), |id| members.contains_key(&id));
            for (id, (peer, _)) in members {
                self.links.note_member(id, &peer);
                if id == self.identity.id {
                    continue;
                }
                if let Some(news) = busy.get_mut(&id) {
                    *news = true;
                } else if let Some(link) = self.contacts.link(id) {
                    busy.insert(id, false);
                    running.push(self.exchange(id, link));
                }
            }
            // Either there is news, also of who is in the cluster, or a second has gone by.
            let next = async {
                tokio::time::sleep(EXCHANGE_INTERVAL_MIN).await;
                let probed = async {
                    tokio::time::sleep_until(round + PROBE_INTERVAL).await;
                    self.probed.notified().await;
                };
                tokio::select! {
                    () = probed => {}
                    _ = report.changed() => {}
                    _ = cluster.changed() => {}
                    () = tokio::time::sleep_until(round + EXCHANGE_INTERVAL) => {}
                }
            };
            tokio::pin!(next);
            loop {
                tokio::select! {
                    () = &mut next => break,
                    Some(id) = running.next() => {
                        if busy.remove(&id) == Some(true) && let Some(link) = self.contacts.link(id) {
                            busy.insert(id, false);
                            running.push(self.exchange(id, link));
                        }
                    }
                }
            }
            let members = self.contacts.members();
            self.links.keep(|id| members.contains_key(&id));
        }
    }

    /// Signals the changes of the status that no report brings: those of this peer, and the loss of another.
    pub(crate) async fn watch_status(self: Arc<Self>) {
        let (mut report, mut view) = (self.health.report(), self.lead.view());
        let mut applied = self.shared.applied();
        let (mut last_own, mut last_cluster) = (proto::Report::default(), None);
        loop {
            let (own, cluster) =
                (self.own_report(), Some((self.shared.level(), self.settled_voters())));
            if !is_same_status(&own, &last_own) || cluster != last_cluster {
                self.notify_status_change();
            }
            (last_own, last_cluster) = (own, cluster);
            self.note_lost();
            let oldest = self.seen.lock().values().filter(|it| it.reachable).map(|it| it.at).min();
            let next_loss = oldest.unwrap_or_else(Instant::now) + REACHABLE_TTL;
            tokio::select! {
                Ok(()) = view.changed() => self.notify_status_change(),
                Ok(()) = report.changed() => {}
                Ok(()) = applied.changed() => {}
                () = tokio::time::sleep_until(next_loss + EXCHANGE_INTERVAL_MIN) => {}
            }
        }
    }

    fn note_lost(&self) {
        let mut lost = Vec::new();
        for (id, seen) in self.seen.lock().iter_mut() {
            if seen.reachable && seen.at.elapsed() > REACHABLE_TTL {
                seen.reachable = false;
                lost.push(*id);
            }
        }
        for id in lost {
            tracing::warn!(peer = %self.contacts.name(id), "peer is lost");
            self.notify_status_change();
        }
    }

    /// The members that keep the feature level below what they support, each with its limit.
    pub(crate) fn level_holds(&self) -> Vec<(String, u32)> {
        let mut holds = self.current(|id, LastReport { report, .. }| {
            (1..report.level).contains(&report.held_level).then_some((id, report.held_level))
        });
        holds.extend(
            self.hold_level()
                .filter(|held| *held < level::OWN)
                .map(|held| (self.identity.id, held)),
        );
        holds.into_iter().map(|(id, held)| (self.contacts.name(id), held)).collect()
    }

    /// The lowest level that a member supports or holds; none while one of them has not been heard of lately.
    pub(crate) fn lowest_level(&self) -> Option<u32> {
        let seen = self.seen.lock();
        let level = |id: &u64| match seen.get(id) {
            _ if *id == self.identity.id => {
                Some(self.hold_level().unwrap_or(level::OWN).min(level::OWN))
            }
            Some(seen) if seen.at.elapsed() <= REACHABLE_TTL => {
                Some(match seen.report.held_level {
                    0 => seen.report.level.max(1),
                    held => held.min(seen.report.level),
                })
            }
            _ => None,
        };
        let levels: Option<Vec<u32>> = self.contacts.members().keys().map(level).collect();
        levels?.into_iter().min()
    }

    /// Waits until every reachable peer has applied a revision.
    pub(crate) async fn wait_all(
        &self,
        revision: Revision,
        limit: Duration,
        skip_troubled: bool,
    ) -> Vec<(String, bool)> {
        let deadline = Instant::now() + limit;
        let (mut heard, mut report) = (self.heard.subscribe(), self.health.report());
        loop {
            let own = active_revision(&self.own_report()) >= revision;
            let mut peers = vec![(self.identity.name.clone(), own)];
            for (id, (peer, _)) in self.contacts.members() {
                if id == self.identity.id {
                    continue;
                }
                if let Some(seen) = self.seen.lock().get(&id)
                    && seen.at.elapsed() <= REACHABLE_TTL
                    && (seen.report.trouble.is_empty() || !skip_troubled)
                {
                    peers.push((peer.name, active_revision(&seen.report) >= revision));
                }
            }
            let done = peers.iter().all(|(_, applied)| *applied);
            if done || Instant::now() >= deadline {
                return peers;
            }
            // Each peer tells at once; whether one has become unreachable is looked at from time to time.
            let look = (Instant::now() + POLL_INTERVAL).min(deadline);
            tokio::select! {
                _ = heard.changed() => {}
                _ = report.changed() => {}
                () = tokio::time::sleep_until(look) => {}
            }
        }
    }

    /// Whose votes count whatever happens next. A change of voters takes two steps, and until both are committed a majority
    /// of the old ones is needed as well: who has come has no full vote yet, and who goes none any more.
    fn settled_voters(&self) -> BTreeSet<u64> {
        let newest = membership(&self.raft);
        let mut sets = newest.membership().get_joint_config().clone();
        if self.lead.leads() {
            let committed = &self.shared.read().membership;
            sets.extend(committed.membership().get_joint_config().iter().cloned());
        }
        let all = sets.into_iter().reduce(|one, other| &one & &other);
        all.unwrap_or_default()
    }

    pub(crate) fn status(&self) -> Status {
        let own = self.own_report();
        // Once Raft has ended, what it knew last stays there for ever; and who has lost the others leads until it hears of
        // another leader.
        let leader = self
            .contacts
            .leader()
            .filter(|id| !self.lead.failed() && (*id != self.identity.id || self.lead.leads()));
        let mut peers = Vec::new();
        let voters = self.settled_voters();
        for (id, (peer, _)) in self.contacts.members() {
            let seen = self.seen.lock().get(&id).cloned();
            let reachable =
                id == self.identity.id || seen.as_ref().is_some_and(LastReport::is_reachable);
            let round_trip = seen.as_ref().and_then(|seen| seen.round_trips.median());
            let seen = seen.map(|seen| (seen.report, seen.at));
            let seen =
                if id == self.identity.id { Some((own.clone(), Instant::now())) } else { seen };
            let since = seen.as_ref().map(|(_, at)| at.elapsed());
            let report = seen.map(|(report, _)| report).unwrap_or_default();
            let revision = active_revision(&report);
            let files = report.files.into_iter().map(|file| (file.name, file.digest));
            let says = report.wall_ms.is_some();
            peers.push(PeerStatus {
                round_trip,
                untrusted: self.untrusted.lock().contains(&id),
                sync: says.then(|| Duration::from_micros(report.sync_us)),
                election_timeout: says.then(|| Duration::from_millis(report.election_timeout_ms)),
                timing_warning: Some(report.timing_warning).filter(|warning| !warning.is_empty()),
                clock_offset_ms: self.clocks.offset_ms(id),
                clock_skew_ms: Some(report.clock_skew_ms).filter(|skew| *skew != 0),
                name: peer.name,
                address: peer.address,
                role: if voters.contains(&id) { Role::Voter } else { Role::Learner },
                leader: leader == Some(id),
                reachable,
                last_contact_ms: since.and_then(|since| u64::try_from(since.as_millis()).ok()),
                revision,
                plan_digest: report.plan_digest,
                release: report.release,
                level: if since.is_some() { report.level.max(1) } else { 0 },
                ready: report.ready,
                files: files.collect(),
                providers: report.providers.into_iter().collect(),
                trouble: Some(report.trouble).filter(|trouble| !trouble.is_empty()),
            });
        }
        peers.sort_by(|one, other| one.name.cmp(&other.name));
        let progress = self.shared.progress();
        Status {
            id: progress.cluster_id(),
            hash: (own.hash != 0).then(|| format!("{:016x}", own.hash)),
            name: self.identity.name.clone(),
            leader: leader.map(|id| self.contacts.name(id)),
            term: observe(&self.raft, |metrics| metrics.current_term),
            level: self.shared.level(),
            revision: active_revision(&own),
            committed: progress.revision_at(self.log.committed()),
            plan_digest: own.plan_digest,
            ready: own.ready,
            peers,
        }
    }
}
