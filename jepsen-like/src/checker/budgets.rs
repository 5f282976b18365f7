//! `budgets`: no team gets more than its quota and 2 %, but for what the cluster may forget; quotas can be used; no text is wrong.

mod lapse;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use crate::journal::{Completion, Delivery, History};
use crate::workload::budgets::LIMIT;
use lapse::Lapse;

const TOKENS_MAX: usize = LIMIT + LIMIT / 50;
/// What a team has got at least when its quota is called spent, unless a fault has kept reservations from being settled.
const TOKENS_MIN: usize = LIMIT - LIMIT / 5;

/// The completions of one team, in the order of their ends.
struct Quota<'a>(Vec<&'a Completion>);

impl<'a> Quota<'a> {
    fn all(history: &'a History) -> BTreeMap<usize, Self> {
        let mut quotas = BTreeMap::new();
        for one in &history.completions {
            quotas.entry(one.team).or_insert(Self(Vec::new())).0.push(one);
        }
        quotas
    }

    fn tokens(&self) -> usize {
        self.0.iter().map(|one| one.tokens()).sum()
    }

    /// Its first refusal for good or, where reservations were never settled, its last refusal.
    fn spent(&self) -> Option<&Completion> {
        let last =
            self.0.iter().rfind(|one| one.delivery == Delivery::Reserved || one.tokens() > 0);
        let stuck = last.filter(|one| one.delivery == Delivery::Reserved);
        self.0.iter().find(|one| one.delivery == Delivery::Spent).or(stuck).copied()
    }

    /// The lapses in which some of it may have been forgotten while it was still asked for.
    fn lapses<'b>(&self, lapses: &'b [Lapse]) -> Vec<&'b Lapse> {
        let end = self.0.last().map(|last| last.end).unwrap_or_default();
        let forgets = |lapse: &Lapse| self.0.iter().any(|one| lapse.forgets(one));
        lapses.iter().filter(|lapse| lapse.from <= end && forgets(lapse)).collect()
    }

    /// The first completion with which too many tokens were delivered that the cluster had to know of, and how many.
    fn overshoot(&self, lapses: &[Lapse]) -> Option<(&Completion, usize)> {
        if self.tokens() <= TOKENS_MAX {
            return None;
        }
        let lapses = self.lapses(lapses);
        self.0.iter().find_map(|&last| {
            let forgotten =
                |one| lapses.iter().any(|lapse| lapse.from <= last.end && lapse.forgets(one));
            let known = self.0.iter().filter(|one| one.end <= last.end && !forgotten(one));
            let tokens: usize = known.map(|one| one.tokens()).sum();
            (tokens > TOKENS_MAX).then_some((last, tokens))
        })
    }

    /// Whether it was spent without any fault or failure on the way.
    fn spent_calmly(&self, history: &History) -> bool {
        let Some((first, spent)) = self.0.first().zip(self.spent()) else { return false };
        let failed = |one: &&Completion| {
            one.start <= spent.end && matches!(one.delivery, Delivery::Lost | Delivery::NoQuorum)
        };
        spent.delivery == Delivery::Spent
            && !self.0.iter().any(failed)
            && history.troubles.iter().all(|fault| fault.to < first.start || spent.end < fault.from)
    }
}

/// What is wrong with the completions of a run.
pub(crate) fn check(history: &History) -> Vec<String> {
    let (quotas, lapses) = (Quota::all(history), Lapse::all(history));
    let mut wrong = Vec::new();
    for (team, quota) in &quotas {
        if let Some((last, tokens)) = quota.overshoot(&lapses) {
            wrong.push(format!("{last} has got {tokens} tokens of a quota of {LIMIT}"));
        }
        let tokens = quota.tokens();
        if tokens < TOKENS_MIN && quota.spent_calmly(history) {
            wrong.push(format!("team {team} was refused after {tokens} of {LIMIT} tokens"));
        }
    }
    let absences = history.absences();
    for one in &history.completions {
        let mut outages = absences.iter().filter(|outage| outage.peer == one.peer);
        if let Delivery::Wrong(reason) = &one.delivery {
            wrong.push(format!("{one}: {reason}"));
        } else if one.delivery == Delivery::Lost
            && !outages.any(|outage| outage.touches(one.start, one.end))
        {
            wrong.push(format!("{one} got no whole answer from a peer that was up"));
        }
    }
    if !quotas.values().any(|quota| quota.spent().is_some() && quota.tokens() >= TOKENS_MIN) {
        wrong.push("no quota was used up: the run shows nothing".to_owned());
    }
    for peer in 0..history.plan.peers {
        for (stream, kind) in [(false, "whole"), (true, "streamed")] {
            let mut delivered = history.completions.iter().filter(|one| one.tokens() > 0);
            if !delivered.any(|one| one.peer == peer && one.stream == stream) {
                wrong.push(format!("peer {} has delivered no {kind} completion", peer + 1));
            }
        }
    }
    wrong
}

/// How far quotas were used, and how many of them had no excuse for more.
pub(crate) fn figure(history: &History) -> Option<String> {
    let lapses = Lapse::all(history);
    let mut spent: Vec<Quota<'_>> =
        Quota::all(history).into_values().filter(|quota| quota.spent().is_some()).collect();
    spent.sort_by_cached_key(Quota::tokens);
    let strict: Vec<usize> =
        spent.iter().filter(|quota| quota.lapses(&lapses).is_empty()).map(Quota::tokens).collect();
    Some(format!(
        "{} quotas of {LIMIT} tokens were spent, with {} to {} delivered (median {}); \
         at most {} of the {} of which nothing might be forgotten",
        spent.len(),
        spent.first()?.tokens(),
        spent.last()?.tokens(),
        spent.get(spent.len() / 2)?.tokens(),
        strict.last().unwrap_or(&0),
        strict.len(),
    ))
}
