//! Token buckets that all peers share: each peer fills and drains its part of them, and borrows what it lacks.

mod bucket;
mod checkpoint;
mod inheritance;
mod loans;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::bucket::Bucket;
pub use self::checkpoint::{Checkpoint, Origin};
use super::borrowing::{Backlog, Conditions, Decision, ROUND_INTERVAL};
use super::message::LeaseOf;
use super::share::{Absence, Rules};
use super::table::Lease;
use super::{Limits, YIELD_AFTER};

/// With fewer seconds between two tokens, too many requests of a saturated source would wait for a round.
const BALANCED_INTERVAL_MIN: f64 = 0.01;
/// A bucket that takes more seconds to refill would miss the tokens that are lost when a lease moves.
const LEASED_REFILL_MAX: f64 = 10.0;
/// A bucket that takes more seconds to refill keeps its tokens when a member joins. If the new member fails before the parts
/// are level, a debt would make such a bucket reject clients within their limit for too long. The fraction allows for rounding.
const DEBT_REFILL_MAX: f64 = 1.001;
/// A bucket that takes more seconds to refill gets checkpoints. The fraction allows for rounding.
const SLOW_REFILL: f64 = 60.001;

/// How long a request must wait for its token; as an error if that is too long, and it is rejected.
pub type Taken = Result<Duration, Duration>;

/// How fast tokens come and how many there are, over all peers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    /// Seconds between two tokens.
    pub interval: f64,
    /// Tokens of a full bucket.
    pub burst: f64,
    /// Seconds that a request may wait for its token.
    pub wait_max: f64,
}

impl Rate {
    /// Tokens of a full bucket of this part: one at least, or a source would never get any.
    fn full(&self, part: f64) -> f64 {
        (self.burst * part).max(1.0)
    }

    /// Whether a source that exceeds the limit gets a lease.
    fn is_fast(&self) -> bool {
        self.interval < BALANCED_INTERVAL_MIN && self.refill_time(1.0) <= LEASED_REFILL_MAX
    }

    pub(super) fn is_slow(&self) -> bool {
        self.refill_time(1.0) > SLOW_REFILL
    }

    /// How empty a part with `tokens` is, from 0 to 1. It counts whole tokens, so that an exhausted part stays at 1 until it
    /// admits a request again.
    fn emptiness(&self, part: f64, tokens: f64) -> f64 {
        let full = self.full(part);
        ((full - tokens - loans::ROUNDING).ceil() / (full - loans::ROUNDING).ceil()).clamp(0.0, 1.0)
    }

    /// Seconds in which an empty bucket of this part fills.
    pub(super) fn refill_time(&self, part: f64) -> f64 {
        self.full(part) * self.interval / part
    }
}

/// The buckets of one limiter.
pub struct Rates {
    limits: Arc<Limits>,
    id: u64,
    rate: Rate,
    has_checkpoints: bool,
    watches_quorum: AtomicBool,
    yields: AtomicBool,
}

impl Drop for Rates {
    fn drop(&mut self) {
        if *self.watches_quorum.get_mut() {
            self.limits.remove_watcher();
        }
    }
}

/// The inputs of one operation on a bucket.
struct Context<'a> {
    of: LeaseOf,
    rate: &'a Rate,
    yields: bool,
    now: f64,
    rules: Rules,
    conditions: Option<Conditions>,
    /// The peers whose shares this limiter may use.
    absence: Option<Absence>,
    backlog: &'a Backlog,
}

impl Context<'_> {
    /// Whether shares stay even, and peers balance their tokens instead. Peers need not agree on it.
    fn is_balanced(&self) -> bool {
        let Some(conditions) = &self.conditions else { return false };
        // A leader of 0.4.0 announces no absence, and lends a yielded share only in leases.
        let has_yielded =
            self.yields && self.absence.is_none() && conditions.outage >= YIELD_AFTER.as_secs_f64();
        // An idle peer's part must not overflow between two rounds.
        self.part_lasts(conditions.round_trip * self.rules.even)
            && !conditions.is_mixed
            && !has_yielded
    }

    /// Whether an even part carries the whole rate for `seconds` and the pause between rounds.
    fn part_lasts(&self, seconds: f64) -> bool {
        let lasts = self.rate.full(self.rules.even) * self.rate.interval;
        lasts >= seconds + 1.5 * ROUND_INTERVAL.as_secs_f64()
    }

    /// Whether loans alone would lose tokens, or keep delaying the requests of a source.
    fn needs_lease(&self, bucket: &Bucket, is_saturated: bool) -> bool {
        let has_outage = self.conditions.is_some_and(|conditions| conditions.outage > 0.0);
        !self.is_balanced()
            || (self.rate.is_fast() && (is_saturated || has_outage || bucket.is_always_waiting()))
            || (bucket.is_always_waiting() && !self.part_lasts(2.0 * self.round_trip()))
    }
}

impl Rates {
    pub(super) fn new(limits: Arc<Limits>, id: u64, rate: Rate, has_checkpoints: bool) -> Self {
        Self {
            limits,
            id,
            rate,
            has_checkpoints,
            watches_quorum: AtomicBool::new(false),
            yields: AtomicBool::new(false),
        }
    }

    /// Keeps [`Limits::has_quorum`] up to date for as long as this limiter exists.
    pub fn watch_quorum(&self) {
        if !self.watches_quorum.swap(true, Ordering::Relaxed) {
            self.limits.add_watcher();
        }
    }

    /// Gives up this peer's share whenever it has no leader, and uses only those shares of absent peers that they have given up.
    /// So the limit also holds in a partition. All peers must do so for this limiter, before its first request.
    pub fn yield_without_quorum(&self) {
        self.yields.store(true, Ordering::Relaxed);
        self.watch_quorum();
    }

