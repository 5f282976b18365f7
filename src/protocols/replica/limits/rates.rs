//! Token buckets that all peers share: each peer fills and drains its part of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use super::message::{Claim, LeaseOf};
use super::share::{Rules, Share};
use super::table::{Entry, Lease, Moment, Table};
use super::{Limits, SPARE};

/// Exchanges with the leader in which a burst comes together, at most: it hears who is busy, the others give back, and what they
/// gave is handed on. That takes four where nobody is slow.
const LOAN_INTERVALS: u32 = 10;
/// Lags of the leader in which a burst comes together, for peers that are far apart.
const LOAN_LAGS: u32 = 4;
/// The demand of a bucket that has no requests and is not full: it keeps its lease while it refills, unless others have requests.
const REFILLING: f64 = 1e-3;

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
}

/// The buckets of one limiter.
pub struct Rates {
    limits: Arc<Limits>,
    rate: Rate,
    table: Table<Bucket>,
    yields: AtomicBool,
}

impl Rates {
    pub(super) fn new(limits: Arc<Limits>, rate: Rate) -> Self {
        Self { limits, rate, table: Table::new(), yields: AtomicBool::new(false) }
    }

    /// Gives up this peer's share whenever it has no leader, so that the others can use the share of a dead peer. All peers
    /// must do so for this limiter, before its first request.
    pub fn yield_without_quorum(&self) {
        self.yields.store(true, Ordering::Relaxed);
    }

    fn rules(&self, now: f64) -> Rules {
        if self.yields.load(Ordering::Relaxed) {
            self.limits.yielding_rules(now)
        } else {
            self.limits.rules()
        }
    }

    /// Takes a token of the bucket of `source` at `now`. Tells how long to wait for it; as an error where that is too
    /// long, and the token stays.
    pub fn take(&self, source: &[u8], now: Instant) -> Result<Duration, Duration> {
        self.take_if(source, now, |_| true).unwrap_or(Ok(Duration::ZERO))
    }

    /// Takes a token only if that needs no wait. Otherwise the request is not counted, and is left to [`Self::take`].
    pub fn take_at_once(&self, source: &[u8], now: Instant) -> bool {
        self.take_if(source, now, |tokens| tokens >= 1.0).is_some()
    }

    /// `None` unless the tokens in the bucket are `enough`.
    fn take_if(
        &self,
        source: &[u8],
        now: Instant,
        enough: fn(f64) -> bool,
    ) -> Option<Result<Duration, Duration>> {
        let source = self.limits.source(source);
        let now = self.limits.seconds(now);
        let rules = self.rules(now);
        let mut shard = self.table.shard(source)?;
        let bucket = shard.entry(source, &self.rate, now, &rules);
        bucket.fill(&self.rate, now, &rules);
        if !enough(bucket.tokens) {
            return None;
        }
        let taken = bucket.take(&self.rate, now, &rules);
        // The first request of a source says nothing, whatever is left after it.
        let busy = taken.is_err()
            || (bucket.asked > 1
                && bucket.tokens < self.rate.full(bucket.share.part(now, &rules)) / 2.0);
        if busy && rules.even < 1.0 && !std::mem::replace(&mut bucket.listed, true) {
            bucket.listed_at = now;
            self.table.list(&mut shard, source);
            self.limits.want();
        }
        Some(taken)
    }

    /// The tokens that `source` has left, and the seconds until its bucket is full. In a cluster this is an estimate from this
    /// peer's part.
    pub fn remaining(&self, source: &[u8], now: Instant) -> Option<[f64; 2]> {
        let (source, now) = (self.limits.source(source), self.limits.seconds(now));
        let mut shard = self.table.shard(source)?;
        let bucket = shard.get(source)?;
        let full = self.rate.full(bucket.share.part(now, &self.rules(now)));
        let tokens = bucket.tokens * self.rate.burst / full;
        Some([tokens.max(0.0), (self.rate.burst - tokens).max(0.0) * self.rate.interval])
    }

    /// After how long a refused request of `source` may ask again: it has only just become busy, and what other peers have of
    /// its burst is on its way. `None` where nothing is to be hoped for.
    pub fn hope(&self, source: &[u8], now: Instant) -> Option<Duration> {
        let (interval, lag) = self.limits.lends(now)?;
        let source = self.limits.source(source);
        let mut shard = self.table.shard(source)?;
        let bucket = shard.get(source).filter(|bucket| bucket.listed)?;
        let now = self.limits.seconds(now);
        let has_all = bucket.share.part(now, &self.rules(now)) > 1.0 - SPARE;
        let until =
            bucket.listed_at + (LOAN_INTERVALS * interval).max(LOAN_LAGS * lag).as_secs_f64();
        (now < until && !has_all).then_some(interval / 2)
    }

