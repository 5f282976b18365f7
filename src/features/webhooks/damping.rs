//! Decides when a problem has begun or ended, so that brief and flapping ones cause few events.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_feature::problems::{ClusterProblems, ReportedProblem};
use pontoon_settings::Notifications;

use crate::ledger::Ledger;

const FLAPS_MAX: u32 = 4;
/// A problem flaps if it returns within this many times `resolveAfter`.
const FLAP_WINDOW: u32 = 30;
/// The absence of a problem counts this many times less while the peers that saw it are missing.
const UNVERIFIED_FACTOR: u32 = 5;

/// Every peer keeps these timers, so that a new sender does not start them again.
#[derive(Default)]
pub(crate) struct Damper(BTreeMap<String, Timers>);

#[derive(Default)]
struct Timers {
    /// Short gaps do not reset it, so an intermittent problem is announced too.
    present: Duration,
    /// `None` until it has been found absent.
    absent: Option<Duration>,
}

/// One diagnosis, as it concerns one webhook.
pub(crate) struct Observation<'a> {
    pub(crate) problems: &'a ClusterProblems,
    /// Since the one before.
    pub(crate) elapsed: Duration,
    /// This peer reaches most voters.
    pub(crate) has_majority: bool,
}

impl Observation<'_> {
    /// How much time counts towards the end of a problem that is not listed; `None` if nothing is known about it.
    fn absence(&self, problem: &ReportedProblem) -> Option<Duration> {
        let ClusterProblems { omitted, undecided, missing_peers, .. } = self.problems;
        if undecided.contains(&problem.id) || omitted.keys().any(|(_, kind)| *kind == problem.kind)
        {
            return None;
        }
        if !problem.peers.is_subset(missing_peers) {
            return Some(self.elapsed);
        }
        (self.has_majority && !missing_peers.contains(&problem.object.name))
            .then(|| self.elapsed / UNVERIFIED_FACTOR)
    }
}

impl Damper {
    pub(crate) fn observe(
        &mut self,
        observation: &Observation<'_>,
        ledger: &Ledger,
        options: &Notifications,
    ) {
        let mut earlier = std::mem::take(&mut self.0);
        for problem in &observation.problems.listed {
            let present = earlier
                .remove(&problem.id)
                .map_or(Duration::ZERO, |it| it.present + observation.elapsed);
            self.0.entry(problem.id.clone()).or_insert(Timers { present, absent: None });
        }
        for (id, entry) in ledger.entries.iter().filter(|(_, entry)| entry.ended.is_none()) {
            let before = earlier.remove(id).and_then(|it| it.absent);
            let absent = observation
                .absence(&entry.problem)
                .map(|more| before.map_or(Duration::ZERO, |it| it + more));
            self.0.entry(id.clone()).or_insert(Timers { absent, ..Timers::default() });
        }
        for (id, timers) in earlier {
            let absent = timers.absent.unwrap_or_default() + observation.elapsed;
            if absent < Duration::from(options.resolve_after) {
                self.0.insert(id, Timers { absent: Some(absent), ..timers });
            }
        }
    }

    /// Records the events that are due. `wanted` are the current problems that the webhook announces, worst first.
    pub(crate) fn record<'a>(
        &self,
        wanted: impl Iterator<Item = &'a ReportedProblem>,
        ledger: &mut Ledger,
        options: &Notifications,
        now: u64,
    ) {
        let (delay, resolve_after) =
            (Duration::from(options.delay), Duration::from(options.resolve_after));
        for problem in
            wanted.filter(|it| self.0.get(&it.id).is_some_and(|timers| timers.present >= delay))
        {
            let flaps = match ledger.entries.get(&problem.id).map(|entry| (entry, entry.ended)) {
                Some((entry, None)) if problem.severity < entry.problem.severity => entry.flaps,
                Some((_, None)) => continue,
                Some((entry, Some(ended)))
                    if now.saturating_sub(ended) < (resolve_after * FLAP_WINDOW).as_secs() =>
                {
                    (entry.flaps + 1).min(FLAPS_MAX)
                }
                _ => 0,
            };
            ledger.begin(problem, flaps, now);
        }
        for (id, timers) in &self.0 {
            let open = ledger.entries.get(id).filter(|entry| entry.ended.is_none());
            if open.is_some_and(|entry| {
                timers.absent >= Some(resolve_after * 2_u32.pow(entry.flaps.min(FLAPS_MAX)))
            }) {
                ledger.end(id, now);
            }
        }
        ledger.renew(now);
    }
}

#[cfg(test)]
mod tests {
    use pontoon_feature::Severity;

    use super::*;
    use crate::message::Transition;

    /// One character for 10 s: `w` and `b` are severities, `.` is absent, `?` undecided, `o` omitted, and `m` its peer is
    /// missing (`i`: together with the majority). Returns `B` for each beginning and `E` for each end.
    fn events(rounds: &str) -> String {
        let (mut damper, mut ledger, options) =
            (Damper::default(), Ledger::default(), Notifications::default());
        let step = |(round, number): (char, u64)| {
            let severity = if round == 'b' { Severity::Bad } else { Severity::Warn };
            let problem = ReportedProblem {
                severity,
                peers: ["a".to_owned()].into(),
                detail: number.to_string(),
                ..ReportedProblem::default()
            };
            let mut problems = ClusterProblems::default();
            match round {
                'w' | 'b' => problems.listed.push(problem),
                '?' => problems.undecided = [problem.id].into(),
                'o' => problems.omitted = [((severity, problem.kind), 1)].into(),
                'm' | 'i' => problems.missing_peers = problem.peers,
                _ => {}
            }
            damper.observe(
                &Observation {
                    problems: &problems,
                    elapsed: Duration::from_secs(10),
                    has_majority: round != 'i',
                },
                &ledger,
                &options,
            );
            damper.record(problems.listed.iter(), &mut ledger, &options, 10 * number);
            let events = ledger.pending("", 1);
            ledger.acknowledge(&events);
            events
                .first()
                .map(|event| if event.transition == Transition::Began { 'B' } else { 'E' })
        };
        rounds.chars().zip(0..).filter_map(step).collect()
    }

    #[test]
    fn a_problem_must_last_and_so_must_its_absence() {
        assert_eq!(events("ww.......ww......."), "");
        assert_eq!(events("wwwwww......"), "B");
        assert_eq!(events("www......."), "BE");
    }

    #[test]
    fn flapping_is_damped() {
        assert_eq!(events(&"w..".repeat(100)), "B");
        assert_eq!(events(&"www..........".repeat(100)), "BEB");
    }

    #[test]
    fn a_problem_that_gets_worse_is_announced_once_more() {
        assert_eq!(events("wwwbwbwbbb......."), "BBE");
    }

    #[test]
    fn a_lack_of_evidence_ends_nothing() {
        for (unknown, rounds, expected) in
            [("?", 99, "B"), ("o", 99, "B"), ("i", 99, "B"), ("m", 29, "B"), ("m", 31, "BE")]
        {
            assert_eq!(events(&format!("www{}", unknown.repeat(rounds))), expected, "{unknown}");
        }
    }
}
