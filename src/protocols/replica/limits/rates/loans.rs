//! Moves tokens between the peers' parts of a bucket.
//!
//! A request that finds this peer's part empty waits for a round that fetches tokens. For a *balanced* limit, a round also
//! follows the requests that passed, and levels all parts: otherwise the full parts of idle peers would discard their refill.
//! For a source far below its limit, that round is deferred or omitted.
//!
//! Tokens in transit count against the borrower's capacity, except those for requests that already waited when the round
//! began. So the peers and the network together never hold more tokens for future requests than the parts alone could.

use std::collections::VecDeque;
use std::ops::Range;

use pontoon_state::known_fault::{self, KnownFault};

use super::bucket::Bucket;
use super::{Context, Rates, Taken, duration};
use crate::limits::SPARE;
use crate::limits::borrowing::message::{TokenReply, TokenRequest};
use crate::limits::borrowing::{DEFERRAL, Pending, Priority, RoundInfo, Waiter};
use crate::limits::timing::LESS;

/// Fractions of tokens add up to a whole one only within this error.
pub(super) const ROUNDING: f64 = 1e-9;
/// The refill of so many seconds is not worth a round. A request that lacks it waits that much longer instead.
const NEGLIGIBLE_SECONDS: f64 = 0.05;
/// A source far below its limit needs no round until it has spent the refill of so many seconds.
const UNREPORTED_SECONDS_MAX: f64 = 1.0;
/// Parts that differ by fewer tokens are level.
const NEGLIGIBLE_TOKENS: f64 = 0.01;
/// The rounds without a token that a request waits for while other peers borrow too.
const CONTENDED_ROUNDS: u32 = 4;
/// So many shortages are a steady load, not a burst.
const STEADY_SHORTAGES: u32 = 4;
/// Seconds between the rounds of a source that waits for a peer or a lease.
const POLL_INTERVAL: f64 = 0.02;
/// After a round that found too few tokens, requests are decided locally for at most so many seconds.
const BACKOFF_MAX: f64 = 1.0;
/// The backoff of a leased source, whose next token is always near.
const LEASED_BACKOFF: f64 = 0.1;
/// A source is in an *overload* once rounds have found no spare tokens for so many seconds.
const OVERLOAD_ONSET: f64 = 1.0;
/// It ends after so many seconds, and two round trips, without such a round.
const OVERLOAD_EXPIRY: f64 = 0.25;
/// The estimate of the whole bucket may be too high by so many tokens, beside those in transit, and still reject in time.
const ESTIMATE_TOLERANCE: f64 = 2.0;

/// The state of a bucket that borrows. Times are seconds since the start.
#[derive(Default)]
pub(super) struct Loan {
    waiters: VecDeque<Waiter<Taken>>,
    /// The round in flight.
    round: Option<u64>,
    /// Drawn again after each decision, so that no peer always loses.
    rank: Option<u64>,
    /// The waiters that are older than that round.
    covered: usize,
    /// The most that it may bring.
    room: f64,
    /// When the next round is due with waiters, and without.
    next_round: f64,
    next_leveling: f64,
    /// Until then, a new member may get the full part that this part has to be leveled with.
    new_member_until: f64,
    /// When the responsive peers together have a token again.
    retry_at: f64,
    backoff_until: f64,
    /// See [`OVERLOAD_ONSET`].
    overload: Range<f64>,
}

impl Loan {
    pub(super) fn limit_room(&mut self, free: f64) {
        self.room = self.room.min(free + self.covered as f64);
    }
}

impl Rates {
    pub(crate) fn begin(&self, source: u64, round: &RoundInfo) -> Option<TokenRequest> {
        self.with_bucket(source, round.sent, |bucket, context| bucket.begin(round, context))?
    }

    pub(crate) fn finish(&self, source: u64, round: &RoundInfo, replies: &[TokenReply], now: f64) {
        self.with_bucket(source, now, |bucket, context| bucket.finish(round, replies, context));
    }

