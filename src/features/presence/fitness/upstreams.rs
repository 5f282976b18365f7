//! Finds out whether this peer serves none, or nearly none, of the services that the others serve.
//!
//! It reports the services that fail here, and the other peers try them. If one succeeds, this peer measures a sample of all its
//! services afresh: health checks are out of phase between peers, and nothing is known of an idle service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_async_methods::async_methods;
use tokio::time::Instant;

use super::report::{Grade, Isolation, Reason, Report};
use crate::peers::Peers;

/// Services in one sample or report. If there are more, they take turns.
const SAMPLE_MAX: usize = 16;
const TURN_ROUNDS: usize = 10;
/// "Nearly none" is at most one service in ten.
const LOST_PER_SERVED: usize = 9;
/// An unfit peer gets no requests that could show its fault. Without addresses to steer, it stops measuring after this long.
const IDLE_ROUNDS_MAX: u32 = 1200;

/// Which services this peer serves. Another peer may lack some of them.
#[async_methods]
pub trait Upstreams: Send + Sync {
    /// The services that requests or checks have shown to fail. Must not block.
    fn impaired(&self) -> BTreeSet<String>;

    /// All services, and whether their servers belong to particular peers.
    fn services(&self) -> Arc<BTreeMap<String, bool>>;

    /// Tries to reach a server of the service now, for a bounded time.
    async fn reaches(&self, service: &str) -> bool;
}

/// The result of a round. The default is that this peer serves enough.
#[derive(Clone, Default)]
pub(super) struct Shortfall {
    pub(super) isolation: Isolation,
    /// A service that it lacks, although it is not isolated.
    pub(super) example: Option<String>,
}

/// The state between rounds of measurements.
#[derive(Default)]
pub(super) struct Comparison {
    services: Arc<BTreeMap<String, bool>>,
    impaired: BTreeSet<String>,
    /// Enough services work, so nothing is measured until `services` or `impaired` change.
    is_settled: bool,
    sample: BTreeSet<String>,
    /// What has failed in the last sample.
    lost: BTreeSet<String>,
    /// The reported services that another peer serves.
    disputed: BTreeSet<String>,
    /// What the other peers have reported.
    asked: BTreeSet<String>,
    is_isolated: bool,
    /// The first shortfall may rest on another peer's success that was already out of date.
    was_short: bool,
    undisputed_rounds: usize,
    idle_rounds: u32,
}

impl Comparison {
    /// Reports what fails, and returns the services to measure.
    pub(super) fn begin(
        &mut self,
        services: Arc<BTreeMap<String, bool>>,
        impaired: BTreeSet<String>,
        peers: &mut Peers,
        now: Instant,
    ) -> BTreeSet<String> {
        self.is_settled &= self.impaired == impaired && self.services == services;
        self.idle_rounds = if impaired.is_empty() { self.idle_rounds.saturating_add(1) } else { 0 };
        (self.services, self.impaired, self.is_isolated) =
            (services, impaired, peers.is_isolated(now));
        let own = &mut peers.own.fitness;
        let awaits_repair =
            matches!(own.verdict.reason, Some(Reason::Upstreams | Reason::Isolation))
                && (!own.addresses.is_empty() || self.idle_rounds < IDLE_ROUNDS_MAX);
        if !awaits_repair && (self.impaired.is_empty() || self.disputed.is_empty()) {
            self.lost.clear();
        }
        let failing = &self.impaired | &self.lost;
        self.sample =
            if self.is_settled || failing.is_empty() { BTreeSet::new() } else { self.draw() };
        own.impaired = &self.sample & &failing;
        let reported = peers.own.fitness.impaired.iter();
        self.disputed =
            reported.filter(|it| is_served_elsewhere(it, peers, now)).cloned().collect();
        if self.disputed.is_empty() {
            self.undisputed_rounds += 1;
            self.sample.clear();
        }
        let others = peers.alive(now).filter(|(name, _)| *name != peers.name);
        let theirs = others.flat_map(|(_, it)| it.fitness.impaired.iter().take(SAMPLE_MAX));
        self.asked = theirs.filter(|it| !self.impaired.contains(*it)).cloned().collect();
        &self.asked | &self.sample
    }

    /// Takes the services that were `reached`, and reports those that other peers have asked for.
    pub(super) fn finish(&mut self, reached: &BTreeSet<String>, own: &mut Report) -> Shortfall {
        own.reached = reached & &self.asked;
        let was_short = std::mem::take(&mut self.was_short);
        if self.sample.is_empty() {
            return Shortfall::default();
        }
        let served = &self.sample & reached;
        self.lost = &self.sample - reached;
        // A service that is still listed as impaired could fail again without any change.
        let sound = &served - &self.impaired;
        self.is_settled = !self.outweighs(&(&self.sample - &sound), sound.len());
        let is_known = |it: &String| self.sample.contains(it) || self.impaired.contains(it);
        let served = served.len().max(usize::from(!self.services.keys().all(is_known)));
        let missing = &self.disputed - reached;
        if !self.outweighs(&missing, served) {
            return Shortfall::default();
        }
        if self.is_isolated {
            let isolation =
                if served == 0 { Isolation::AllServices } else { Isolation::SomeServices };
            return Shortfall { isolation, example: None };
        }
        self.was_short = true;
        Shortfall {
            isolation: Isolation::None,
            example: missing.first().filter(|_| was_short).cloned(),
        }
    }

    /// Servers with owners count only if nothing is served: a host with many sites must not displace the others' replicas.
    fn outweighs(&self, lost: &BTreeSet<String>, served: usize) -> bool {
        let shared = lost.iter().filter(|it| self.services.get(*it) != Some(&true));
        !lost.is_empty() && shared.count() >= LOST_PER_SERVED * served
    }

    /// Impaired and other services in proportion, and at least one of each.
    fn draw(&self) -> BTreeSet<String> {
        let impaired = Vec::from_iter(&self.impaired);
        let rest: Vec<_> = self.services.keys().filter(|it| !self.impaired.contains(*it)).collect();
        let step = (impaired.len() + rest.len()).div_ceil(SAMPLE_MAX - 1).max(1);
        let turn = self.undisputed_rounds / TURN_ROUNDS;
        let parts = [impaired, rest].into_iter().flat_map(|part| {
            let first = turn % part.len().clamp(1, step);
            part.into_iter().skip(first).step_by(step)
        });
        parts.cloned().collect()
    }
}

/// An isolated peer cannot ask, and assumes that the silent ones serve whatever they have not reported as failing.
fn is_served_elsewhere(service: &str, peers: &Peers, now: Instant) -> bool {
    if peers.is_isolated(now) {
        return peers
            .silent(now)
            .any(|(_, last)| last.is_none_or(|it| !it.fitness.impaired.contains(service)));
    }
    peers.alive(now).any(|(name, it)| {
        name != peers.name
            && it.grade(None) >= Grade::Degraded
            && it.fitness.reached.contains(service)
    })
}
