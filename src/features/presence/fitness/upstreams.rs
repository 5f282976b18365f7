//! Compares the services that this peer reaches with those that the others reach.
//!
//! Health checks of different peers are out of phase, so their states differ whenever servers fail or return for all. A service
//! counts against a peer only if it fails there afresh after another peer has reached it.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_async_methods::async_methods;
use tokio::time::Instant;

use super::decision::Signals;
use super::reachability::Witnesses;
use super::report::{Grade, Reason};
use crate::peers::{Peers, Report};

/// Impaired services in one report. If there are more, they take turns.
const REPORTED_MAX: usize = 16;
const TURN_ROUNDS: usize = 10;
/// The first failure may follow a success that was already out of date.
const CONFIRMATIONS: u32 = 2;

/// Which services this peer reaches. Their names are the same on all peers.
#[async_methods]
pub trait Upstreams: Send + Sync {
    /// The services of which no server is reached directly. Must not block.
    fn impaired(&self) -> BTreeMap<String, Impairment>;

    fn service_count(&self) -> usize;

    /// Tries to reach a server of the service now, for a bounded time.
    async fn reaches(&self, service: &str) -> bool;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Impairment {
    /// Its clients are served through another peer.
    Relayed,
    Unreachable,
}

/// The state between rounds of measurements.
#[derive(Default)]
pub(super) struct Comparison {
    rounds: usize,
    failures: BTreeMap<String, u32>,
}

impl Comparison {
    /// Reports what is impaired, and returns the services to measure: those on which the peers may differ.
    pub(super) fn begin(
        &mut self,
        impaired: &BTreeMap<String, Impairment>,
        peers: &mut Peers,
        now: Instant,
    ) -> BTreeSet<String> {
        self.rounds += 1;
        let offset = self.rounds / TURN_ROUNDS * REPORTED_MAX % impaired.len().max(1);
        let (disputed, rest): (Vec<_>, Vec<_>) = impaired
            .keys()
            .cycle()
            .skip(offset)
            .take(impaired.len())
            .partition(|service| self.failures.contains_key(*service));
        peers.own.fitness.impaired =
            disputed.into_iter().chain(rest).take(REPORTED_MAX).cloned().collect();
        let mut wanted = BTreeSet::new();
        for (_, other) in peers.alive(now).filter(|(name, _)| *name != peers.name) {
            let theirs = other.fitness.impaired.iter().take(REPORTED_MAX);
            wanted.extend(theirs.filter(|service| !impaired.contains_key(*service)).cloned());
            wanted.extend(other.fitness.reached.intersection(&peers.own.fitness.impaired).cloned());
        }
        wanted
    }

    /// Reports what was reached, and returns [`Signals::missing`].
    pub(super) fn finish(
        &mut self,
        results: Vec<(String, bool)>,
        own: &mut super::Report,
    ) -> BTreeSet<String> {
        let earlier = std::mem::take(&mut self.failures);
        own.reached.clear();
        for (service, is_reached) in results {
            let is_impaired = own.impaired.contains(&service);
            if is_reached && !is_impaired {
                own.reached.insert(service);
            } else if !is_reached && is_impaired {
                let count = earlier.get(&service).map_or(1, |count| count.saturating_add(1));
                self.failures.insert(service, count);
            }
        }
        let confirmed = self.failures.iter().filter(|(_, count)| **count >= CONFIRMATIONS);
        confirmed.map(|(service, _)| service.clone()).collect()
    }
}

/// A fault if a peer that can take clients reaches a missing service, and lacks fewer services itself.
pub(super) fn compare(signals: &Signals, witnesses: &Witnesses<'_>) -> Option<(Reason, String)> {
    let all = || witnesses.others.iter().map(|(_, report)| *report).chain([witnesses.own]);
    let lacking = |report: &Report| {
        let impaired = report.fitness.impaired.iter();
        impaired.filter(|service| all().any(|it| it.fitness.reached.contains(*service))).count()
    };
    let own = lacking(witnesses.own);
    let better = witnesses
        .others
        .iter()
        .filter(|(_, other)| lacking(other) < own && other.grade(None) >= Grade::Degraded);
    let reached = better.flat_map(|(name, other)| {
        other.fitness.reached.intersection(&signals.missing).map(move |service| (*name, service))
    });
    let faults = reached.filter_map(|(name, service)| {
        let reason = match signals.impaired.get(service)? {
            Impairment::Relayed => Reason::Relay,
            Impairment::Unreachable => Reason::Upstreams,
        };
        Some((reason, service, name))
    });
    let (reason, service, name) = faults.min()?;
    Some((reason, format!("it reaches no server of {service}, but {name} does")))
}
