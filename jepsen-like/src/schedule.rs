//! What a run does, and the faults that its seed makes of that: the same plan gives the same faults.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::nemesis::{Fault, Kind};
use crate::random::Random;
use crate::workload::Workload;

/// Longest time between two steps.
const WAIT_MAX: Duration = Duration::from_millis(1500);
/// Longest time between two steps where the next faults come while peers are still starting.
const HASTE_MAX: Duration = Duration::from_millis(400);

/// How long a run goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Length {
    /// For so many steps.
    Steps(usize),
    Minutes(u64),
}

/// All that decides what a run does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) length: Length,
    pub(crate) faults: Vec<Kind>,
    pub(crate) workloads: Vec<Workload>,
}

impl Default for Plan {
    fn default() -> Self {
        Self { seed: 0, length: Length::Steps(0), faults: Vec::new(), workloads: Vec::new() }
    }
}

impl Plan {
    pub(crate) fn has(&self, workload: Workload) -> bool {
        self.workloads.contains(&workload)
    }
}

/// One or two faults that begin together, and are mended together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Step {
    /// From the end of the step before.
    pub(crate) wait: Duration,
    /// Begin without waiting until all peers listen again.
    pub(crate) haste: bool,
    pub(crate) faults: Vec<Fault>,
    pub(crate) lasts: Duration,
}

impl Step {
    /// The next step of a schedule.
    pub(crate) fn next(random: &mut Random, kinds: &[Kind]) -> Self {
        let mut faults: Vec<Fault> = Vec::new();
        let several = random.percent(30);
        for _ in 0..=usize::from(several) {
            let kind = kinds.get(random.below(kinds.len())).copied();
            // Drawn in any case, so that a schedule does not depend on what is left out.
            let fault = kind.map(|kind| Fault::choose(kind, random));
            faults.extend(fault.filter(|new| !faults.iter().any(|old| old.excludes(new))));
        }
        let haste = random.percent(20);
        let wait = random.up_to(if haste { HASTE_MAX } else { WAIT_MAX });
        let longest = faults.iter().map(|fault| fault.kind().longest()).max().unwrap_or_default();
        Self { wait, haste, faults, lasts: random.up_to(longest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::KINDS;

    fn schedule(seed: u64, kinds: &[Kind]) -> Vec<Step> {
        let mut random = Random::new(seed);
        (0..300).map(|_| Step::next(&mut random, kinds)).collect()
    }

    #[test]
    fn a_seed_repeats_its_schedule() {
        let all: Vec<Kind> = KINDS.iter().map(|(kind, ..)| *kind).collect();
        assert_eq!(schedule(7, &all), schedule(7, &all));
        assert_ne!(schedule(7, &all), schedule(8, &all));
    }

    #[test]
    fn a_schedule_has_all_kinds_alone_and_together() {
        let all: Vec<Kind> = KINDS.iter().map(|(kind, ..)| *kind).collect();
        let steps = schedule(1, &all);
        for kind in &all {
            let has = |count| {
                steps.iter().any(|step| {
                    step.faults.len() == count
                        && step.faults.iter().any(|fault| fault.kind() == *kind)
                })
            };
            // Beside a peer that has forgotten writes no other may be missing.
            assert!(has(1) && has(2) == (*kind != Kind::Copy), "{kind:?}");
        }
        let kills = schedule(1, &[Kind::Kill]);
        for wanted in ["Leader", "One", "AllBut", "All"] {
            let named = |step: &&Step| format!("{:?}", step.faults).contains(wanted);
            assert!(kills.iter().any(|step| named(&step)), "{wanted}");
        }
        assert!(steps.iter().any(|step| step.haste));
    }
}
