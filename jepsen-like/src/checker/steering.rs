//! `steering`: while a peer is ready, no source of addresses keeps naming only dead peers.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::Span;
use crate::journal::History;
use crate::workload::Workload;
use crate::workload::steering::{Source, Survey};

/// A silent peer counts as dead after 1.5 s, and probes take two more rounds of a second to confirm that.
const LAPSE_MAX: Duration = Duration::from_secs(5);
/// A silent peer's record is withdrawn after 5 s. An election and the provider's calls come on top.
pub(crate) const RECORDS_LAPSE_MAX: Duration = Duration::from_secs(15);

/// Consecutive surveys in which a source named no living peer, although one and the same peer was ready in all of them.
struct Lapse<'a> {
    span: Span,
    ready: usize,
    named: &'a [usize],
}

pub(crate) fn names_only_dead(named: &[usize], survey: &Survey) -> bool {
    !named.iter().any(|peer| survey.alive.contains(peer))
}

pub(crate) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    for source in sources(history) {
        let limit = if source == Source::Records { RECORDS_LAPSE_MAX } else { LAPSE_MAX };
        let mut reported_until = None;
        for Lapse { span, ready, named } in lapses(source, history) {
            let length = span.length().saturating_sub(span.covered(&history.stalls));
            if length <= limit || reported_until.is_some_and(|until| span.from <= until) {
                continue;
            }
            reported_until = Some(span.to);
            let named: Vec<String> =
                named.iter().map(|peer| format!("peer {}", peer + 1)).collect();
            let named = if named.is_empty() { "nobody".to_owned() } else { named.join(", ") };
            wrong.push(format!(
                "{} named no living peer for {length:.1?}: [{span}, peer {}] was ready, but clients were sent to {named}",
                name(source),
                ready + 1
            ));
        }
    }
    wrong
}

/// A run proves nothing about a kind of source unless all peers that it named have died at some time.
pub(crate) fn check_coverage(history: &History) -> Vec<String> {
    let was_tested = |source| {
        let mut pairs = history.surveys.iter().zip(history.surveys.iter().skip(1));
        pairs.any(|(before, after)| {
            let has_lost =
                |named: &[usize]| !names_only_dead(named, before) && names_only_dead(named, after);
            !after.ready.is_empty() && named_by(source, before).is_some_and(has_lost)
        })
    };
    let mut kinds = vec![
        ("a DNS answer", (0..history.plan.peers).map(Source::Dns).any(was_tested)),
        ("/ready/fit", was_tested(Source::Fit)),
    ];
    if history.plan.has(Workload::Records) {
        kinds.push(("the published records", was_tested(Source::Records)));
    }
    let untested = kinds.into_iter().filter(|(_, was_tested)| !was_tested);
    untested
        .map(|(name, _)| format!("the peers of {name} never all died: the run is inconclusive"))
        .collect()
}

pub(crate) fn figures(history: &History) -> Vec<String> {
    let longest = |source| {
        let length = lapses(source, history).iter().map(|lapse| lapse.span.length()).max()?;
        Some(format!("{} named no living peer for at most {length:.1?}", name(source)))
    };
    sources(history).into_iter().filter_map(longest).collect()
}

fn sources(history: &History) -> BTreeSet<Source> {
    history.surveys.iter().flat_map(|survey| &survey.named).map(|(source, _)| *source).collect()
}

fn named_by(source: Source, survey: &Survey) -> Option<&[usize]> {
    survey.named.iter().find(|(one, _)| *one == source).map(|(_, named)| named.as_slice())
}

/// In the order of their starts, and then longest first. Only the time between the first and the last survey counts.
fn lapses(source: Source, history: &History) -> Vec<Lapse<'_>> {
    let mut lapses = Vec::new();
    for ready in 0..=history.plan.peers {
        let is_served = |survey: &Survey| {
            !survey.ready.contains(&ready)
                || named_by(source, survey).is_none_or(|named| !names_only_dead(named, survey))
        };
        for run in history.surveys.split(is_served) {
            let Some((first, last)) = run.first().zip(run.last()) else { continue };
            let span = Span { from: first.span.to, to: last.span.from.max(first.span.to) };
            lapses.push(Lapse { span, ready, named: named_by(source, last).unwrap_or_default() });
        }
    }
    lapses.sort_by_key(|lapse| (lapse.span.from, Reverse(lapse.span.to)));
    lapses
}

fn name(source: Source) -> String {
    match source {
        Source::Dns(peer) => format!("the DNS answer of peer {}", peer + 1),
        Source::Fit => "/ready/fit".to_owned(),
        Source::Records => "the published records".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first peer dies after 1 s. `source` names it until `until`, and then the second peer.
    fn history(source: Source, until: u64) -> History {
        let survey = |second| {
            let alive = if second < 1 { vec![0, 1, 2] } else { vec![1, 2] };
            let named = vec![(source, vec![usize::from(second > until)])];
            Survey { span: Span::from_seconds(second, second), ready: alive.clone(), alive, named }
        };
        History { surveys: (0..30).map(survey).collect(), ..History::default() }
    }

    #[test]
    fn a_source_that_keeps_naming_a_dead_peer_is_found_once() {
        for (source, limit) in [(Source::Dns(1), 5), (Source::Fit, 5), (Source::Records, 15)] {
            assert_eq!(check(&history(source, 1 + limit)), Vec::<String>::new());
            let wrong = check(&history(source, 2 + limit));
            assert_eq!(wrong.len(), 1, "{wrong:?}");
            assert!(wrong[0].ends_with("peer 2] was ready, but clients were sent to peer 1"));
        }
    }

    #[test]
    fn a_source_that_names_nobody_is_found() {
        let mut history = history(Source::Fit, 0);
        history.surveys.iter_mut().for_each(|survey| survey.named[0].1.clear());
        assert!(check(&history)[0].ends_with("sent to nobody"));
    }

    #[test]
    fn nothing_is_expected_without_a_ready_peer_or_during_a_stall() {
        let mut history = history(Source::Fit, 10);
        let stalled = History { stalls: vec![Span::from_seconds(2, 6)], ..history.clone() };
        assert_eq!(check(&stalled), Vec::<String>::new());
        history.surveys[5].ready.clear();
        assert_eq!(check(&history), Vec::<String>::new());
    }

    #[test]
    fn a_run_without_a_takeover_is_inconclusive() {
        let mut history = history(Source::Fit, 2);
        assert_eq!(check_coverage(&history).len(), 1, "no DNS answer was recorded");
        history.surveys.remove(0);
        assert_eq!(check_coverage(&history).len(), 2);
    }
}