    pub(crate) fn lend(&self, source: u64, request: &TokenRequest, now: f64) -> Option<TokenReply> {
        self.with_bucket(source, now, |bucket, context| bucket.lend(request, context))
    }

    /// What to hand over of a bucket, if it has less than a full even share.
    pub(in crate::limits) fn remainder(
        &self,
        source: u64,
        bucket: &mut Bucket,
        now: f64,
    ) -> Option<TokenRequest> {
        let context = self.context(source, now);
        bucket.refresh(&context);
        (bucket.tokens < self.rate.full(self.limits.rules().even))
            .then(|| TokenRequest { balance: bucket.tokens, ..bucket.report(&context) })
    }

    pub(crate) fn inherit(&self, source: u64, theirs: &TokenRequest, now: f64) {
        self.with_bucket(source, now, |bucket, context| {
            bucket.merge_report(theirs, context);
            let full = self.rate.full(context.rules.even);
            bucket.inheritance.lower(theirs.balance / full, now);
            bucket.has_handover = true;
        });
    }
}

impl Context<'_> {
    pub(super) fn round_trip(&self) -> f64 {
        self.conditions.map_or(0.0, |conditions| conditions.round_trip)
    }

    /// The difference between two parts that is worth another round.
    fn imbalance_max(&self) -> f64 {
        NEGLIGIBLE_TOKENS + (NEGLIGIBLE_SECONDS + self.round_trip()) / self.rate.interval
    }

    /// What each responsive peer has of their tokens when their parts are level.
    fn level_part(&self) -> f64 {
        let absence = self.conditions.and_then(|conditions| conditions.absence);
        self.rules.even * (1.0 + absence.map_or(0.0, |absence| absence.parts))
    }

    fn is_starting(&self) -> bool {
        self.rules.first.part(self.now, &self.rules) < self.rules.even
    }
}

impl Bucket {
    pub(super) fn waiting(&self) -> f64 {
        self.loan.as_ref().map_or(0.0, |loan| loan.waiters.len() as f64)
    }

    /// Seconds until the next token, if a round has found none.
    pub(super) fn retry_delay(&self, context: &Context<'_>) -> Option<f64> {
        Some(self.loan.as_ref()?.retry_at - context.now).filter(|delay| *delay > 0.0)
    }

    pub(super) fn is_backing_off(&self, context: &Context<'_>) -> bool {
        self.loan.as_ref().is_some_and(|loan| {
            // In an overload, one waiting request is enough to fetch what the other peers have.
            context.now < loan.backoff_until
                || (loan.overload.contains(&context.now) && !loan.waiters.is_empty())
        })
    }

    pub(super) fn is_balanced(&self, context: &Context<'_>) -> bool {
        !self.listed && context.is_balanced()
    }

    /// A pause in which half of the burst refills ends a steady load, unless the client may have waited for a loan.
    pub(super) fn record_request(&mut self, context: &Context<'_>) {
        let pause = context.now - std::mem::replace(&mut self.requested_at, context.now);
        self.is_sporadic = pause > DEFERRAL;
        if self.shortages > 0 && pause > context.rate.refill_time(1.0) / 2.0 + context.round_trip()
        {
            self.shortages = 0;
        }
    }

    pub(super) fn is_always_waiting(&self) -> bool {
        self.shortages >= STEADY_SHORTAGES
    }

    /// Its limiter is gone, so no round will follow.
    pub(in crate::limits) fn abandon_loan(&mut self) {
        (self.loan, self.queued) = (None, Priority::Unqueued);
    }

    pub(super) fn is_borrowing(&self) -> bool {
        self.loan.as_ref().is_some_and(|loan| loan.round.is_some())
    }

