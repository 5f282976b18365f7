//! Which of the other peers lend, and the summary of that which requests read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use crate::limits::share::Absence;

/// Seconds between two probes of the peers that do not respond.
pub(super) const PROBE_INTERVAL: f64 = 0.1;
/// Seconds for which they are probed after the last round, or after a peer has become reachable or unreachable.
const PROBE_PERIOD: f64 = 10.0;
/// Seconds for which the tokens of a peer that has exited may be used. It may be back by then without being reachable.
pub(crate) const HANDOVER_LIFETIME: f64 = 30.0;

/// What limiters know of the other peers. Times are in seconds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Conditions {
    /// Of a call, and of the retries for one request.
    pub(crate) timeout: f64,
    pub(crate) round_trip: f64,
    /// The longest time for which a peer has not been responding.
    pub(crate) outage: f64,
    /// When the first of the peers that do not respond has failed; infinite while all respond.
    pub(crate) complete_until: f64,
    /// Those peers, if the others are a majority.
    pub(crate) absence: Option<Absence>,
    /// This peer's part of the tokens that a peer has handed over at its exit.
    pub(crate) inherited: f64,
    /// A peer runs a release that does not lend.
    pub(crate) is_mixed: bool,
}

/// [`Conditions`] that are read without a lock. The bound of a limiter that yields does not depend on a consistent read.
#[derive(Default)]
pub(crate) struct SharedConditions {
    timeout: AtomicU64,
    round_trip: AtomicU64,
    outage: AtomicU64,
    complete_until: AtomicU64,
    absent_parts: AtomicU64,
    absent_since: AtomicU64,
    inherited: AtomicU64,
    is_mixed: AtomicBool,
}

impl SharedConditions {
    /// `None` while no other peer is known.
    pub(crate) fn load(&self) -> Option<Conditions> {
        let load = |bits: &AtomicU64| f64::from_bits(bits.load(Relaxed));
        let timeout = load(&self.timeout);
        (timeout > 0.0).then(|| Conditions {
            timeout,
            round_trip: load(&self.round_trip),
            outage: load(&self.outage),
            complete_until: load(&self.complete_until),
            absence: Some(load(&self.absent_parts))
                .filter(|parts| *parts > 0.0)
                .map(|parts| Absence { parts, since: load(&self.absent_since) }),
            inherited: load(&self.inherited),
            is_mixed: self.is_mixed.load(Relaxed),
        })
    }

    pub(super) fn store(&self, conditions: &Conditions) {
        self.round_trip.store(conditions.round_trip.to_bits(), Relaxed);
        self.outage.store(conditions.outage.to_bits(), Relaxed);
        self.complete_until.store(conditions.complete_until.to_bits(), Relaxed);
        if let Some(absence) = conditions.absence {
            self.absent_since.store(absence.since.to_bits(), Relaxed);
        }
        self.absent_parts.store(conditions.absence.map_or(0.0, |it| it.parts).to_bits(), Relaxed);
        self.inherited.store(conditions.inherited.to_bits(), Relaxed);
        self.is_mixed.store(conditions.is_mixed, Relaxed);
        self.timeout.store(conditions.timeout.to_bits(), Relaxed);
    }
}

/// Another member of the cluster.
#[derive(Debug, Clone)]
pub struct Peer {
    pub name: String,
    /// The feature level of its release, or 0 if that is not known.
    pub level: u32,
    /// Its reports arrive. A change only starts probes, whose responses decide whether it lends.
    pub is_reachable: bool,
}

impl Peer {
    /// Loans leave no replicated state and are safe beside leases, so the cluster's own level does not matter.
    fn lends(&self) -> bool {
        self.level == 0 || self.level >= 5
    }
}

#[derive(Clone, Copy, Default)]
struct Lender {
    is_reachable: bool,
    /// Since this process has started, or the peer has become unreachable.
    has_responded: bool,
    /// Rounds leave it out until it responds to a probe.
    failing_since: Option<f64>,
}

impl Lender {
    fn needs_probe(&self) -> bool {
        !self.has_responded || self.failing_since.is_some()
    }
}

struct Handover {
    peer: String,
    boot: u64,
    at: f64,
}

#[derive(Default)]
pub(super) struct Lenders {
    by_name: BTreeMap<String, Lender>,
    /// All other members, including those that do not lend.
    pub(super) others: usize,
    pub(super) timeout: f64,
    pub(super) round_trip: f64,
    /// How long the last round took to which all responded.
    pub(super) latency: f64,
    handover: Option<Handover>,
    probes_until: Option<f64>,
    probed_at: Option<f64>,
}

