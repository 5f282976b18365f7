//! What each peer has said about itself in its heartbeats, and which peers count as alive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::{Announcement, Version};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::fitness;
pub(crate) use crate::floating::report::Floating;

/// A peer that has been silent for this long counts as dead.
pub(crate) const SILENCE_MAX: Duration = Duration::from_millis(1500);
/// The cluster's reports come each second. Once one is overdue, heartbeats resume, long before the peer would count as dead.
const REPORT_OVERDUE: Duration = Duration::from_millis(1250);

/// What a peer says about itself. Fields may be added; older releases ignore them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Report {
    /// Random for each process.
    pub(crate) run: u64,
    /// Orders the reports of one run, which may arrive out of order.
    pub(crate) sequence: u64,
    pub(crate) ready: bool,
    pub(crate) addresses: Vec<IpAddr>,
    /// The TTL of its DNS responder; 0 without one.
    pub(crate) ttl_seconds: u32,
    /// The voters of the cluster, as far as it knows.
    pub(crate) voters: BTreeSet<String>,
    pub(crate) floating: Floating,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) fitness: fitness::Report,
    /// `fitness` is left out, because the receiver has acknowledged it. It is most of a report, and rarely changes.
    pub(crate) abridged: bool,
    /// The run and sequence of the receiver's last report that the sender has.
    pub(crate) acknowledged: Option<(u64, u64)>,
}

pub(crate) struct Peers {
    pub(crate) name: String,
    pub(crate) own: Report,
    /// Raft's view, which includes members that this process has never heard.
    pub(crate) reaches_majority: bool,
    /// Whether this peer is stopping, and its entry points no longer accept connections.
    pub(crate) has_closed_ports: bool,
    /// Longer than [`SILENCE_MAX`] where heartbeats are rare.
    pub(crate) silence_max: Duration,
    /// Notified when the members change, or one of them may have other addresses.
    pub(crate) updated: Arc<Notify>,
    /// The first report that had this peer's present readiness, voters and fitness.
    last_change: Option<Report>,
    /// The version that each member had announced before the last heartbeat to which it responded.
    fetched: BTreeMap<String, Version>,
    /// An entry for each other member; `None` until it is heard.
    others: BTreeMap<String, Option<Heard>>,
}

struct Heard {
    report: Report,
    at: Instant,
}

impl Peers {
    pub(crate) fn new(name: String, own: Report) -> Self {
        Self {
            name,
            own,
            reaches_majority: true,
            has_closed_ports: false,
            silence_max: SILENCE_MAX,
            updated: Arc::default(),
            last_change: None,
            fetched: BTreeMap::new(),
            others: BTreeMap::new(),
        }
    }

    pub(crate) fn set_members(&mut self, others: &[String]) {
        if self.others.keys().ne(others) {
            self.updated.notify_one();
        }
        self.fetched.retain(|name, _| others.contains(name));
        self.others.retain(|name, _| others.contains(name));
        for name in others {
            self.others.entry(name.clone()).or_default();
        }
    }

    pub(crate) fn is_member(&self, name: &str) -> bool {
        self.others.contains_key(name)
    }

    /// Takes this peer's newest report, and returns the first sequence that had its readiness, voters and fitness.
    pub(crate) fn unchanged_since(&mut self, report: &Report) -> u64 {
        self.last_change.take_if(|it| {
            (it.ready, &it.voters, &it.fitness) != (report.ready, &report.voters, &report.fitness)
        });
        self.last_change.get_or_insert_with(|| report.clone()).sequence
    }

    /// Counts the cluster's report of a member without addresses as a heartbeat. Returns whether a real one would add nothing.
    pub(crate) fn confirm(&mut self, name: &str, announcement: Announcement, now: Instant) -> bool {
        let (Version::Announced(_), Some(Some(heard))) =
            (announcement.version, self.others.get_mut(name))
        else {
            return false;
        };
        heard.at = heard.at.max(announcement.heard);
        now < announcement.heard + REPORT_OVERDUE
            && self.fetched.get(name) == Some(&announcement.version)
    }

    pub(crate) fn note_fetched(&mut self, name: String, version: Version) {
        self.fetched.insert(name, version);
    }