    /// Queues a request for a loan, unless it can be decided here.
    pub(super) fn wait_for_loan(&mut self, context: &Context<'_>) -> Option<Pending<Taken>> {
        let conditions = context.conditions.as_ref()?;
        let (delay, wait_max) = (self.whole_delay(context), context.rate.wait_max);
        let loan_delay = delay + conditions.round_trip + NEGLIGIBLE_SECONDS;
        if self.is_saturated(context) || self.local_delay(context) <= wait_max.min(loan_delay) {
            return None;
        }
        let (waiter, pending) = context.backlog.waiter(context.now, delay, conditions)?;
        let loan = self.loan.get_or_insert_default();
        // Requests that wait for the same round count once.
        if loan.waiters.back().is_none_or(|last| last.rounds > 0) {
            self.shortages = self.shortages.saturating_add(1);
        }
        loan.waiters.push_back(waiter);
        self.whole -= 1.0;
        self.schedule(context, false);
        Some(pending)
    }

    pub(super) fn admit_waiters(&mut self, context: &Context<'_>) {
        while self.available(context) >= 1.0 - ROUNDING
            && let Some(loan) = &mut self.loan
            && let Some(waiter) = loan.waiters.pop_front()
        {
            (loan.covered, loan.retry_at) = (loan.covered.saturating_sub(1), 0.0);
            loan.rank = None;
            self.withdraw(1.0, context);
            self.unreported = self.unreported.saturating_add(1);
            let delay = duration(waiter.due - context.now);
            waiter.resolve(Ok(delay));
        }
        self.loan.take_if(|loan| {
            let has_expired = context.now
                >= loan
                    .retry_at
                    .max(loan.backoff_until)
                    .max(loan.next_leveling)
                    .max(loan.new_member_until)
                    .max(loan.overload.end);
            has_expired && loan.waiters.is_empty() && loan.round.is_none()
        });
    }

    /// Queues the source if it needs a round. `is_behind`: another part has more tokens.
    pub(super) fn schedule(&mut self, context: &Context<'_>, is_behind: bool) {
        let priority = if self.waiting() > 0.0 {
            Priority::Urgent
        } else if self.awaits_new_member(context) {
            // This peer may not know the new member's name yet, so the limit need not be balanced already.
            Priority::Background
        } else if !self.is_balanced(context) {
            return;
        } else if is_behind {
            Priority::Background
        } else {
            self.report_priority(context, 2.0 * self.tokens < self.capacity(context))
        };
        self.enqueue(context, priority);
    }

    /// Keeps leveling this part for as long as a new member may wait for its share. That member's part begins full, and
    /// would discard its refill until the next request of the source.
    pub(super) fn level_with_new_member(&mut self, context: &Context<'_>) {
        self.loan.get_or_insert_default().new_member_until = context.now + LESS.as_secs_f64();
        self.schedule(context, false);
    }

    fn awaits_new_member(&self, context: &Context<'_>) -> bool {
        self.loan.as_ref().is_some_and(|loan| context.now < loan.new_member_until)
            && self.tokens + context.imbalance_max() < context.rate.full(context.rules.even)
    }

    /// Clients are told what remains, so the other peers should know it too.
    pub(super) fn announce(&mut self, context: &Context<'_>) {
        if self.is_balanced(context) {
            self.enqueue(context, self.report_priority(context, true));
        }
    }

    /// How soon the other peers must hear of the requests that have passed here.
    fn report_priority(&self, context: &Context<'_>, must_be_exact: bool) -> Priority {
        let (rate, spent) = (context.rate, f64::from(self.unreported));
        let is_notable = 4.0 * spent > self.capacity(context)
            || (must_be_exact && spent * rate.interval > NEGLIGIBLE_SECONDS);
        // Parts that were rounded up to a token hold more than the burst, and only a report keeps the limit exact.
        let is_single_request = self.is_sporadic
            && self.whole >= rate.burst - 1.0 - ROUNDING
            && rate.burst * context.rules.even >= 1.0;
        if is_notable && !is_single_request {
            Priority::Background
        } else if is_notable || spent * rate.interval > UNREPORTED_SECONDS_MAX {
            Priority::Deferred
        } else {
            Priority::Unqueued
        }
    }