impl Lenders {
    pub(super) fn set_peers(&mut self, peers: Vec<Peer>, now: f64) {
        self.others = peers.len();
        let known = std::mem::take(&mut self.by_name);
        for peer in peers.into_iter().filter(Peer::lends) {
            let mut lender = known.get(&peer.name).copied().unwrap_or_default();
            if lender.is_reachable != peer.is_reachable {
                lender.is_reachable = peer.is_reachable;
                lender.has_responded &= peer.is_reachable;
                self.keep_probing(now);
            }
            self.by_name.insert(peer.name, lender);
        }
        self.handover.take_if(|handover| !self.by_name.contains_key(&handover.peer));
    }

    pub(super) fn conditions(&self, now: f64) -> Conditions {
        if self.others == 0 {
            return Conditions::default();
        }
        let complete_until = self.failures().fold(f64::INFINITY, f64::min);
        let inherits = self.handover.as_ref().is_some_and(|it| now < it.at + HANDOVER_LIFETIME);
        Conditions {
            timeout: self.timeout,
            round_trip: self.round_trip,
            outage: now - complete_until.min(now),
            complete_until,
            absence: self.absence(),
            inherited: if inherits { 1.0 / self.others as f64 } else { 0.0 },
            is_mixed: self.by_name.len() < self.others,
        }
    }

    /// Since when each peer fails that does.
    fn failures(&self) -> impl Iterator<Item = f64> {
        self.by_name.values().filter_map(|lender| lender.failing_since)
    }

    /// A peer that does not lend cannot show that it is present, so it does not count for the majority.
    fn absence(&self) -> Option<Absence> {
        let since = self.failures().reduce(f64::max)?;
        let absent = self.failures().count();
        let members = self.others + 1;
        let responsive = self.by_name.len() + 1 - absent;
        let parts = absent as f64 / (members - absent) as f64;
        (2 * responsive > members).then_some(Absence { parts, since })
    }

    pub(super) fn responsive(&self) -> Vec<String> {
        self.names(|lender| lender.failing_since.is_none())
    }

    pub(super) fn keep_probing(&mut self, now: f64) {
        self.probes_until = Some(now + PROBE_PERIOD);
    }

    /// A failing peer that calls may be back. One that `borrows` may get the tokens of any failing peer, so this peer has to
    /// notice their return too. Returns whether probes are needed.
    pub(super) fn probe_after_call(&mut self, peer: &str, borrows: bool, now: f64) -> bool {
        let is_failing = self.by_name.get(peer).is_some_and(|it| it.failing_since.is_some());
        let is_needed = is_failing || (borrows && self.failures().next().is_some());
        if is_needed {
            self.keep_probing(now);
        }
        is_needed
    }

    pub(super) fn is_probing(&self, now: f64) -> bool {
        now < self.probes_until.unwrap_or(PROBE_PERIOD)
            && self.by_name.values().any(Lender::needs_probe)
    }

    /// The peers to probe now. The first probe of a new process also shows the others that it is back.
    pub(super) fn take_probes(&mut self, now: f64) -> Vec<String> {
        if !self.is_probing(now) || self.probed_at.is_some_and(|at| now < at + PROBE_INTERVAL) {
            return Vec::new();
        }
        self.probed_at = Some(now);
        self.names(Lender::needs_probe)
    }

    fn names(&self, is_wanted: fn(&Lender) -> bool) -> Vec<String> {
        let wanted = self.by_name.iter().filter(|(_, lender)| is_wanted(lender));
        wanted.map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn record_response(&mut self, peer: &str, boot: u64) {
        self.record_call(peer, boot);
        if let Some(lender) = self.by_name.get_mut(peer) {
            lender.has_responded = true;
            lender.failing_since = None;
        }
    }

    /// A late probe must not undo the success of a newer one.
    pub(super) fn record_failed_probe(&mut self, peer: &str, since: f64) {
        if self.by_name.get(peer).is_some_and(|lender| !lender.has_responded) {
            self.record_failure(peer, since);
        }
    }

    pub(super) fn record_failure(&mut self, peer: &str, since: f64) {
        if let Some(lender) = self.by_name.get_mut(peer) {
            lender.failing_since.get_or_insert(since);
        }
    }

    /// A call from a peer does not show that calls to it work, unless it is back from a restart.
    pub(super) fn record_call(&mut self, peer: &str, boot: u64) {
        if self.handover.take_if(|it| it.peer == peer && it.boot != boot).is_some() {
            self.by_name.insert(peer.to_owned(), Lender::default());
        }
    }

    pub(super) fn end_handover(&mut self) {
        self.handover = None;
    }

    pub(super) fn record_handover(&mut self, peer: &str, boot: u64, now: f64) {
        self.record_failure(peer, now);
        let is_member = self.by_name.contains_key(peer);
        self.handover = is_member.then(|| Handover { peer: peer.to_owned(), boot, at: now });
    }
}
