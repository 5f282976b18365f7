//! `excuses`: rejects a run as inconclusive if a checker exempts most of its observations, or the harness itself was mostly
//! stalled.

use crate::history::{Span, Timestamp};
use crate::journal::History;

/// Of a hundred parts of a run, this program may stand still for so many.
const STALLED_PERCENT_MAX: u32 = 10;

/// How many judgements a checker has made, and how many of them it has excused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    pub(crate) judged: usize,
    pub(crate) excused: usize,
}

/// What is wrong, given the tally of each checker that has excuses.
pub(crate) fn check(history: &History, tallies: &[(&str, Tally)]) -> Vec<String> {
    let lenient = tallies.iter().filter(|(_, tally)| 2 * tally.excused > tally.judged);
    let mut wrong: Vec<String> = lenient
        .map(|(name, Tally { judged, excused })| {
            format!("`{name}` excused {excused} of {judged} checks: the run is inconclusive")
        })
        .collect();
    let run = Span { from: Timestamp(0), to: history.end() };
    let stalled = run.covered(&history.stalls);
    if stalled * 100 > run.length() * STALLED_PERCENT_MAX {
        wrong.push(format!(
            "the test harness stalled for {stalled:.1?} of {}: the machine is too busy",
            run.to
        ));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::FaultPeriod;

    #[test]
    fn at_most_half_of_the_judgements_are_excused() {
        let found =
            |excused| check(&History::default(), &[("limits", Tally { judged: 10, excused })]);
        assert_eq!(found(5), Vec::<String>::new());
        assert!(found(6)[0].contains("`limits` excused 6 of 10"));
    }

    #[test]
    fn a_machine_that_stands_still_too_often_fails_the_run() {
        let troubles = vec![FaultPeriod { to: Timestamp::second(100), ..FaultPeriod::default() }];
        let mut history =
            History { troubles, stalls: vec![Span::from_seconds(20, 30)], ..History::default() };
        assert_eq!(check(&history, &[]), Vec::<String>::new());
        history.stalls.push(Span::from_seconds(40, 41));
        assert!(check(&history, &[])[0].contains("too busy"));
    }
}
