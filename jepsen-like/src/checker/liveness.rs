//! `liveness`: during a lasting fault on a minority, the majority accepts writes, the leader changes at most once, and no
//! peer that can detect its staleness reports ready. After the fault, every peer recovers.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use super::excuses::Tally;
use crate::client::Status;
use crate::history::{Span, Timestamp};
use crate::journal::{History, Probe, Round, StatusSample};
use crate::nemesis::lasting::Impairment;

/// Longest time from a fault to the next write, and that an election may take.
pub(crate) const FAILOVER_MAX: Duration = Duration::from_secs(10);
/// Longest time from the end of all faults until every peer is ready and current.
pub(crate) const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// Longest time without a write after the failover.
const GAP_MAX: Duration = Duration::from_secs(5);
/// A peer that is ready has every write that was acknowledged this long ago.
const STALE_MAX: Duration = Duration::from_secs(10);
/// After the failover, so many of a hundred writes and readiness checks succeed at each peer of the majority.
const SUCCESS_PERCENT: usize = 90;
/// When the relays stand still for so long, followers may rightly start an election.
const ELECTION_STALL: Duration = Duration::from_secs(1);

/// What is wrong with the calm phases and liveness rounds of a run.
pub(crate) fn check(history: &History) -> Vec<String> {
    let stuck = history.calms.iter().filter(|calm| !calm.recovered);
    let stuck = stuck.map(|calm| format!("[{}] {}", calm.span.from, not_recovered()));
    let rounds = history.rounds.iter().flat_map(|round| check_round(round, &history.stalls));
    stuck.chain(rounds).collect()
}

/// What is wrong with one round.
pub(crate) fn check_round(round: &Round, stalls: &[Span]) -> Vec<String> {
    let mut wrong = Vec::new();
    for &peer in &round.majority {
        wrong.extend(writes(round, peer, stalls));
        wrong.extend(readiness(round, peer));
    }
    let mut reachable: Vec<usize> = round.looks.iter().map(|look| look.peer).collect();
    reachable.sort_unstable();
    reachable.dedup();
    reachable.retain(|peer| !round.unreachable.contains(peer));
    wrong.extend(reachable.into_iter().filter_map(|peer| staleness(round, peer, stalls)));
    wrong.extend(leaders(round, stalls));
    wrong.extend(idle_term(round, stalls));
    wrong.extend(wrong_clock_leads(round));
    if !round.recovered {
        wrong.push(not_recovered());
    }
    wrong.into_iter().map(|text| format!("[{}, {}] {text}", round.span, round.fault)).collect()
}

/// The rounds, and those that hold only because this program stood still.
pub(crate) fn tally(history: &History) -> Tally {
    let excused = |round: &&Round| {
        check_round(round, &history.stalls).is_empty() && !check_round(round, &[]).is_empty()
    };
    Tally { judged: history.rounds.len(), excused: history.rounds.iter().filter(excused).count() }
}

/// What was measured in a round.
pub(crate) fn summary(round: &Round) -> String {
    let gaps = round.majority.iter().flat_map(|&peer| round.span.gaps(acknowledged(round, peer)));
    let longest = gaps.map(Span::length).max().unwrap_or_default();
    let written = round.writes.iter().filter(|write| write.revision.is_some()).count();
    let terms = || statuses(round).map(|(_, status)| status.term);
    format!(
        "{written} of {} writes succeeded, longest pause {} ms, terms {} to {}",
        round.writes.len(),
        longest.as_millis(),
        terms().min().unwrap_or(0),
        terms().max().unwrap_or(0),
    )
}

/// The part of a round after the time that a failover may take.
pub(crate) fn steady(round: &Round) -> Span {
    Span { from: round.span.from.after(FAILOVER_MAX), to: round.span.to }
}

fn not_recovered() -> String {
    format!("not every peer was ready and current {RECOVERY_MAX:?} after the last fault had ended")
}

/// The time in which this program ran.
fn running(span: Span, stalls: &[Span]) -> Duration {
    span.length().saturating_sub(span.covered(stalls))
}

fn acknowledged(round: &Round, peer: usize) -> impl Iterator<Item = Timestamp> {
    let own = round.writes.iter().filter(move |write| write.peer == peer);
    own.filter(|write| write.revision.is_some()).map(|write| write.span.to)
}

fn statuses(round: &Round) -> impl Iterator<Item = (&StatusSample, &Status)> {
    round.looks.iter().filter_map(|look| Some((look, look.status.as_ref()?)))
}

