//! `limits`: no time window of any length admits more requests than the cluster-wide rate limit, and a load below the limit
//! is admitted.

use std::ops::Range;
use std::time::Duration;

use super::excuses::Tally;
use crate::history::{Span, Timestamp};
use crate::journal::{Admission, FaultPeriod, History, OfferedLoad, SparseLoad};
use crate::nemesis::Kind;
use crate::workload::limits::SPARSE_BURST;

/// Of a hundred requests of a load below the limit, so many pass.
const PASSED_PERCENT_MIN: usize = 95;
/// Fewer requests than this show nothing.
const OFFERED_MIN: usize = 100;
/// How long peers need to lease their shares again after a stall.
const RENEWAL: Duration = Duration::from_secs(1);
/// How long a peer may still count as absent after a repair: a ping has to end the dead connection first.
const RECONNECTION: Duration = Duration::from_secs(4);

/// A rate limit over all peers, and what CLUSTER.md says that it may be exceeded by.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limit {
    /// Requests a second.
    pub(crate) average: f64,
    pub(crate) burst: f64,
    pub(crate) peers: usize,
}

impl Limit {
    /// One request for each peer, and the half of one that may wait for its token.
    fn slack(&self) -> f64 {
        self.peers as f64 + 0.5
    }

    /// What a peer that starts again has forgotten, at most.
    fn forgotten(&self) -> f64 {
        (self.burst * self.share()).max(1.0)
    }

    fn share(&self) -> f64 {
        1.0 / self.peers.max(1) as f64
    }

    /// The part of the limit that is added if each peer counts itself in a smallest majority.
    fn added_max(&self) -> f64 {
        self.peers as f64 / (self.peers / 2 + 1) as f64 - 1.0
    }
}

/// What a fault may add to the windows that overlap it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Allowance {
    span: Span,
    /// Requests, once.
    burst: f64,
    /// Requests for each second of the overlap.
    rate: f64,
}

/// Only peers that keep serving add to the rate. Any absent peer's share of the burst may be used twice.
pub(crate) fn allowances(history: &History, limit: Limit) -> Vec<Allowance> {
    let outages = history.outages.iter().filter(|outage| outage.from > Timestamp(0));
    let outages = outages.map(|outage| Allowance {
        span: Span { from: outage.from, to: outage.to.unwrap_or(Timestamp(u64::MAX)) },
        burst: limit.burst * limit.share().min(limit.added_max()) + limit.forgotten(),
        rate: 0.0,
    });
    // Calls between any peers time out in a stall.
    let stalls = history.stalls.iter().map(|stall| Allowance {
        span: Span { to: stall.to.after(RENEWAL), ..*stall },
        burst: limit.burst * limit.added_max(),
        rate: 0.0,
    });
    let troubles = history.troubles.iter().filter_map(|trouble| allowance(trouble, limit));
    outages.chain(stalls).chain(troubles).collect()
}

fn allowance(trouble: &FaultPeriod, limit: Limit) -> Option<Allowance> {
    let span = Span { from: trouble.from, to: trouble.to.after(RECONNECTION) };
    let shares = (trouble.peers.len() as f64 * limit.share()).min(limit.added_max());
    let is = |kind: Kind| trouble.fault == kind.name();
    let [burst, rate] = if is(Kind::Pause) {
        // The others may not know what it had spent before, and it does not know what they have spent since.
        [2.0 * shares, 0.0]
    } else if is(Kind::Partition) {
        // Its links do not fail or recover at the same moment.
        [limit.added_max(), shares]
    } else if is(Kind::Link) || is(Kind::Packets) {
        [limit.added_max(); 2]
    } else {
        return None;
    };
    Some(Allowance { span, burst: burst * limit.burst, rate: rate * limit.average })
}

/// The requests that the rate admits from the start of a run.
struct Refill {
    /// Where the rate changes: the second, the requests until then, and the rate from then on.
    changes: Vec<[f64; 3]>,
}

