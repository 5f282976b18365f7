//! This peer's part of the bucket of one source.

use super::inheritance::Inheritance;
use super::loans::Loan;
use super::{Context, Rate, Taken, duration};
use crate::limits::borrowing::Priority;
use crate::limits::message::{Claim, LeaseOf};
use crate::limits::share::{Rules, Share};
use crate::limits::table::{Entry, Lease, Moment};

/// The demand of a bucket that has no requests and is not full: it keeps its lease while it refills, unless others have requests.
const REFILLING: f64 = 1e-3;
/// The worth that a bucket gains for each second of its age. It only breaks ties, against the buckets of a later flood.
const SENIORITY: f64 = 1e-13;

pub(in crate::limits) struct Bucket {
    /// Of its limiter, which may not exist: a bucket outlasts plans, and is restored before the first one.
    pub(super) rate: Rate,
    pub(in crate::limits) yields: bool,
    /// The even share when it was last filled.
    pub(super) even: f64,
    /// The upper bound depends only on these, and on the inheritance.
    pub(super) tokens: f64,
    /// What one undivided bucket would hold after the requests that this peer knows of, including those that wait here. It
    /// errs on the high side, so a request that it rejects needs no call.
    pub(super) whole: f64,
    /// When it had them.
    at: f64,
    pub(super) share: Share,
    /// Since the last claim, or since the bucket was full.
    pub(super) requests: u32,
    /// Admitted since the last round, or since the bucket was full.
    pub(super) unreported: u32,
    /// How often requests have begun to wait for a loan since the source last paused.
    pub(super) shortages: u32,
    pub(super) requested_at: f64,
    /// The last request was the first, or followed a long pause.
    pub(super) is_sporadic: bool,
    /// Since it was full.
    pub(super) has_rejected: bool,
    /// Its tokens have changed other than by the refill.
    pub(super) is_changed: bool,
    /// Tokens that a smaller share took away, as a part of the burst: others may have them.
    returned: f32,
    pub(super) inheritance: Inheritance,
    /// A handover counted when the inheritance was last refilled.
    pub(super) has_handover: bool,
    /// The leader gets claims for it.
    pub(super) listed: bool,
    /// Since when; before that, when it was created.
    pub(super) listed_at: f64,
    pub(super) queued: Priority,
    pub(super) loan: Option<Box<Loan>>,
}

impl Bucket {
    pub(super) fn new(rate: Rate, now: f64, rules: &Rules) -> Self {
        let tokens = rate.full(rules.first.part(now, rules));
        Self {
            rate,
            yields: false,
            even: rules.even,
            tokens,
            whole: rate.burst,
            at: now,
            share: rules.first,
            requests: 0,
            unreported: 0,
            shortages: 0,
            requested_at: f64::NEG_INFINITY,
            is_sporadic: false,
            has_rejected: false,
            is_changed: false,
            returned: 0.0,
            inheritance: Inheritance::full(now),
            has_handover: false,
            listed: false,
            listed_at: now,
            queued: Priority::Unqueued,
            loan: None,
        }
    }

    /// Fills up to now, and admits the waiting requests that this pays for.
    pub(super) fn refresh(&mut self, context: &Context<'_>) {
        self.refill_inheritance(context);
        self.fill(context.now, &context.rules);
        if self.loan.is_some() {
            self.admit_waiters(context);
        }
    }

    fn fill(&mut self, now: f64, rules: &Rules) {
        let (rate, first) = (self.rate, rules.first.part(now, rules));
        self.even = rules.even;
        if let Some(had) = self.share.first()
            && first >= rules.even
        {
            // It would begin with more now: it gets the rest.
            self.tokens += rate.full(rules.even) - rate.full(had);
            self.share = Share::EVEN;
        }
        if now > self.at {
            self.tokens += self.share.over(self.at, now, rules) / rate.interval;
            self.whole += (now - self.at) / rate.interval;
            self.at = now;
        }
        self.whole = self.whole.min(rate.burst);
        let full = rate.full(self.share.part(now, rules));
        if self.tokens >= full {
            self.tokens = self.tokens.min(full + self.waiting());
            (self.unreported, self.has_rejected) = (0, false);
        }
        if first < rules.even && self.share.first().is_none() && !self.share.is_leased(now, rules) {
            // It is older than its limiter, which does not have the even share yet.
            self.tokens -= full - rate.full(first);
            self.share = rules.first;
        }
        if let Some(loan) = &mut self.loan {
            loan.limit_room(full - self.tokens);
        }
    }

    /// The tokens of its part, including those withheld from a starting peer, and of the whole. Neither is capped.
    pub(super) fn projected(&self, now: f64) -> [f64; 2] {
        let (rate, rules) = (&self.rate, self.rules());
        let withheld = self.share.first().map_or(0.0, |had| rate.full(self.even) - rate.full(had));
        [
            self.tokens + withheld + self.share.over(self.at, now, &rules) / rate.interval,
            self.whole + (now - self.at).max(0.0) / rate.interval,
        ]
    }

    fn rules(&self) -> Rules {
        Rules { even: self.even, first: Share::EVEN }
    }

    pub(super) fn part(&self, context: &Context<'_>) -> f64 {
        self.share.part(context.now, &context.rules)
    }

    pub(super) fn capacity(&self, context: &Context<'_>) -> f64 {
        context.rate.full(self.part(context))
    }

    pub(super) fn available(&self, context: &Context<'_>) -> f64 {
        self.tokens + self.inherited_tokens(context)
    }

