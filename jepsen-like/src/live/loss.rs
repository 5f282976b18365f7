//! Measures what the visitors of a site have lost during one fault.

use std::time::Duration;

use super::options::Options;
use super::site::{Route, Site, Visit};
use crate::history::Span;

/// A response that takes this much longer than the median has waited for something.
const STALL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Default)]
pub(super) struct Loss {
    pub(super) by_name: Tally,
    /// At the peers without the fault.
    pub(super) at_others: Tally,
    /// The longest of any of those routes.
    pub(super) gap: Duration,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Tally {
    pub(super) visits: Vec<Visit>,
    pub(super) failed: Vec<Visit>,
}

impl Loss {
    /// Counts the visits that ended within `window`. Those at the victim's own address are expected to fail.
    pub(super) fn measure(site: &Site, victim: usize, window: Span) -> Self {
        let mut loss = Self::default();
        for route in site.routes.iter().filter(|route| route.peer != Some(victim)) {
            let mut visits = route.visits();
            visits.retain(|visit| window.contains(visit.span.to));
            let has_failed = |visit: &Visit| site.has_failed(visit);
            loss.gap = loss.gap.max(longest_gap(&visits, has_failed, streak(site, route)));
            let tally = if route.peer.is_none() { &mut loss.by_name } else { &mut loss.at_others };
            tally.failed.extend(visits.iter().filter(|visit| has_failed(visit)).cloned());
            tally.visits.extend(visits);
        }
        loss
    }

    pub(super) fn failed(&self) -> usize {
        self.by_name.failed.len() + self.at_others.failed.len()
    }

    pub(super) fn is_over_budget(&self, options: &Options) -> bool {
        self.gap > options.max_gap || options.max_failed.is_some_and(|max| self.failed() > max)
    }
}

/// The successes in a row which show that a route works. A name may have two records for each peer, and a peer one server.
pub(super) fn streak(site: &Site, route: &Route) -> usize {
    let peers = site.peers().max(2);
    if route.peer.is_none() { 2 * peers } else { peers }
}

/// A gap begins with a failed request, and ends with the first of `streak` successes in a row. So it also lasts while only
/// some visitors fail.
fn longest_gap(visits: &[Visit], has_failed: impl Fn(&Visit) -> bool, streak: usize) -> Duration {
    let served = visits.iter().filter(|visit| !has_failed(visit));
    let mut latencies: Vec<Duration> = served.map(|visit| visit.span.length()).collect();
    latencies.sort();
    let slow = latencies.get(latencies.len() / 2).copied().unwrap_or_default() + STALL;
    let (mut longest, mut successes) = (Duration::ZERO, 0);
    let mut open: Option<&Visit> = None;
    for (number, visit) in visits.iter().enumerate() {
        // A request that was still waiting for the failed address was saved only by the end of the fault.
        let was_saved =
            open.is_some_and(|first| first.address == visit.address && visit.span.length() > slow);
        if has_failed(visit) || was_saved {
            let first = *open.get_or_insert(visit);
            let end = visits.get(number + 1).map_or(visit.span.to, |next| next.span.from);
            longest = longest.max(end.since(first.span.from));
            successes = 0;
        } else {
            successes += 1;
            open = open.filter(|_| successes < streak);
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    /// One visit each second: `x` fails, and `s` is served after 2 s.
    fn gap(pattern: &str) -> u64 {
        let visit = |(second, mark)| {
            let from = Timestamp::second(second);
            let to = from.after(Duration::from_millis(if mark == 's' { 2000 } else { 10 }));
            let result = Ok(if mark == 'x' { 502 } else { 200 });
            Visit { span: Span { from, to }, resolved: Vec::new(), address: None, result }
        };
        let visits: Vec<Visit> = (0..).zip(pattern.chars()).map(visit).collect();
        longest_gap(&visits, |visit| visit.result != Ok(200), 3).as_secs()
    }

    #[test]
    fn a_gap_lasts_while_some_visitors_fail() {
        assert_eq!(gap("......"), 0);
        assert_eq!(gap(".xxx.."), 3);
        assert_eq!(gap(".x..x..x...."), 7);
        assert_eq!(gap(".xx...x....."), 2);
    }

    #[test]
    fn a_stalled_request_prolongs_a_gap_but_begins_none() {
        assert_eq!(gap("....xxss...."), 4);
        assert_eq!(gap("....ss......"), 0);
    }
}