    /// Prepares this peer's newest report for one member.
    pub(crate) fn address_to(&mut self, name: &str, report: &mut Report) {
        let since = self.unchanged_since(report);
        let Some(Some(Heard { report: theirs, .. })) = self.others.get(name) else { return };
        report.acknowledged = Some((theirs.run, theirs.sequence));
        if theirs.acknowledged.is_some_and(|(run, sequence)| run == report.run && sequence >= since)
        {
            (report.fitness, report.abridged) = (fitness::Report::default(), true);
        }
    }

    /// Records a member's report. Returns whether it affects the election.
    pub(crate) fn hear(&mut self, name: &str, mut report: Report, now: Instant) -> bool {
        let Some(heard) = self.others.get_mut(name) else { return false };
        let known = heard.as_ref().map(|heard| &heard.report);
        if known.is_some_and(|known| known.run == report.run && known.sequence > report.sequence) {
            return false;
        }
        if std::mem::take(&mut report.abridged) {
            // It was meant for this peer's previous run. The next one is complete.
            let Some(known) = known.filter(|known| known.run == report.run) else { return false };
            report.fitness = known.fitness.clone();
        } else {
            self.updated.notify_one();
        }
        let is_news = known.is_none_or(|known| {
            known.ready != report.ready
                || known.floating != report.floating
                || report.fitness.ranks_differently(&known.fitness)
        });
        *heard = Some(Heard { report, at: now });
        is_news
    }

    /// Gives a member that this process has not heard a last report, without making it count as alive.
    pub(crate) fn remember(&mut self, name: &str, report: Report, now: Instant) {
        if let Some(heard) = self.others.get_mut(name).filter(|heard| heard.is_none()) {
            *heard = now.checked_sub(self.silence_max).map(|at| Heard { report, at });
        }
    }

    /// This peer and those that were heard recently.
    pub(crate) fn alive(&self, now: Instant) -> impl Iterator<Item = (&str, &Report)> {
        let others = self.others.iter().filter_map(move |(name, heard)| {
            let heard = heard.as_ref().filter(|heard| now < heard.at + self.silence_max)?;
            Some((name.as_str(), &heard.report))
        });
        others.chain([(self.name.as_str(), &self.own)])
    }

    /// The other members that are not alive, with their last reports.
    pub(crate) fn silent(&self, now: Instant) -> impl Iterator<Item = (&str, Option<&Report>)> {
        let silent = self.others.iter().filter(move |(_, heard)| {
            heard.as_ref().is_none_or(|heard| now >= heard.at + self.silence_max)
        });
        silent.map(|(name, heard)| (name.as_str(), heard.as_ref().map(|heard| &heard.report)))
    }

    /// The newest report of each member that has been heard, and this peer's own.
    pub(crate) fn last_reports(&self, now: Instant) -> impl Iterator<Item = (&str, &Report)> {
        let silent = self.silent(now).filter_map(|(name, report)| Some((name, report?)));
        self.alive(now).chain(silent)
    }

    /// Whether this peer has lost at least half of the members. Heartbeats show it sooner than Raft.
    pub(crate) fn is_isolated(&self, now: Instant) -> bool {
        let lost = self.silent(now).filter(|(_, report)| report.is_some()).count();
        !self.reaches_majority || 2 * lost > self.others.len()
    }

    /// The public addresses of the ready peers.
    pub(crate) fn ready_addresses(&self, now: Instant) -> BTreeSet<IpAddr> {
        let ready = self.alive(now).filter(|(_, report)| report.ready);
        ready.flat_map(|(_, report)| report.addresses.iter().copied()).collect()
    }

    /// How long resolvers may cache this peer's addresses; `None` if waiting would send no client elsewhere.
    pub(crate) fn withdrawal_time(&self, now: Instant) -> Option<Duration> {
        let has_successor = self.alive(now).any(|(name, report)| {
            name != self.name && report.ready && !report.addresses.is_empty()
        });
        let heard = self.others.values().flatten().map(|heard| &heard.report);
        let ttl = heard.chain([&self.own]).map(|report| report.ttl_seconds).max()?;
        (has_successor && ttl > 0 && !self.own.addresses.is_empty())
            .then(|| Duration::from_secs(ttl.into()))
    }
}