    pub(super) fn withdraw(&mut self, tokens: f64, context: &Context<'_>) {
        self.tokens -= tokens;
        self.is_changed |= tokens > 0.0;
        if self.tokens < 0.0 {
            self.draw_on_inheritance(context);
        }
    }

    /// Seconds until this peer has a token for another request without a loan.
    pub(super) fn local_delay(&self, context: &Context<'_>) -> f64 {
        let missing = (1.0 + self.waiting() - self.available(context)).max(0.0);
        missing * context.rate.interval / self.refill_part(context).max(1e-9)
    }

    /// Seconds until one undivided bucket has a token.
    pub(super) fn whole_delay(&self, context: &Context<'_>) -> f64 {
        (1.0 - self.whole).max(0.0) * context.rate.interval
    }

    /// Whether the source is known to exceed the limit of all peers.
    pub(super) fn is_saturated(&self, context: &Context<'_>) -> bool {
        self.whole_delay(context) > context.rate.wait_max || self.is_backing_off(context)
    }

    /// Decides without a loan.
    pub(super) fn take(&mut self, context: &Context<'_>) -> Taken {
        let (local, whole) = (self.local_delay(context), self.whole_delay(context));
        if local.max(whole) <= context.rate.wait_max {
            self.admit(context);
            return Ok(duration(local.max(whole)));
        }
        self.has_rejected = true;
        Err(duration(match self.retry_delay(context) {
            Some(delay) => delay.min(local).max(whole),
            None if whole > context.rate.wait_max => whole,
            None => local,
        }))
    }

    pub(super) fn admit(&mut self, context: &Context<'_>) {
        self.withdraw(1.0, context);
        if context.conditions.is_some() {
            self.whole -= 1.0;
            self.unreported = self.unreported.saturating_add(1);
            self.schedule(context, false);
        }
    }

    /// Puts back what is over a full bucket.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    fn trim(&mut self, full: f64) {
        if self.tokens > full {
            self.returned += ((self.tokens - full) / self.rate.burst) as f32;
            (self.tokens, self.is_changed) = (full, true);
        }
    }

    /// Even shares have grown by `factor`, because a member was removed. Its tokens go to those that remain.
    pub(in crate::limits) fn grow(&mut self, factor: f64) {
        if self.even < 1.0 && !self.listed && self.tokens > 0.0 {
            self.tokens *= factor;
        }
    }

    /// Gives up the tokens by which the even share is about to shrink, because a new member begins with a full part.
    ///
    /// A part that has fewer tokens goes into debt, so what a source has spent stays spent.
    pub(super) fn shrink(&mut self, smaller_even: f64, context: &Context<'_>) {
        self.refresh(context);
        // A peer that is starting, or has yielded its share, does not hold these tokens.
        let has_even_share = self.share.first().is_none() && self.even > smaller_even;
        if has_even_share {
            self.tokens -= self.rate.full(self.even) - self.rate.full(smaller_even);
            self.level_with_new_member(context);
        }
    }

    pub(super) fn lease(&mut self, lease: &Lease, now: f64, rules: &Rules) {
        self.fill(now, rules);
        self.listed = true;
        self.share = if lease.share.is_leased(now, rules) { lease.share } else { Share::EVEN };
        self.tokens += lease.gift * self.rate.burst;
        self.is_changed |= lease.gift > 0.0;
        self.trim(self.rate.full(self.share.part(now, rules)) + self.waiting());
    }

    /// What the leader is told; `None` when it need not know of the source any more.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    pub(in crate::limits) fn claim(&mut self, moment: &Moment, rules: &Rules) -> Option<Claim> {
        self.fill(moment.now, rules);
        let (rate, part) = (self.rate, self.share.part(moment.now, rules));
        let leased = self.share.is_leased(moment.now, rules);
        if !leased && self.requests == 0 && self.tokens > rate.full(part) / 2.0 {
            self.listed = false;
            return None;
        }
        let is_refilling = leased && part > rules.even && self.tokens < rate.full(part);
        let least = if is_refilling { REFILLING } else { 0.0 };
        let demand = (f64::from(std::mem::take(&mut self.requests)) / moment.past).max(least);
        Some(Claim {
            of: LeaseOf::default(),
            part: part as f32,
            demand: demand as f32,
            returned: std::mem::take(&mut self.returned),
            yields: self.yields,
            fresh: leased && self.share.is_of(moment.followed),
        })
    }
}

impl Entry for Bucket {
    fn is_listed(&self) -> bool {
        self.listed
    }

    fn is_in_use(&self) -> bool {
        self.waiting() > 0.0 || self.is_borrowing()
    }

    fn expires_at(&self) -> f64 {
        let [tokens, whole] = self.projected(self.at);
        let part = self.share.part(self.at, &self.rules()).min(self.even);
        let intervals = ((self.rate.full(self.even) - tokens) / part).max(self.rate.burst - whole);
        let refilled_at = self.at + intervals * self.rate.interval;
        refilled_at.max(self.inheritance.expires_at(&self.rate, self.has_handover))
    }

    fn worth(&self, now: f64) -> f64 {
        if self.listed || self.waiting() > 0.0 {
            return f64::MAX;
        }
        let [tokens, _] = self.projected(now);
        // With a small burst, one request of a flood empties a bucket too.
        let weight = if self.has_rejected { 2.0 } else { 1.0 };
        weight * self.rate.emptiness(self.even, tokens) + SENIORITY * (now - self.listed_at)
    }

    fn take_change(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }
}