impl Refill {
    fn new(allowances: &[Allowance], limit: Limit) -> Self {
        let mut steps = Vec::new();
        for Allowance { span, rate, .. } in allowances.iter().filter(|it| it.rate > 0.0) {
            steps.extend([(span.from, *rate), (span.to, -rate)]);
        }
        steps.sort_by_key(|(moment, _)| *moment);
        let mut last = [0.0, 0.0, limit.average];
        let mut changes = vec![last];
        for (moment, step) in steps {
            let [second, requests, rate] = last;
            last = [seconds(moment), requests + (seconds(moment) - second) * rate, rate + step];
            changes.push(last);
        }
        Self { changes }
    }

    fn until(&self, moment: Timestamp) -> f64 {
        let count = self.changes.partition_point(|[second, ..]| *second <= seconds(moment));
        let last = self.changes.get(count.saturating_sub(1));
        last.map_or(0.0, |[second, requests, rate]| requests + (seconds(moment) - second) * rate)
    }
}

/// The window that exceeds the average rate the most: its start, its end, and the excess.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct PeakWindow {
    pub(crate) from: Timestamp,
    pub(crate) to: Timestamp,
    pub(crate) above: f64,
}

fn seconds(moment: Timestamp) -> f64 {
    moment.0 as f64 / 1e6
}

/// Finds the largest certain excess over the average rate in any window, less what faults may add.
pub(crate) fn peak_window(
    passed: &[Admission],
    allowances: &[Allowance],
    limit: Limit,
) -> Option<PeakWindow> {
    let mut begins: Vec<Timestamp> = passed.iter().map(|one| one.start).collect();
    begins.sort_unstable();
    begins.dedup();
    let refill = Refill::new(allowances, limit);
    let mut windows = SegmentTree::new(begins.iter().map(|begin| refill.until(*begin)));
    let until = |moment: Timestamp| begins.partition_point(|begin| *begin <= moment);
    // A request counts in windows that begin before it and end after it, and an allowance in those that overlap it.
    let mut events: Vec<(Timestamp, usize, f64)> =
        passed.iter().map(|one| (one.end, until(one.start), 1.0)).collect();
    for Allowance { span, burst, .. } in allowances {
        events.push((span.from, until(span.to), -burst));
    }
    events.sort_by(|one, other| one.0.cmp(&other.0).then(one.2.total_cmp(&other.2)));
    let mut most: Option<PeakWindow> = None;
    for (to, windows_before, weight) in events {
        windows.add(windows_before, weight);
        let Some((place, value)) = windows.prefix_max(until(to)) else { continue };
        let above = value - refill.until(to);
        if weight > 0.0 && most.is_none_or(|most| above > most.above) {
            let from = begins.get(place).copied().unwrap_or_default();
            most = Some(PeakWindow { from, to, above });
        }
    }
    most
}

/// What is wrong.
pub(crate) fn check(passed: &[Admission], allowances: &[Allowance], limit: Limit) -> Vec<String> {
    let Some(fullest) = peak_window(passed, allowances, limit) else {
        return vec!["no request passed the limit: the run is inconclusive".to_owned()];
    };
    let bound = limit.burst + limit.slack();
    if fullest.above <= bound {
        return Vec::new();
    }
    let inside = |one: &&Admission| one.start >= fullest.from && one.end <= fullest.to;
    let mut by_peer = vec![0_usize; limit.peers];
    for one in passed.iter().filter(inside) {
        if let Some(count) = by_peer.get_mut(one.peer) {
            *count += 1;
        }
    }
    vec![format!(
        "[{} to {}] {:.1} requests above the average passed, but only {bound:.1} are allowed; by \
         peer: {by_peer:?}",
        fullest.from, fullest.to, fullest.above
    )]
}

/// What is wrong with the loads below the limit. Shares are leased through the relays, so a stall excuses a shortfall.
pub(crate) fn check_offers(offers: &[OfferedLoad], stalls: &[Span]) -> Vec<String> {
    let wrong = offers.iter().filter(|offer| falls_short(offer) && !stalled(offer, stalls));
    let text = |OfferedLoad { span, sent, passed }: &OfferedLoad| {
        format!("[{span}] only {passed} of {sent} requests below the limit passed")
    };
    let mut wrong: Vec<String> = wrong.map(text).collect();
    if offers.iter().all(|offer| offer.sent < OFFERED_MIN) {
        wrong.push("no load below the limit was offered: the run is inconclusive".to_owned());
    }
    wrong
}