    fn enqueue(&mut self, context: &Context<'_>, priority: Priority) {
        if !self.is_borrowing() {
            context.backlog.push(context.of, &mut self.queued, priority);
        }
    }

    /// A request for nothing. Waiting requests may still be rejected, so other peers must not count them.
    fn report(&mut self, context: &Context<'_>) -> TokenRequest {
        TokenRequest {
            rate: *context.rate,
            yields: context.yields,
            balance: self.available(context) - self.waiting(),
            rank: 0,
            least: 0.0,
            most: 0.0,
            whole: self.whole + self.waiting(),
            spent: std::mem::take(&mut self.unreported).into(),
        }
    }

    /// The report's age is only estimated. Deducting no more than was spent keeps that error from adding up.
    fn merge_report(&mut self, report: &TokenRequest, context: &Context<'_>) {
        let theirs = report.whole + context.round_trip() / context.rate.interval;
        self.whole = self.whole.min(theirs.max(self.whole - report.spent));
    }

    fn begin(&mut self, round: &RoundInfo, context: &Context<'_>) -> Option<TokenRequest> {
        let queued = std::mem::take(&mut self.queued);
        let has_refilled = queued == Priority::Deferred && self.unreported == 0;
        if queued == Priority::Unqueued || has_refilled || self.is_borrowing() {
            return None;
        }
        let is_balanced = self.is_balanced(context);
        let has_waiters = self.waiting() > 0.0;
        let due = |loan: &Loan| if has_waiters { loan.next_round } else { loan.next_leveling };
        if !(has_waiters || is_balanced) || context.now < self.loan.as_deref().map_or(0.0, due) {
            self.schedule(context, true);
            return None;
        }
        let report = self.report(context);
        let room = self.capacity(context) + self.waiting() - self.tokens;
        let loan = self.loan.get_or_insert_default();
        (loan.round, loan.covered, loan.room) = (Some(round.id), loan.waiters.len(), room);
        let is_retry = loan.waiters.front().is_some_and(|waiter| waiter.rounds > 0);
        loan.waiters.iter_mut().for_each(|waiter| waiter.rounds += 1);
        let (missing, lenders) = ((-report.balance).max(0.0), round.lenders.max(1) as f64);
        // Level parts contribute equally. Otherwise a single lender may have all that is left.
        let least = if is_balanced && !is_retry {
            missing / lenders
        } else if self.listed && loan.overload.contains(&context.now) {
            // The next round follows only after a backoff.
            missing.max(context.rate.full(SPARE * context.rules.even))
        } else {
            missing
        };
        let most = if is_balanced { room / lenders } else { least.min(room / lenders) };
        Some(TokenRequest { rank: *loan.rank.get_or_insert(round.id), least, most, ..report })
    }

    fn lend(&mut self, request: &TokenRequest, context: &Context<'_>) -> TokenReply {
        if known_fault::has(KnownFault::DoubleLease) {
            return TokenReply { given: request.most, whole: request.whole, ..Default::default() };
        }
        self.merge_report(request, context);
        // The borrower collects the last tokens, which leveling would keep in transit.
        if request.least > 0.0 && request.least >= -request.balance && self.is_balanced(context) {
            let pause = NEGLIGIBLE_SECONDS + 2.0 * context.round_trip();
            self.loan.get_or_insert_default().next_leveling = context.now + pause;
        }
        let (available, waiting) = (self.available(context), self.waiting());
        let surplus = available - waiting - request.balance;
        let leveling = if self.listed { 0.0 } else { surplus * context.level_part() };
        // If each peer kept its fraction of a token for its own waiters, none would get a whole one.
        let has_priority = Some(request.rank) > self.loan.as_ref().and_then(|loan| loan.rank);
        let is_reserved = waiting > 0.0 && !(has_priority && request.least > 0.0);
        let spare = if is_reserved { 0.0 } else { available };
        let given = leveling.max(request.least).min(request.most).min(spare).max(0.0);
        self.withdraw(given, context);
        self.schedule(context, given / context.level_part() - surplus > context.imbalance_max());
        TokenReply {
            given,
            left: (available - given).max(0.0),
            part: self.refill_part(context),
            whole: self.whole + waiting,
            is_borrowing: self.is_borrowing(),
            is_leveling: self.is_borrowing() && waiting == 0.0,
            is_starting: context.is_starting(),
        }
    }