    pub(super) fn claims(&self, moment: &Moment, mut each: impl FnMut(u64, Claim)) {
        let yields = self.yields.load(Ordering::Relaxed);
        self.table.claims(&self.rate, moment, &self.rules(moment.now), |source, claim| {
            each(source, Claim { yields, ..claim });
        });
    }

    pub(super) fn lease(&self, lease: &Lease, now: f64, rules: &Rules) {
        self.table.lease(&self.rate, lease, now, rules);
    }

    #[cfg(test)]
    pub(super) fn sources(&self) -> usize {
        let shards = (0..64_u64).filter_map(|shard| self.table.shard(shard << 32));
        shards.map(|shard| shard.len()).sum()
    }
}

/// This peer's part of the bucket of one source.
#[derive(Debug)]
struct Bucket {
    tokens: f64,
    /// When it had them.
    at: f64,
    share: Share,
    /// Requests since the leader was told, or since the bucket was full.
    asked: u32,
    /// Tokens that a smaller share took away, as a part of the burst: others may have them.
    returned: f32,
    listed: bool,
    /// Since when.
    listed_at: f64,
}

impl Bucket {
    /// Fills up to `now`.
    fn fill(&mut self, rate: &Rate, now: f64, rules: &Rules) {
        if let Some(had) = self.share.first()
            && rules.first.part(now, rules) >= rules.even
        {
            // It would begin with more now: it gets the rest.
            self.tokens += rate.full(rules.even) - rate.full(had);
            self.share = Share::EVEN;
        }
        if now > self.at {
            self.tokens += self.share.over(self.at, now, rules) / rate.interval;
            self.at = now;
        }
        self.tokens = self.tokens.min(rate.full(self.share.part(now, rules)));
    }

    /// From a bucket that is filled up to `now`.
    fn take(&mut self, rate: &Rate, now: f64, rules: &Rules) -> Result<Duration, Duration> {
        let part = self.share.part(now, rules);
        if !self.listed && self.tokens >= rate.full(part) {
            self.asked = 0;
        }
        self.asked = self.asked.saturating_add(1);
        let wait = (1.0 - self.tokens).max(0.0) * rate.interval / part.max(1e-9);
        let duration = Duration::try_from_secs_f64(wait).unwrap_or(Duration::MAX);
        if wait > rate.wait_max {
            return Err(duration);
        }
        self.tokens -= 1.0;
        Ok(duration)
    }

    /// Puts back what is over a full bucket.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    fn trim(&mut self, rate: &Rate, full: f64) {
        if self.tokens > full {
            self.returned += ((self.tokens - full) / rate.burst) as f32;
            self.tokens = full;
        }
    }
}

impl Entry for Bucket {
    type Limit = Rate;

    fn new(rate: &Rate, now: f64, rules: &Rules) -> Self {
        let tokens = rate.full(rules.first.part(now, rules));
        Self {
            tokens,
            at: now,
            share: rules.first,
            asked: 0,
            returned: 0.0,
            listed: false,
            listed_at: now,
        }
    }

    fn lease(&mut self, rate: &Rate, lease: &Lease, now: f64, rules: &Rules) {
        self.fill(rate, now, rules);
        self.share = if lease.share.is_leased(now, rules) { lease.share } else { Share::EVEN };
        self.tokens += lease.gift * rate.burst;
        self.trim(rate, rate.full(self.share.part(now, rules)));
    }

    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    fn claim(&mut self, rate: &Rate, moment: &Moment, rules: &Rules) -> Option<Claim> {
        self.fill(rate, moment.now, rules);
        let part = self.share.part(moment.now, rules);
        let leased = self.share.is_leased(moment.now, rules);
        if !leased && self.asked == 0 && self.tokens > rate.full(part) / 2.0 {
            return None;
        }
        let is_refilling = leased && part > rules.even && self.tokens < rate.full(part);
        let least = if is_refilling { REFILLING } else { 0.0 };
        let demand = (f64::from(std::mem::take(&mut self.asked)) / moment.past).max(least);
        Some(Claim {
            of: LeaseOf::default(),
            part: part as f32,
            demand: demand as f32,
            returned: std::mem::take(&mut self.returned),
            yields: false,
            fresh: leased && self.share.is_of(moment.followed),
        })
    }

    fn worth(&self, rate: &Rate, now: f64, rules: &Rules) -> Option<f64> {
        let filled = self.tokens + self.share.over(self.at, now, rules) / rate.interval;
        let missing = rate.full(rules.even) - filled;
        (missing > 0.0).then_some(missing)
    }

    fn listed(&mut self) -> &mut bool {
        &mut self.listed
    }
}