fn steady_samples(round: &Round, peer: usize) -> impl Iterator<Item = &StatusSample> {
    round.looks.iter().filter(move |look| look.peer == peer && steady(round).contains(look.at))
}

/// Successes and attempts, if there are too few successes.
fn too_few(attempts: impl Iterator<Item = bool>) -> Option<(usize, usize)> {
    let (good, all) = attempts.fold((0, 0), |(good, all), one| (good + usize::from(one), all + 1));
    (good == 0 || good * 100 < all * SUCCESS_PERCENT).then_some((good, all))
}

fn writes(round: &Round, peer: usize, stalls: &[Span]) -> Option<String> {
    let too_long = |span: Span, limit| {
        let mut gaps = span.gaps(acknowledged(round, peer)).into_iter();
        gaps.find(|gap| running(*gap, stalls) > limit)
    };
    if let Some(gap) = too_long(round.span, FAILOVER_MAX).or(too_long(steady(round), GAP_MAX)) {
        return Some(format!("no write succeeded through peer {} from {gap}", peer + 1));
    }
    let counts = |write: &&Probe| write.peer == peer && steady(round).contains(write.span.to);
    let (good, all) =
        too_few(round.writes.iter().filter(counts).map(|write| write.revision.is_some()))?;
    Some(format!("only {good} of {all} writes succeeded through peer {}", peer + 1))
}

fn readiness(round: &Round, peer: usize) -> Option<String> {
    let (good, all) = too_few(steady_samples(round, peer).map(|look| look.ready == Some(200)))?;
    Some(format!("peer {} has no fault, but was ready in only {good} of {all} checks", peer + 1))
}

fn staleness(round: &Round, peer: usize, stalls: &[Span]) -> Option<String> {
    for look in steady_samples(round, peer).filter(|look| look.ready == Some(200)) {
        let Some(status) = &look.status else { continue };
        let missed = round.writes.iter().find(|write| write.revision > Some(status.revision));
        let Some(from) = missed.map(|write| write.span.to) else { continue };
        if running(Span { from, to: look.at }, stalls) > STALE_MAX {
            return Some(format!(
                "peer {} was ready at {} with revision {}, which was outdated since {from}",
                peer + 1,
                look.at,
                status.revision
            ));
        }
    }
    let told = |look: &StatusSample| match look.ready {
        Some(200) => look.status.is_some(),
        other => other == Some(503),
    };
    let (good, all) = too_few(steady_samples(round, peer).map(told))?;
    Some(format!("peer {} showed its state or 503 in only {good} of {all} checks", peer + 1))
}

fn leaders(round: &Round, stalls: &[Span]) -> Option<String> {
    let mut seen: BTreeMap<(u64, &str), usize> = BTreeMap::new();
    for (_, status) in statuses(round) {
        if let Some(leader) = &status.leader {
            *seen.entry((status.term, leader)).or_default() += 1;
        }
    }
    // A single status may pair a new term with the leader of the previous one.
    let reigns: Vec<_> =
        seen.into_iter().filter(|(_, count)| *count > 1).map(|(reign, _)| reign).collect();
    let watched =
        Span { to: round.looks.last().map_or(round.span.to, |look| look.at), ..round.span };
    let excused =
        stalls.iter().filter(|stall| watched.covered(&[**stall]) >= ELECTION_STALL).count();
    let changes = reigns.len().saturating_sub(1);
    (changes > 1 + excused).then(|| format!("the leader changed {changes} times: {reigns:?}"))
}

/// Finds a peer that has raised its term without an election that could succeed.
fn idle_term(round: &Round, stalls: &[Span]) -> Option<String> {
    let end = round.looks.last()?.at;
    statuses(round).find_map(|(look, status)| {
        let mut led = statuses(round)
            .filter(|(_, other)| other.leader.is_some() && other.term >= status.term);
        let to = led.next().map_or(end, |(other, _)| other.at);
        let span = Span { from: look.at, to };
        (running(span, stalls) > FAILOVER_MAX).then(|| {
            format!(
                "peer {} was in term {}, which had no leader from {span}",
                look.peer + 1,
                status.term
            )
        })
    })
}

fn wrong_clock_leads(round: &Round) -> Option<String> {
    let (look, _) = statuses(round).find(|(look, status)| {
        round.fault.harm == Impairment::Clock
            && steady(round).contains(look.at)
            && !round.majority.contains(&look.peer)
            && status.leader.as_ref() == Some(&status.name)
    })?;
    Some(format!("peer {} led at {} with a wrong clock", look.peer + 1, look.at))
}