    fn finish(&mut self, round: &RoundInfo, replies: &[TokenReply], context: &Context<'_>) {
        // The bucket may have been evicted since.
        let Some(loan) = self.loan.as_mut().filter(|loan| loan.round == Some(round.id)) else {
            return;
        };
        loan.round = None;
        let received = replies.iter().map(|reply| reply.given).sum::<f64>().min(loan.room).max(0.0);
        self.tokens += received;
        self.is_changed |= received > 0.0;
        let refill = (context.now - round.sent) / context.rate.interval;
        self.whole = replies.iter().map(|reply| reply.whole + refill).fold(self.whole, f64::min);
        self.admit_waiters(context);
        if replies.len() == round.others && !context.yields {
            self.note_level(replies, context);
        }
        self.detect_overload(round, replies, context);
        self.reject_waiters(round, replies, context);
        let level = self.available(context) + context.imbalance_max();
        self.schedule(context, received > 0.0 && replies.iter().any(|reply| reply.left > level));
    }

    /// The replies of all members show how full each part is once they are level.
    fn note_level(&mut self, replies: &[TokenReply], context: &Context<'_>) {
        if context.is_starting() || replies.iter().any(|reply| reply.is_starting) {
            return;
        }
        let total = self.tokens + replies.iter().map(|reply| reply.left).sum::<f64>();
        let even = context.rules.even;
        self.inheritance.lower(total * even / context.rate.full(even), context.now);
    }

    /// Whether tokens that no reply shows may arrive soon: from a peer that starts or has missed a call, or with a lease.
    fn expects_tokens(
        &self,
        round: &RoundInfo,
        replies: &[TokenReply],
        context: &Context<'_>,
    ) -> bool {
        let Some(conditions) = &context.conditions else { return false };
        let is_brief_outage = !conditions.is_mixed && conditions.outage < conditions.timeout;
        context.is_starting()
            || replies.iter().any(|reply| reply.is_starting)
            || (replies.len() < round.others && is_brief_outage)
            || (self.listed && context.now < self.listed_at + conditions.timeout)
    }

    /// Clients that await each response would otherwise all wait for tokens, where one undivided bucket rejects them at once.
    fn detect_overload(
        &mut self,
        round: &RoundInfo,
        replies: &[TokenReply],
        context: &Context<'_>,
    ) {
        let (now, rate) = (context.now, context.rate);
        let total = self.available(context) + replies.iter().map(|reply| reply.left).sum::<f64>();
        let scattered =
            replies.len() as f64 + (NEGLIGIBLE_SECONDS / rate.interval).min(rate.burst / 4.0);
        let has_spare = total > scattered || self.expects_tokens(round, replies, context);
        let is_exceeded = (self.waiting() - total) * rate.interval > rate.wait_max;
        let tolerance = ESTIMATE_TOLERANCE + 3.0 * context.round_trip() / rate.interval;
        let is_overestimated = self.whole + self.waiting() > total + tolerance;
        let Some(loan) = &mut self.loan else { return };
        let later = now + OVERLOAD_EXPIRY + 2.0 * context.round_trip();
        if has_spare {
            loan.overload = 0.0..0.0;
        } else if now < loan.overload.end {
            loan.overload.end = later;
        } else if is_exceeded && is_overestimated {
            loan.overload = now + OVERLOAD_ONSET..later;
        }
        if loan.overload.contains(&now) {
            // A single waiter draws its rank too rarely for chance to be fair, so the rank rises while it waits.
            loan.rank = loan.rank.map(|rank| rank.midpoint(u64::MAX));
            if self.listed {
                loan.backoff_until = now + rate.refill_time(1.0).min(LEASED_BACKOFF);
            }
        }
    }

