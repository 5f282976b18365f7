//! `budgets`: no team exceeds its quota by more than 2%, quotas can be used up, and every completion has the right text.
//!
//! With `onNoQuorum: deny` the bound is strict. The default mode also allows for tokens that peers admit without a quorum,
//! and for usage that a restart loses.

mod lapse;
mod share;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::excuses::Tally;
use crate::journal::{Completion, Delivery, FaultPeriod, History};
use crate::nemesis::Kind;
use crate::workload::budgets::{LIMIT, RESPONSE_TIMEOUT, denies};
use lapse::StateLoss;
use share::Shares;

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

    /// The events that may have lost some of its usage while it was still being requested.
    fn state_losses<'b>(&self, lapses: &'b [StateLoss]) -> Vec<&'b StateLoss> {
        let end = self.0.last().map_or_default(|last| last.end);
        let forgets = |lapse: &StateLoss| self.0.iter().any(|one| lapse.forgets(one));
        lapses.iter().filter(|lapse| lapse.from <= end && forgets(lapse)).collect()
    }

    /// What may be delivered if nothing is forgotten.
    fn bound(&self, shares: &Shares) -> usize {
        TOKENS_MAX + if self.denies() { 0 } else { shares.admitted(&self.0) }
    }

    fn denies(&self) -> bool {
        self.0.first().is_some_and(|first| denies(first.team))
    }

    /// The first completion with which too many tokens were delivered that the cluster had to know of, and how many.
    fn overshoot(&self, lapses: &[StateLoss], shares: &Shares) -> Option<(&Completion, usize)> {
        let (bound, tokens) = (self.bound(shares), self.tokens());
        if tokens <= bound {
            return None;
        }
        let lapses = if self.denies() { Vec::new() } else { self.state_losses(lapses) };
        let known = self.0.iter().find_map(|&last| {
            let forgotten =
                |one| lapses.iter().any(|lapse| lapse.from <= last.end && lapse.forgets(one));
            let known = self.0.iter().filter(|one| one.end <= last.end && !forgotten(one));
            let tokens: usize = known.map(|one| one.tokens()).sum();
            (tokens > bound).then_some((last, tokens))
        });
        // However long a lapse lasts, it forgets the quota only once.
        let last = self.0.last().filter(|_| tokens > bound * (1 + lapses.len()));
        known.or(last.map(|&last| (last, tokens)))
    }

    /// Whether the quota was used up without any fault or failed request.
    fn spent_without_faults(&self, history: &History) -> bool {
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
    let (quotas, lapses) = (Quota::all(history), StateLoss::all(history));
    let shares = Shares::new(history);
    let mut wrong = Vec::new();
    for (team, quota) in &quotas {
        if let Some((last, tokens)) = quota.overshoot(&lapses, &shares) {
            let (mode, bound) = (mode(quota.denies()), quota.bound(&shares));
            wrong.push(format!("{last} received {tokens} tokens, but `{mode}` allows {bound}"));
        }
        let tokens = quota.tokens();
        if tokens < TOKENS_MIN && quota.spent_without_faults(history) {
            wrong.push(format!("team {team} was rejected after {tokens} of {LIMIT} tokens"));
        }
    }
    let absences = history.absences();
    for one in &history.completions {
        let mut outages = absences.iter().filter(|outage| outage.peer == one.peer);
        if let Delivery::Wrong(reason) = &one.delivery {
            wrong.push(format!("{one}: {reason}"));
        } else if one.delivery == Delivery::Lost
            && !outages.any(|outage| outage.overlaps(one.start, one.end))
        {
            wrong.push(format!("{one} got no complete response from a peer that was up"));
        } else if one.delivery != Delivery::Lost && is_slow_without_cause(one, history) {
            wrong.push(format!("{one} took more than {RESPONSE_TIMEOUT:?} for one stream"));
        }
    }
    for denies in [true, false] {
        let mut own = quotas.values().filter(|quota| quota.denies() == denies);
        if !own.any(|quota| quota.spent().is_some() && quota.tokens() >= TOKENS_MIN) {
            wrong.push(format!(
                "no quota was used up with `{}`: the run is inconclusive",
                mode(denies)
            ));
        }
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

/// A stream may take longer than a single response only where its leases wait for a slow disk.
fn is_slow_without_cause(one: &Completion, history: &History) -> bool {
    let delays_leases = |fault: &FaultPeriod| {
        fault.fault == Kind::Sync.name() && fault.from <= one.end && one.start <= fault.to
    };
    one.end > one.start.after(RESPONSE_TIMEOUT)
        && !(denies(one.team) && history.troubles.iter().any(delays_leases))
}

/// The quotas that can have an excuse, and those that hold only because tokens may have been forgotten.
pub(crate) fn tally(history: &History) -> Tally {
    let (lapses, shares) = (StateLoss::all(history), Shares::new(history));
    let quotas: Vec<_> =
        Quota::all(history).into_values().filter(|quota| !quota.denies()).collect();
    let excused = |quota: &&Quota<'_>| {
        quota.tokens() > quota.bound(&shares) && quota.overshoot(&lapses, &shares).is_none()
    };
    Tally { judged: quotas.len(), excused: quotas.iter().filter(excused).count() }
}

/// How far the quotas of each mode were used.
pub(crate) fn figures(history: &History) -> Vec<String> {
    let quotas = Quota::all(history);
    let figure = |denies| {
        let spent =
            quotas.values().filter(|quota| quota.denies() == denies && quota.spent().is_some());
        let mut tokens: Vec<usize> = spent.map(Quota::tokens).collect();
        tokens.sort_unstable();
        Some(format!(
            "`{}`: {} quotas of {LIMIT} tokens were spent, with {} to {} delivered (median {})",
            mode(denies),
            tokens.len(),
            tokens.first()?,
            tokens.last()?,
            tokens.get(tokens.len() / 2)?,
        ))
    };
    [true, false].into_iter().filter_map(figure).collect()
}

fn mode(denies: bool) -> &'static str {
    if denies { "deny" } else { "share" }
}