/// The loads below the limit, and those that fell short during a stall.
pub(crate) fn tally(offers: &[OfferedLoad], stalls: &[Span]) -> Tally {
    let excused =
        offers.iter().filter(|offer| falls_short(offer) && stalled(offer, stalls)).count();
    Tally { judged: offers.len(), excused }
}

/// Each person gets the whole burst of a slow limit, and no more than the upper bound.
pub(crate) fn check_sparse(loads: &[SparseLoad], stalls: &[Span]) -> Vec<String> {
    let mut wrong = Vec::new();
    for load @ SparseLoad { span, responses } in loads {
        if is_rejected_early(load) && !meets_stall(load, stalls) {
            wrong.push(format!("[{span}] a client within its limit was rejected: {responses:?}"));
        }
        if responses.iter().all(|(_, status)| *status == 200) {
            wrong.push(format!("[{span}] a client exceeded a slow limit: {responses:?}"));
        }
    }
    if loads.is_empty() {
        wrong.push("no sparse load was offered: the run is inconclusive".to_owned());
    }
    wrong
}

/// The sparse loads, and those that were rejected during a stall.
pub(crate) fn tally_sparse(loads: &[SparseLoad], stalls: &[Span]) -> Tally {
    let excused = loads.iter().filter(|load| is_rejected_early(load) && meets_stall(load, stalls));
    Tally { judged: loads.len(), excused: excused.count() }
}

fn is_rejected_early(load: &SparseLoad) -> bool {
    load.responses.iter().take(SPARSE_BURST).any(|(_, status)| *status != 200)
}

fn meets_stall(load: &SparseLoad, stalls: &[Span]) -> bool {
    stalls
        .iter()
        .any(|stall| stall.from <= load.span.to && load.span.from <= stall.to.after(RENEWAL))
}

fn falls_short(offer: &OfferedLoad) -> bool {
    offer.passed * 100 < offer.sent * PASSED_PERCENT_MIN
}

/// Whether the requests during stalls, and while leases were renewed after them, explain the shortfall.
fn stalled(offer: &OfferedLoad, stalls: &[Span]) -> bool {
    let covered =
        |stall: &Span| offer.span.covered(&[Span { to: stall.to.after(RENEWAL), ..*stall }]);
    let share = stalls.iter().map(covered).sum::<Duration>().div_duration_f64(offer.span.length());
    (offer.passed as f64 + share * offer.sent as f64) * 100.0
        >= (offer.sent * PASSED_PERCENT_MIN) as f64
}

/// Window values by start time, with prefix addition and prefix maximum.
struct SegmentTree {
    leaves: usize,
    /// The largest value below each node, without what was added to the nodes above it.
    most: Vec<f64>,
    added: Vec<f64>,
}

impl SegmentTree {
    fn new(values: impl ExactSizeIterator<Item = f64>) -> Self {
        let leaves = values.len().next_power_of_two();
        let mut most = vec![f64::NEG_INFINITY; 2 * leaves];
        for (place, value) in most.iter_mut().skip(leaves).zip(values) {
            *place = value;
        }
        let mut windows = Self { leaves, most, added: vec![0.0; 2 * leaves] };
        for node in (1..leaves).rev() {
            windows.pull(node);
        }
        windows
    }

    fn at(&self, node: usize) -> f64 {
        self.most.get(node).copied().unwrap_or(f64::NEG_INFINITY)
    }

    fn pull(&mut self, node: usize) {
        let largest = self.at(2 * node).max(self.at(2 * node + 1));
        let added = self.added.get(node).copied().unwrap_or(0.0);
        if let Some(most) = self.most.get_mut(node) {
            *most = largest + added;
        }
    }

    /// Adds to the first `count` values.
    fn add(&mut self, count: usize, value: f64) {
        self.add_below(1, 0..self.leaves, count, value);
    }

