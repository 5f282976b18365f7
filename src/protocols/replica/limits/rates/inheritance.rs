//! What a bucket inherits from absent peers: a second, smaller bucket that stands in for their parts.
//!
//! It is kept apart from the peer's own tokens, so that it ends with the absence, and the bound of the own tokens stays as it is.
//!
//! - A limiter that yields inherits only what the leader knows to be yielded. The absent peers may have spent everything before
//!   that, so the inheritance begins empty, and the limit holds in every window.
//! - Any other limiter inherits as soon as a majority gets no response from a peer. Parts are level, so the inheritance begins as
//!   full as the parts were shortly before, and a client that had spent its burst gets no new one.
//! - A peer that exits hands over its tokens. This tells exactly what it had, and needs neither a leader nor a majority.

use super::bucket::Bucket;
use super::{Context, Rate};
use crate::limits::SPARE;
use crate::limits::borrowing::HANDOVER_LIFETIME;
use crate::limits::share::Absence;
use crate::limits::timing::LESS;

/// A bucket that refills within so many seconds gains little from a handover.
const HANDOVER_REFILL_MIN: f64 = 1.0;
/// Seconds between two estimates of the other parts from this one. A failure is noticed sooner, so what a new client spends
/// until then does not count against the failed peer's part.
const ESTIMATE_INTERVAL: f64 = 5.0;

/// Times are seconds since the start.
#[derive(Debug, Clone, Copy)]
pub(super) struct Inheritance {
    /// How full it is, from 0 to 1. While no peer is absent, how full it would begin.
    level: f64,
    /// When it had that level.
    at: f64,
    estimated_at: f64,
}

impl Inheritance {
    pub(super) fn full(now: f64) -> Self {
        Self { level: 1.0, at: now, estimated_at: now }
    }

    /// Takes note that the other parts are at most so full. An estimate never adds tokens, however often peers come and go.
    pub(super) fn lower(&mut self, level: f64, now: f64) {
        self.level = self.level.min(level.max(0.0));
        self.estimated_at = now;
    }

    /// From when on it equals a new one.
    pub(super) fn expires_at(&self, rate: &Rate, has_handover: bool) -> f64 {
        if self.level >= 1.0 {
            return self.at;
        }
        let refill = (1.0 - self.level) * rate.refill_time(1.0) / (1.0 - SPARE);
        self.at + if has_handover { refill.max(HANDOVER_LIFETIME) } else { refill }
    }
}

impl Bucket {
    /// Makes room for the handover of a peer, which lists only the buckets that are not full.
    pub(in crate::limits) fn expect_handover(&mut self, now: f64) {
        self.inheritance = Inheritance::full(now);
    }

    /// The absent peers whose refill this bucket gets.
    fn absence(&self, context: &Context<'_>) -> Option<Absence> {
        let absence = context.absence?;
        // A lease may still include what the absent peers had given up before they failed.
        let may_count_twice = context.now < absence.since + LESS.as_secs_f64()
            && !context.yields
            && self.share.is_leased(context.now, &context.rules);
        (!may_count_twice).then_some(absence)
    }

    /// How much of an even part it has from a handover, unless it has that as part of an absence.
    fn handover(&self, context: &Context<'_>) -> Option<f64> {
        let inherited = context.conditions.as_ref()?.inherited;
        let applies = inherited > 0.0
            && (context.yields || context.absence.is_none())
            && self.is_balanced(context)
            && context.rate.refill_time(context.rules.even) > HANDOVER_REFILL_MIN;
        applies.then_some(inherited)
    }

    /// How many even parts it inherits.
    fn inherited_parts(&self, context: &Context<'_>) -> f64 {
        self.handover(context).or_else(|| Some(self.absence(context)?.parts)).unwrap_or(0.0)
    }