    /// Takes a token of the bucket of `source`, from other peers if necessary.
    pub fn acquire(&self, source: &[u8], now: Instant) -> Decision<Taken> {
        let decision = self.decide(source, now, |bucket, context| {
            Some(match bucket.wait_for_loan(context) {
                Some(pending) => Decision::Pending(pending),
                None => Decision::Ready(bucket.take(context)),
            })
        });
        decision.unwrap_or(Decision::Ready(Ok(Duration::ZERO)))
    }

    /// Takes a token of this peer's part of the bucket.
    pub fn take(&self, source: &[u8], now: Instant) -> Taken {
        let taken = self.decide(source, now, |bucket, context| Some(bucket.take(context)));
        taken.unwrap_or(Ok(Duration::ZERO))
    }

    /// Takes a token only if that needs no wait. Otherwise the request is not counted, and is left to [`Self::acquire`].
    pub fn take_at_once(&self, source: &[u8], now: Instant) -> bool {
        let taken = self.decide(source, now, |bucket, context| {
            (bucket.tokens >= 1.0 && bucket.whole >= 1.0).then(|| bucket.admit(context))
        });
        taken.is_some()
    }

    /// Counts a request unless `decide` returns `None`, and requests a lease if its source is busy.
    fn decide<T>(
        &self,
        source: &[u8],
        now: Instant,
        decide: impl FnOnce(&mut Bucket, &Context<'_>) -> Option<T>,
    ) -> Option<T> {
        let (source, now) = (self.limits.source(source), self.limits.seconds(now));
        let (decision, needs_leader) = self.with_bucket(source, now, |bucket, context| {
            let (before, full) = (bucket.tokens, bucket.capacity(context));
            bucket.record_request(context);
            let is_saturated = bucket.is_saturated(context);
            let decision = decide(bucket, context)?;
            if !bucket.listed && before >= full {
                bucket.requests = 0;
            }
            bucket.requests = bucket.requests.saturating_add(1);
            // The first request of a source says nothing, whatever is left after it.
            let is_busy = before < 1.0 || (bucket.requests > 1 && bucket.tokens < full / 2.0);
            if !is_busy || bucket.listed || context.rules.even >= 1.0 {
                return Some((decision, false));
            }
            if context.needs_lease(bucket, is_saturated) {
                (bucket.listed, bucket.listed_at) = (true, now);
            }
            // A far leader takes long to summon the other peers, so it should begin before the lease is needed.
            let may_need_lease =
                before >= full / 2.0 && !context.part_lasts(2.0 * context.round_trip());
            Some((decision, bucket.listed || may_need_lease))
        })??;
        if needs_leader {
            self.limits.want();
        }
        Some(decision)
    }

    /// The tokens that `source` has left, and the seconds until its bucket is full. In a cluster this is an estimate.
    pub fn remaining(&self, source: &[u8], now: Instant) -> Option<[f64; 2]> {
        let context = self.context(self.limits.source(source), self.limits.seconds(now));
        let mut shard = self.limits.buckets.shard(context.of)?;
        let bucket = shard.sources.get_mut(&context.of)?;
        bucket.announce(&context);
        let tokens = match bucket.retry_delay(&context) {
            Some(delay) => 1.0 - delay / self.rate.interval,
            None if bucket.is_balanced(&context) => bucket.whole,
            None => {
                let full = bucket.capacity(&context) + bucket.full_inheritance(&context);
                bucket.available(&context) * self.rate.burst / full
            }
        };
        Some([tokens.max(0.0), (self.rate.burst - tokens).max(0.0) * self.rate.interval])
    }

    pub(super) fn lease(&self, lease: &Lease, now: f64, rules: &Rules) {
        let context = Context { rules: *rules, ..self.context(lease.source, now) };
        self.update(&context, |bucket| {
            bucket.refill_inheritance(&context);
            bucket.lease(lease, now, rules);
        });
    }

    /// Prepares a bucket for the smaller even share of a cluster that grows.
    pub(super) fn shrink(&self, source: u64, bucket: &mut Bucket, smaller_even: f64, now: f64) {
        if self.rate.refill_time(1.0) <= DEBT_REFILL_MAX {
            bucket.shrink(smaller_even, &self.context(source, now));
        }
    }

    fn with_bucket<T>(
        &self,
        source: u64,
        now: f64,
        operation: impl FnOnce(&mut Bucket, &Context<'_>) -> T,
    ) -> Option<T> {
        let context = self.context(source, now);
        self.update(&context, |bucket| {
            bucket.refresh(&context);
            operation(bucket, &context)
        })
    }

    fn update<T>(
        &self,
        context: &Context<'_>,
        operation: impl FnOnce(&mut Bucket) -> T,
    ) -> Option<T> {
        let create = || Bucket::new(self.rate, context.now, &context.rules);
        self.limits.buckets.update(context.of, context.now, create, |bucket| {
            bucket.yields = context.yields;
            let result = operation(bucket);
            bucket.is_changed &= self.has_checkpoints;
            result
        })
    }

    fn context(&self, source: u64, now: f64) -> Context<'_> {
        let yields = self.yields.load(Ordering::Relaxed);
        let conditions = self.limits.conditions.load();
        let absence =
            if yields { self.limits.yielded(now) } else { conditions.and_then(|it| it.absence) };
        Context {
            of: LeaseOf { limiter: self.id, source },
            rate: &self.rate,
            yields,
            now,
            rules: if yields { self.limits.yielding_rules(now) } else { self.limits.rules() },
            conditions,
            absence,
            backlog: &self.limits.backlog,
        }
    }
}

fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(Duration::MAX)
}