fn is_default(report: &fitness::Report) -> bool {
    *report == fitness::Report::default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fitness_is_repeated_until_the_receiver_has_acknowledged_it() {
        let now = Instant::now();
        let start = |name: &str, other: &str, run| {
            let mut peers = Peers::new(name.to_owned(), Report { run, ..Report::default() });
            peers.set_members(&[other.to_owned()]);
            peers
        };
        let send = |from: &mut Peers, to: &mut Peers| {
            from.own.sequence += 1;
            let mut report = from.own.clone();
            from.address_to(&to.name, &mut report);
            to.hear(&from.name, report.clone(), now);
            report.abridged
        };
        let (mut a, mut b) = (start("a", "b", 1), start("b", "a", 2));
        for drained in [false, true] {
            a.own.fitness.drained = drained;
            assert!(!send(&mut a, &mut b));
            assert!(!send(&mut a, &mut b));
            send(&mut b, &mut a);
            assert!(send(&mut a, &mut b));
            assert_eq!(b.alive(now).any(|(_, report)| report.fitness.drained), drained);
        }
        b = start("b", "a", 3);
        assert!(send(&mut a, &mut b));
        assert_eq!(b.alive(now).count(), 1);
        send(&mut b, &mut a);
        assert!(!send(&mut a, &mut b));
    }

    #[test]
    fn reports_replace_heartbeats_only_while_they_are_recent_and_announce_nothing_new() {
        let (start, mut peers) = (Instant::now(), Peers::new("a".to_owned(), Report::default()));
        let now = start + 10 * SILENCE_MAX;
        let heard = |version| Announcement { version, is_reachable: true, heard: now };
        peers.set_members(&["b".to_owned()]);
        peers.hear("b", Report::default(), start);
        for version in [Version::Unknown, Version::Unannounced] {
            peers.note_fetched("b".to_owned(), version);
            assert!(!peers.confirm("b", heard(version), now));
            assert_eq!(peers.alive(now).count(), 1);
        }
        peers.note_fetched("b".to_owned(), Version::Announced(1));
        assert!(peers.confirm("b", heard(Version::Announced(1)), now));
        assert!(!peers.confirm("b", heard(Version::Announced(2)), now));
        assert!(!peers.confirm("b", heard(Version::Announced(1)), now + REPORT_OVERDUE));
        assert_eq!([now, now + SILENCE_MAX].map(|at| peers.alive(at).count()), [2, 1]);
    }

    fn report(last: u8, ready: bool, sequence: u64) -> Report {
        let addresses = vec![IpAddr::from([192, 0, 2, last])];
        Report { ready, sequence, addresses, ttl_seconds: last.into(), ..Report::default() }
    }

    fn answers(peers: &Peers, now: Instant) -> Vec<String> {
        crate::dns::answers::select(peers, now)
            .iter()
            .map(|ip| ip.to_string().replace("192.0.2.", ""))
            .collect()
    }

    #[test]
    fn answers_name_the_ready_members_and_are_never_empty() {
        let now = Instant::now();
        let mut peers = Peers::new("a".to_owned(), report(1, true, 0));
        peers.set_members(&["b".to_owned(), "c".to_owned()]);
        peers.hear("b", report(2, true, 1), now);
        peers.hear("c", report(3, false, 5), now);
        peers.hear("c", report(3, true, 4), now);
        peers.hear("stranger", report(4, true, 1), now);
        assert_eq!(answers(&peers, now), ["1", "2"]);
        assert_eq!(answers(&peers, now + SILENCE_MAX), ["1"]);
        assert_eq!(peers.withdrawal_time(now), Some(Duration::from_secs(3)));
        assert_eq!(peers.withdrawal_time(now + SILENCE_MAX), None);

        peers.own.ready = false;
        assert_eq!(answers(&peers, now), ["2"]);
        peers.set_members(&["c".to_owned()]);
        assert_eq!(answers(&peers, now), ["1", "3"]);
        peers.hear("c", Report { run: 9, ..report(3, true, 1) }, now);
        assert_eq!(answers(&peers, now), ["3"]);
    }
}
