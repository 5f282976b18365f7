//! What the arrival of clients says about an address. It settles who is at fault when peers fail each other's probes.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

const VISITS_KEPT: usize = 8;
/// Fewer visits show no rhythm whose end would mean something.
const VISITS_MIN: usize = 3;
/// Probes are refuted by clients that keep arriving for this long while the probes fail.
const REFUTATION_INTERVALS: u32 = 3;
const REFUTED_INTERVALS: u32 = 60;
/// How long a floating address that was just taken may go without a client or a passed probe.
const TRIAL_INTERVALS: u32 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Visitors {
    Arriving,
    /// Clients were expected, and have not come.
    Ceased,
    Unknown,
}

/// What happened at an address since the last update.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) was_visited: bool,
    /// Whether probes pass; `None` if they give no evidence.
    pub(super) probes: Option<bool>,
    /// It is a floating address that another peer holds.
    pub(super) is_elsewhere: bool,
}

#[derive(Default)]
pub(super) struct VisitorLog {
    last: Option<Instant>,
    /// At most one for each interval, from before the probes began to fail.
    visits: VecDeque<Instant>,
    /// The first visit since the probes began to fail.
    contradicted_at: Option<Instant>,
    on_trial_since: Option<Instant>,
}

impl VisitorLog {
    pub(super) fn update(&mut self, sample: Sample, interval: Duration, now: Instant) -> Visitors {
        if sample.is_elsewhere {
            *self = Self { on_trial_since: Some(now), ..Self::default() };
            return Visitors::Unknown;
        }
        let probes_fail = sample.probes == Some(false);
        self.contradicted_at.take_if(|_| !probes_fail);
        self.on_trial_since.take_if(|_| sample.was_visited || sample.probes == Some(true));
        if sample.was_visited {
            self.record(probes_fail, interval, now);
        }
        let overdue = self.overdue_from(interval);
        // Traffic that ended while the probes still passed says nothing about a later failure.
        if !probes_fail && overdue.is_some_and(|from| now > from + interval * 2) {
            self.visits.clear();
        }
        let is_refuted = self
            .contradicted_at
            .is_some_and(|first| self.last >= Some(first + interval * REFUTATION_INTERVALS));
        let validity = if is_refuted { interval * REFUTED_INTERVALS } else { interval * 3 / 2 };
        if self.last.is_some_and(|last| now < last + validity) {
            Visitors::Arriving
        } else if overdue.is_some_and(|from| now > from) {
            Visitors::Ceased
        } else {
            Visitors::Unknown
        }
    }

    fn record(&mut self, probes_fail: bool, interval: Duration, now: Instant) {
        self.last = Some(now);
        if probes_fail {
            self.contradicted_at.get_or_insert(now);
            self.visits.clear();
        } else if self.visits.back().is_none_or(|last| now >= *last + interval) {
            if self.visits.len() == VISITS_KEPT {
                self.visits.pop_front();
            }
            self.visits.push_back(now);
        }
    }

    fn overdue_from(&self, interval: Duration) -> Option<Instant> {
        if let Some(since) = self.on_trial_since {
            return Some(since + interval * TRIAL_INTERVALS);
        }
        let gaps = self.visits.iter().zip(self.visits.iter().skip(1)).map(|(a, b)| *b - *a);
        let longest = gaps.max().filter(|_| self.visits.len() >= VISITS_MIN)?;
        Some(self.last? + longest * 2)
    }
}
