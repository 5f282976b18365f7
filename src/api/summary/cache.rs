//! The cached figures of the summary.

use std::collections::VecDeque;

use pontoon_cluster::Revision;
use pontoon_observe::traffic::Series;
use pontoon_peers::Gathered;
use tokio::sync::Mutex;
use tokio::time::{Duration, Instant};

/// Most revisions whose age is kept.
const REVISIONS_MAX: usize = 256;

/// What answers need to know of those before.
#[derive(Default)]
pub(crate) struct CachedSummary {
    pub(super) made: Option<Instant>,
    pub(super) by_peer: Gathered<Vec<(String, Series)>>,
    pub(super) counts: super::ObjectCounts,
    /// The number of the plan that `counts` are of.
    pub(super) counted: Option<u64>,
    pub(super) lag: Lag,
}

/// Shared by all who ask.
pub(crate) type Shared = Mutex<CachedSummary>;

/// When revisions were first seen in force at any peer, oldest first.
#[derive(Default)]
pub(super) struct Lag(VecDeque<(Revision, Instant)>);

impl Lag {
    /// Notes between which revisions the peers are.
    pub(super) fn note(&mut self, oldest: Revision, newest: Revision, now: Instant) {
        self.0.retain(|(revision, _)| oldest < *revision && *revision <= newest);
        if self.0.back().is_none_or(|(last, _)| *last < newest) {
            self.0.push_back((newest, now));
        }
        if self.0.len() > REVISIONS_MAX {
            // The first one tells for how long the slowest peer has stood still.
            self.0.remove(1);
        }
    }

    /// The age of the first revision that a peer lacks. Under steady writes it always lacks one, but none for long.
    pub(super) fn of(&self, reached: Revision, now: Instant) -> Duration {
        let lacking = self.0.iter().find(|(revision, _)| *revision > reached);
        lacking.map_or(Duration::ZERO, |(_, seen)| now - *seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_follows_steady_writes_does_not_lag() {
        let (mut lag, mut now) = (Lag::default(), Instant::now());
        for newest in 2..=1001 {
            lag.note(Revision(1), Revision(newest), now);
            assert_eq!(lag.of(Revision(newest - 1), now), Duration::ZERO);
            now += Duration::from_secs(1);
        }
        assert_eq!(lag.of(Revision(1), now).as_secs(), 1000);
        assert_eq!(lag.of(Revision(996), now).as_secs(), 5);
        assert_eq!(lag.0.len(), REVISIONS_MAX);
    }
}
