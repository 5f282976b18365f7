//! Decides which addresses belong in the records.
//!
//! The judge of health is the selection of the DNS responder. This file only delays its changes, because a change at a provider
//! counts against a rate limit and stays in caches for a long time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::dns::answers;
use crate::fitness::Grade;
use crate::peers::{Peers, Report};

/// How long an address may fail before it is withdrawn. A service manager restarts a crashed process within this time.
const GRACE: Duration = Duration::from_secs(5);
/// The grace period of a peer that is stopping or starting, or that this process has not heard yet.
const RESTART_GRACE: Duration = Duration::from_secs(25);
/// How long an address must serve before it is added, by the number of its recent withdrawals.
const HOLDS: [Duration; 5] = [
    HOLD_MIN,
    Duration::from_secs(5),
    Duration::from_secs(30),
    Duration::from_mins(2),
    Duration::from_mins(10),
];
const HOLD_MIN: Duration = Duration::from_secs(2);
/// Withdrawals are forgotten once an address has served for this long.
const MEMORY: Duration = Duration::from_mins(30);

/// An address that is in neither set stays as it is at the provider.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Verdicts {
    pub(super) wanted: BTreeSet<IpAddr>,
    pub(super) unwanted: BTreeSet<IpAddr>,
}

#[derive(Default)]
pub(super) struct Tracker {
    histories: BTreeMap<IpAddr, History>,
}

#[derive(Default)]
struct History {
    serving_since: Option<Instant>,
    /// It lasts until the address is wanted again, so that a moment of service does not restart the grace period.
    absence: Option<Absence>,
    /// The last decision was to add the address.
    is_wanted: bool,
    withdrawals: usize,
}

struct Absence {
    since: Instant,
    grace: Duration,
}

impl Tracker {
    /// `known` has every address that is or was a peer's.
    pub(super) fn observe(
        &mut self,
        peers: &Peers,
        known: &BTreeSet<IpAddr>,
        now: Instant,
    ) -> Verdicts {
        self.histories.retain(|address, _| known.contains(address));
        let serving = &answers::select(peers, now) & &peers.ready_addresses(now);
        let mut verdicts = Verdicts::default();
        for &address in known {
            let history = self.histories.entry(address).or_default();
            if serving.contains(&address) {
                history.serving_since.get_or_insert(now);
                continue;
            }
            history.serving_since = None;
            let owner = peers.last_reports(now).find(|(_, it)| it.addresses.contains(&address));
            // Its fault has ended. The hold-down that follows must not turn a moment's fault into a withdrawal.
            let is_recovering = owner
                .is_some_and(|(name, _)| peers.fitness(name, address, now) == Grade::Recovering);
            if !is_recovering && history.note_absence(owner.map(|(_, report)| report), now) {
                verdicts.unwanted.insert(address);
            }
        }
        for is_ipv4 in [true, false] {
            let is_in_family = |address: &&IpAddr| address.is_ipv4() == is_ipv4;
            let is_wanted = |address| self.histories.get(address).is_some_and(|it| it.is_wanted);
            // A flapping peer is better than none.
            let has_other = serving.iter().filter(is_in_family).any(is_wanted);
            for &address in serving.iter().filter(is_in_family) {
                if self.histories.entry(address).or_default().note_service(has_other, now) {
                    verdicts.wanted.insert(address);
                }
            }
        }
        verdicts
    }

    /// Restarts all periods. A peer without a quorum cannot tell the silence of others from its own isolation.
    pub(super) fn suspend(&mut self) {
        for history in self.histories.values_mut() {
            (history.serving_since, history.absence) = (None, None);
        }
    }

    /// The addresses that were withdrawn after a failure, and are not wanted again yet.
    pub(super) fn withdrawn(&self) -> impl Iterator<Item = IpAddr> {
        let withdrawn = self.histories.iter().filter(|(_, it)| it.withdrawals > 0 && !it.is_wanted);
        withdrawn.map(|(address, _)| *address)
    }
}

impl History {
    /// Returns whether the address is unwanted.
    fn note_absence(&mut self, report: Option<&Report>, now: Instant) -> bool {
        let absence = self.absence.get_or_insert(Absence { since: now, grace: GRACE });
        if report.is_none_or(|report| !report.ready) {
            absence.grace = RESTART_GRACE;
        }
        let is_drained = report.is_some_and(|report| report.fitness.drained);
        if !is_drained && now < absence.since + absence.grace {
            return false;
        }
        let is_intended = is_drained || report.is_some_and(|report| report.fitness.standby);
        if is_intended {
            self.withdrawals = 0;
        } else if self.is_wanted || self.withdrawals == 0 {
            self.withdrawals += 1;
        }
        self.is_wanted = false;
        true
    }

    /// Returns whether the address is wanted.
    fn note_service(&mut self, is_damped: bool, now: Instant) -> bool {
        let served = self.serving_since.map_or(Duration::ZERO, |since| now - since);
        let holds = HOLDS.get(self.withdrawals).or(HOLDS.last());
        let hold = holds.filter(|_| is_damped && !self.is_wanted).map_or(HOLD_MIN, |hold| *hold);
        if served < hold {
            return false;
        }
        (self.is_wanted, self.absence) = (true, None);
        if served >= MEMORY {
            self.withdrawals = 0;
        }
        true
    }
}
