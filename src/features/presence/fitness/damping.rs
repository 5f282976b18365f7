//! Flap damping: a fault counts once it has lasted, and is followed by a hold-down that doubles with each relapse.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::report::{Grade, Reason, Verdict};

const HOLD_INTERVALS: u32 = 10;
const DOUBLINGS_MAX: u32 = 4;
/// Relapses are forgotten after this long without the fault.
const MEMORY_INTERVALS: u32 = 300;
/// How long a process that takes over keeps its predecessor's verdict, while its own measurements begin.
pub(super) const INHERITED_INTERVALS: u32 = 5;

/// The faults that are observed at one moment, with their descriptions.
pub(super) type Faults = BTreeMap<Reason, String>;

pub(super) struct Damper {
    interval: Duration,
    /// Probes of a floating address end when it moves away, so their end is no sign of recovery.
    is_floating: bool,
    histories: BTreeMap<Reason, History>,
}

struct History {
    detail: String,
    observed_since: Option<Instant>,
    /// The last time at which the fault counted.
    counted_at: Option<Instant>,
    relapses: u32,
}

impl Damper {
    pub(super) fn new(interval: Duration, is_floating: bool) -> Self {
        Self { interval, is_floating, histories: BTreeMap::new() }
    }

    /// Continues from the verdict of this peer's previous process.
    pub(super) fn inherit(&mut self, verdict: &Verdict, now: Instant) {
        let is_fault = |it: &Reason| !matches!(it, Reason::Readiness | Reason::Configuration);
        let Some(reason) = verdict.reason.filter(is_fault) else { return };
        let intervals = if verdict.grade == Grade::Recovering { 0 } else { INHERITED_INTERVALS };
        let history = self.histories.entry(reason).or_insert_with(History::new);
        history.detail.clone_from(&verdict.detail);
        history.counted_at = Some(now + self.interval * intervals);
    }

    pub(super) fn forget(&mut self, reason: Reason) {
        self.histories.remove(&reason);
    }

    /// The worst of the faults that count or are held down.
    pub(super) fn update(&mut self, faults: Faults, now: Instant) -> Verdict {
        let interval = self.interval;
        self.histories.retain(|reason, history| {
            history.observed_since.take_if(|_| !faults.contains_key(reason));
            history.counted_at.take_if(|at| now >= *at + interval * MEMORY_INTERVALS);
            history.observed_since.is_some() || history.counted_at.is_some()
        });
        for (reason, detail) in faults {
            let history = self.histories.entry(reason).or_insert_with(History::new);
            if now < *history.observed_since.get_or_insert(now) + delay(reason, interval) {
                continue;
            }
            if history.counted_at.is_some() && !history.is_held(interval, now) {
                history.relapses = (history.relapses + 1).min(DOUBLINGS_MAX);
            }
            history.counted_at = history.counted_at.max(Some(now));
            history.detail = detail;
        }
        let held = self.histories.iter().filter(|(_, history)| history.is_held(interval, now));
        let verdicts = held.map(|(reason, history)| {
            let mut verdict = Verdict::new(*reason, history.detail.as_str());
            let is_unverified =
                self.is_floating && matches!(reason, Reason::Probes | Reason::Ports);
            if history.counted_at < Some(now) && !is_unverified {
                verdict.grade = verdict.grade.max(Grade::Recovering);
            }
            verdict
        });
        verdicts.min_by_key(|verdict| verdict.grade).unwrap_or_default()
    }
}

impl History {
    fn new() -> Self {
        Self { detail: String::new(), observed_since: None, counted_at: None, relapses: 0 }
    }

    fn is_held(&self, interval: Duration, now: Instant) -> bool {
        self.counted_at.is_some_and(|at| now < at + interval * (HOLD_INTERVALS << self.relapses))
    }
}

/// How long a fault must last. Most rest on reports of other peers, which do not arrive together.
fn delay(reason: Reason, interval: Duration) -> Duration {
    if matches!(reason, Reason::Link | Reason::Address | Reason::Check) {
        Duration::ZERO
    } else if reason == Reason::Load {
        interval * 2
    } else {
        interval / 2
    }
}