    fn add_below(&mut self, node: usize, leaves: Range<usize>, count: usize, value: f64) {
        let Range { start: from, end: to } = leaves;
        if count <= from {
            return;
        }
        if count >= to {
            if let (Some(most), Some(added)) = (self.most.get_mut(node), self.added.get_mut(node)) {
                *most += value;
                *added += value;
            }
            return;
        }
        let middle = usize::midpoint(from, to);
        self.add_below(2 * node, from..middle, count, value);
        self.add_below(2 * node + 1, middle..to, count, value);
        self.pull(node);
    }

    /// The index and value of the largest of the first `count` values.
    fn prefix_max(&self, count: usize) -> Option<(usize, f64)> {
        self.max_below(1, 0..self.leaves, count)
    }

    fn max_below(&self, node: usize, leaves: Range<usize>, count: usize) -> Option<(usize, f64)> {
        let Range { start: from, end: to } = leaves;
        if count <= from || self.at(node) == f64::NEG_INFINITY {
            return None;
        }
        if to - from == 1 {
            return Some((from, self.at(node)));
        }
        let middle = usize::midpoint(from, to);
        let (left, right) = (2 * node, 2 * node + 1);
        if count >= to {
            // All of it counts: only the side with the largest is looked at.
            let below = if self.at(left) >= self.at(right) {
                (left, from..middle)
            } else {
                (right, middle..to)
            };
            let (place, _) = self.max_below(below.0, below.1, count)?;
            return Some((place, self.at(node)));
        }
        let one = self.max_below(left, from..middle, count);
        let other = self.max_below(right, middle..to, count);
        let (place, value) = match (one, other) {
            (Some(one), Some(other)) if other.1 > one.1 => other,
            (Some(one), _) => one,
            (None, other) => other?,
        };
        Some((place, value + self.added.get(node).copied().unwrap_or(0.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Outage;
    use crate::nemesis::KINDS;
    use crate::random::Random;

    const LIMIT: Limit = Limit { average: 10.0, burst: 3.0, peers: 1 };

    fn passed(start_ms: u64, end_ms: u64) -> Admission {
        Admission { peer: 0, start: Timestamp(start_ms * 1000), end: Timestamp(end_ms * 1000) }
    }

    #[test]
    fn a_burst_and_the_average_are_accepted() {
        let burst = (0..3).map(|_| passed(0, 1));
        let all: Vec<Admission> =
            burst.chain((1..50).map(|number| passed(number * 100, number * 100 + 5))).collect();
        assert_eq!(check(&all, &[], LIMIT), Vec::<String>::new());
        assert_eq!(check(&[], &[], LIMIT).len(), 1);
    }

    #[test]
    fn too_many_in_a_short_or_in_a_long_window_are_found() {
        let burst: Vec<Admission> = (0..6).map(|_| passed(500, 501)).collect();
        assert!(check(&burst, &[], LIMIT)[0].contains("by peer: [6]"));
        // A little more than the average, for long.
        let long: Vec<Admission> =
            (0..200).map(|number| passed(number * 95, number * 95 + 1)).collect();
        assert_eq!(check(&long, &[], LIMIT).len(), 1);
        // Requests that took long may have passed at other times.
        let slow: Vec<Admission> = (0..6).map(|number| passed(500, 501 + number * 100)).collect();
        assert_eq!(check(&slow, &[], LIMIT), Vec::<String>::new());
    }

    #[test]
    fn a_load_below_the_limit_passes() {
        let offer = |passed| [OfferedLoad { span: Span::from_seconds(10, 20), sent: 400, passed }];
        assert_eq!(check_offers(&offer(380), &[]), Vec::<String>::new());
        assert!(
            check_offers(&offer(379), &[Span::from_seconds(1, 9)])[0].contains("only 379 of 400")
        );
        assert_eq!(check_offers(&offer(379), &[Span::from_seconds(11, 12)]), Vec::<String>::new());
        assert_eq!(
            tally(&offer(379), &[Span::from_seconds(11, 12)]),
            Tally { judged: 1, excused: 1 }
        );
        assert_eq!(check_offers(&offer(299), &[Span::from_seconds(11, 12)]).len(), 1);
        assert!(check_offers(&[], &[])[0].contains("is inconclusive"));
    }

    #[test]
    fn a_sparse_load_gets_its_burst_and_is_then_rejected() {
        let load = |passed| {
            let responses = (0..9).map(|number| (0, if number < passed { 200 } else { 429 }));
            [SparseLoad { span: Span::from_seconds(10, 12), responses: responses.collect() }]
        };
        let (before, during) = ([Span::from_seconds(1, 8)], [Span::from_seconds(11, 12)]);
        assert_eq!(check_sparse(&load(5), &[]), [""; 0]);
        assert!(check_sparse(&load(4), &before)[0].contains("was rejected"));
        assert_eq!(check_sparse(&load(4), &during), [""; 0]);
        assert_eq!(tally_sparse(&load(4), &during), Tally { judged: 1, excused: 1 });
        assert!(check_sparse(&load(9), &during)[0].contains("exceeded"));
        assert!(check_sparse(&[], &[])[0].contains("is inconclusive"));
    }

    #[test]
    fn a_peer_that_starts_again_has_forgotten_its_burst() {
        let all: Vec<Admission> = (0..7).map(|number| passed(500 + number, 501 + number)).collect();
        assert_eq!(check(&all, &[], LIMIT).len(), 1);
        let outage = |from: u64, to: u64| {
            let outage = Outage {
                peer: 0,
                from: Timestamp(from * 1000),
                to: Some(Timestamp(to * 1000)),
                graceful: false,
            };
            allowances(&History { outages: vec![outage], ..History::default() }, LIMIT)
        };
        assert_eq!(check(&all, &outage(501, 503), LIMIT), Vec::<String>::new());
        assert_eq!(check(&all, &outage(100, 300), LIMIT).len(), 1);
    }

    #[test]
    fn only_a_fault_of_the_network_adds_to_the_rate_and_only_while_it_lasts() {
        let limit = Limit { average: 30.0, burst: 3.0, peers: 3 };
        let is_accepted = |kind: Kind, first_second: u64, rate: u64| {
            let Span { from, to } = Span::from_seconds(20, 40);
            let fault = kind.name().to_owned();
            let trouble = FaultPeriod { from, to, fault, peers: vec![2], ..FaultPeriod::default() };
            let history = History { troubles: vec![trouble], ..History::default() };
            let moments = (0..10 * rate).map(|number| 1000 * first_second + 1000 * number / rate);
            let all: Vec<Admission> = moments.map(|at| passed(at, at + 1)).collect();
            check(&all, &allowances(&history, limit), limit).is_empty()
        };
        for &(kind, name, _) in KINDS {
            let is_network = matches!(kind, Kind::Partition | Kind::Link | Kind::Packets);
            assert_eq!(is_accepted(kind, 25, 40), is_network, "{name}");
            assert!(!is_accepted(kind, 25, 47), "{name}");
            assert!(!is_accepted(kind, 5, 32) && !is_accepted(kind, 45, 32), "{name}");
        }
        assert!(!is_accepted(Kind::Partition, 25, 42));
    }

    #[test]
    fn the_fullest_window_is_the_one_that_a_plain_search_finds() {
        let mut random = Random::new(5);
        for _ in 0..50 {
            let all: Vec<Admission> = (0..40)
                .map(|_| {
                    let start = u64::try_from(random.below(3000)).unwrap();
                    passed(start, start + u64::try_from(random.below(200)).unwrap())
                })
                .collect();
            let mut most = f64::NEG_INFINITY;
            for from in all.iter().map(|one| one.start) {
                for to in all.iter().map(|one| one.end).filter(|to| *to >= from) {
                    let count = all.iter().filter(|one| one.start >= from && one.end <= to).count();
                    let window = seconds(to) - seconds(from);
                    most = most.max(count as f64 - LIMIT.average * window);
                }
            }
            let found = peak_window(&all, &[], LIMIT).unwrap().above;
            assert!((found - most).abs() < 1e-6, "{found} / {most}");
        }
    }
}