    /// The tokens that an absent peer leaves of a full part.
    fn tokens_per_part(&self, context: &Context<'_>) -> f64 {
        let tokens = context.rate.burst * context.rules.even;
        if !context.yields || self.handover(context).is_some() {
            return tokens;
        }
        // A peer that has yielded keeps a little. One token of that is within the slack of the bound.
        tokens - (SPARE * tokens - 1.0).max(0.0)
    }

    pub(super) fn full_inheritance(&self, context: &Context<'_>) -> f64 {
        self.inherited_parts(context) * self.tokens_per_part(context)
    }

    pub(super) fn inherited_tokens(&self, context: &Context<'_>) -> f64 {
        self.inheritance.level * self.full_inheritance(context)
    }

    /// Its part of the rate, with what it inherits.
    pub(super) fn refill_part(&self, context: &Context<'_>) -> f64 {
        let part = self.part(context);
        if self.absence(context).is_none() {
            return part;
        }
        let each = if context.yields { (1.0 - SPARE) * part } else { context.rules.even };
        part + self.inherited_parts(context) * each
    }

    /// Pays for what is missing of its own tokens. Those go first, because a peer that returns still has the inherited ones.
    pub(super) fn draw_on_inheritance(&mut self, context: &Context<'_>) {
        let used = self.inherited_tokens(context).min(-self.tokens);
        if used > 0.0 {
            self.tokens += used;
            self.inheritance.level -= used / self.full_inheritance(context);
        }
    }

    /// Refills the inheritance up to now. What overflows goes to the own tokens, which the caller has to cap.
    pub(super) fn refill_inheritance(&mut self, context: &Context<'_>) {
        let from = self.inheritance.at;
        if context.rules.even >= 1.0 || context.now < from {
            return;
        }
        self.inheritance.at = context.now;
        self.has_handover = context.conditions.is_some_and(|it| it.inherited > 0.0);
        let overflow = if context.yields {
            self.refill_yielded(from, context)
        } else {
            self.refill_estimated(from, context)
        };
        self.inheritance.level = self.inheritance.level.min(1.0);
        if overflow > 0.0 {
            self.tokens += overflow * self.full_inheritance(context);
        }
    }

    /// Returns by how much the level overflows.
    fn refill_yielded(&mut self, from: f64, context: &Context<'_>) -> f64 {
        let Some(Absence { since, .. }) = context.absence else { return 0.0 };
        let pace = (1.0 - SPARE) / context.rate.interval / self.tokens_per_part(context);
        // The leader reserves the even shares of these peers, so the refill can follow the leases on the rest.
        self.inheritance.level +=
            pace * self.share.over(from.max(since), context.now, &context.rules);
        if self.handover(context).is_none() {
            let since_empty = pace * context.rules.even * (context.now - since).max(0.0);
            self.inheritance.level = self.inheritance.level.min(since_empty);
        }
        self.inheritance.level - 1.0
    }

    /// Returns by how much the level has overflowed during an absence.
    fn refill_estimated(&mut self, from: f64, context: &Context<'_>) -> f64 {
        let Some(conditions) = &context.conditions else { return 0.0 };
        let refill_time = context.rate.refill_time(1.0);
        if self.handover(context).is_none() {
            self.inheritance.level += (context.now - from) / refill_time;
        }
        let complete_until = conditions.complete_until.min(context.now);
        if complete_until >= self.inheritance.estimated_at + ESTIMATE_INTERVAL {
            self.estimate_inheritance(context.now);
        }
        let Some(Absence { since, .. }) = self.absence(context) else { return 0.0 };
        (self.inheritance.level - 1.0).min((context.now - from.max(since)) / refill_time)
    }

    /// The other parts are as full as this one was before the requests that their peers have not heard of.
    pub(super) fn estimate_inheritance(&mut self, now: f64) {
        let [tokens, _] = self.projected(now);
        let level = (tokens + f64::from(self.unreported)) / self.rate.full(self.even);
        self.inheritance.lower(level, now);
    }
}