    /// The tokens of the whole bucket that neither this peer nor a lender knows to be spent; none if no lender has responded.
    fn unspent(&self, replies: &[TokenReply]) -> f64 {
        let theirs = replies.iter().map(|reply| reply.whole).reduce(f64::min);
        theirs.map_or(0.0, |theirs| theirs.min(self.whole + self.waiting()))
    }

    /// Rejects the requests that another round would not help in time.
    fn reject_waiters(&mut self, round: &RoundInfo, replies: &[TokenReply], context: &Context<'_>) {
        let (now, rate) = (context.now, context.rate);
        let total = self.available(context) + replies.iter().map(|reply| reply.left).sum::<f64>();
        let part = self.refill_part(context) + replies.iter().map(|reply| reply.part).sum::<f64>();
        let delay = |ahead: usize| (ahead as f64 + 1.0 - total) * rate.interval / part.max(1e-9);
        let (is_balanced, expects) =
            (self.is_balanced(context), self.expects_tokens(round, replies, context));
        // Where an earlier round has found the next token far away, the peers have nothing to contend for.
        let is_exhausted = self.retry_delay(context).is_some_and(|delay| delay > BACKOFF_MAX);
        let is_contended =
            is_balanced && !is_exhausted && replies.iter().any(|reply| reply.is_borrowing);
        let timeout = context.conditions.map_or(0.0, |conditions| conditions.timeout);
        let is_leveling = replies.iter().any(|reply| reply.is_leveling);
        let unspent = if is_balanced && !is_exhausted { self.unspent(replies) } else { 0.0 };
        let grace = rate.wait_max + NEGLIGIBLE_SECONDS + 2.0 * context.round_trip();
        let Some(loan) = &mut self.loan else { return };
        for mut waiter in std::mem::take(&mut loan.waiters) {
            let delay = delay(loan.waiters.len());
            if expects || delay <= 0.0 {
                waiter.rounds = waiter.rounds.min(1);
            }
            // An unspent token that no reply shows may be moving between peers. Where a rejection would send the client away
            // for long, the request waits for one more round, and for as long as a lender levels its part.
            let is_missing =
                delay > BACKOFF_MAX && unspent >= loan.waiters.len() as f64 + 1.0 - ROUNDING;
            let may_pass = expects
                || (is_missing && (is_leveling || waiter.rounds <= 1))
                || waiter.rounds < if is_contended { CONTENDED_ROUNDS } else { 1 }
                || delay <= (waiter.due + grace - now).max(0.0);
            if may_pass && now < waiter.due + timeout {
                loan.waiters.push_back(waiter);
                continue;
            }
            let delay = delay.max(rate.wait_max);
            let backoff = if is_balanced && !rate.is_fast() {
                0.0
            } else {
                rate.refill_time(1.0).min(LEASED_BACKOFF)
            };
            loan.backoff_until = now + (delay - rate.wait_max).max(backoff).min(BACKOFF_MAX);
            (loan.retry_at, loan.rank) = (now + delay, None);
            // Far peers lose tokens if few requests wait, so this backoff has to do for them.
            if context.round_trip() > NEGLIGIBLE_SECONDS && now < loan.overload.start {
                loan.overload = 0.0..0.0;
            }
            self.whole += 1.0;
            self.has_rejected = true;
            waiter.resolve(Err(duration(delay)));
        }
        let is_refilling = delay(0) <= grace && !expects && !is_contended;
        loan.next_round = now + if is_refilling { delay(0) } else { delay(0).min(POLL_INTERVAL) };
    }
}
