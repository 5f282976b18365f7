//! Measurements of a run. No checker depends on them.

use std::time::Duration;

use crate::checker::{self, limits};
use crate::journal::{FaultPeriod, History};
use crate::workload::Workload;

pub(crate) fn figures(history: &History) -> Vec<String> {
    let mut figures = Vec::new();
    if history.plan.has(Workload::Changes) {
        let (_, found) = history.changes.check(&history.operations);
        figures.push(format!("{found} acknowledged writes were looked up in the history"));
    }
    let limit = checker::limit(history);
    let allowances = limits::allowances(history, limit);
    if let Some(fullest) = limits::peak_window(&history.passed, &allowances, limit) {
        let above = fullest.above;
        figures.push(format!("rate limit: at most {above:.1} more than the average in any window"));
    }
    if let Some(offer) =
        history.offers.iter().min_by_key(|offer| 1000 * offer.passed / offer.sent.max(1))
    {
        figures.push(format!(
            "rate limit: {} of {} requests below it passed in the worst calm phase",
            offer.passed, offer.sent
        ));
    }
    if history.plan.has(Workload::SlowLimits) {
        figures.push(checker::slow_limits::summary(history));
    }
    figures.extend(checker::budgets::figures(history));
    for round in &history.rounds {
        figures.push(format!("{}: {}", round.fault, checker::liveness::summary(round)));
    }
    for (name, tally) in checker::tallies(history) {
        figures.push(format!("{name}: {} of {} checks were excused", tally.excused, tally.judged));
    }
    if !history.stalls.is_empty() {
        let stalled: Duration = history.stalls.iter().map(|stall| stall.length()).sum();
        figures.push(format!(
            "the test harness stalled {} times, for {stalled:.1?} in total",
            history.stalls.len()
        ));
    }
    for (guard, seen) in &history.guarded {
        let [served, refused] = [&seen.served, &seen.refused].map(|all| all.iter().sum::<u64>());
        figures.push(format!("{}: {served} requests served, {refused} rejected", guard.name()));
    }
    figures.extend(checker::steering::figures(history));
    figures.extend(failover(history));
    figures
}

/// How long it took until a write was accepted again, where the leader alone was killed. A kill is only counted, not timed, if
/// the next fault began before that write.
fn failover(history: &History) -> Option<String> {
    let time_of = |kill: &FaultPeriod| {
        let after = history
            .operations
            .iter()
            .filter(|operation| operation.acknowledged().is_some() && operation.start > kill.from);
        let end = after.map(|operation| operation.end).min()?;
        let interferes = |other: &FaultPeriod| kill.from < other.from && other.from < end;
        (!history.troubles.iter().any(interferes)).then(|| end.since(kill.from))
    };
    let kills = history.troubles.iter().filter(|trouble| trouble.leader_alone);
    let mut times: Vec<Duration> = kills.clone().filter_map(time_of).collect();
    times.sort();
    let (median, longest) = (times.get(times.len() / 2)?, times.last()?);
    Some(format!(
        "only the leader was killed {} times; in {} of them a write was accepted before the next fault, \
         after {} ms (median), {} ms (longest)",
        kills.count(),
        times.len(),
        median.as_millis(),
        longest.as_millis()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Condition, Operation, Outcome, Timestamp};

    #[test]
    fn a_failover_that_another_fault_interrupts_is_not_timed() {
        let fault = |(second, leader_alone)| FaultPeriod {
            from: Timestamp::second(second),
            leader_alone,
            ..FaultPeriod::default()
        };
        let write = |second| Operation {
            client: 0,
            peer: 0,
            register: 0,
            action: Action::Write { value: second, condition: Condition::Any },
            start: Timestamp::second(second - 1),
            end: Timestamp::second(second),
            outcome: Outcome::Ok { revision: second, value: second },
        };
        let history = History {
            troubles: [(10, true), (20, true), (22, false)].map(fault).into(),
            operations: [12, 34].map(write).into(),
            ..History::default()
        };
        assert_eq!(
            failover(&history).unwrap(),
            "only the leader was killed 2 times; in 1 of them a write was accepted before the next fault, \
             after 2000 ms (median), 2000 ms (longest)"
        );
    }
}
