//! What a slow bucket leaves to a later process. Restoring only ever removes tokens, so the upper bound does not depend on it.

use std::time::Duration;

use tokio::time::Instant;

use super::{Bucket, Rate, duration};
use crate::limits::Limits;
use crate::limits::message::{LeaseOf, Reader};
use crate::limits::ranking::{Rank, split_off_worst};
use crate::limits::share::{Rules, Share};
use crate::limits::table::SHARDS;

/// A checkpoint that has so many tokens more than its bucket is written again.
const OUTDATED_TOKENS: f64 = 0.5;

/// One peer's part of a bucket at one moment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Checkpoint {
    rate: Rate,
    even: f64,
    tokens: f64,
    /// An upper bound on the tokens of all peers.
    whole: f64,
}

/// Who has written a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Another process of this peer.
    ThisPeer,
    /// Only what it says of the whole bucket applies here.
    Member,
    /// Like a member, but its checkpoints will be deleted, so this peer needs its own.
    FormerMember,
}

impl Checkpoint {
    fn of(bucket: &Bucket, even: f64, now: f64) -> Self {
        let [tokens, whole] = bucket.projected(now);
        Self { rate: bucket.rate, even, tokens, whole: if even < 1.0 { whole } else { tokens } }
    }

    #[must_use]
    pub fn aged(self, age: Duration) -> Self {
        let refill = age.as_secs_f64() / self.rate.interval;
        Self { tokens: self.tokens + refill * self.even, whole: self.whole + refill, ..self }
    }

    /// Until it is full.
    pub fn lifetime(&self) -> Duration {
        let intervals = (self.rate.full(self.even) - self.tokens) / self.even;
        duration(intervals.max(self.rate.burst - self.whole) * self.rate.interval)
    }

    pub fn rank(&self, of: LeaseOf) -> Rank {
        Rank { limiter: of.limiter, worth: self.rate.emptiness(self.even, self.tokens) }
    }

    pub fn encode(&self) -> Vec<u8> {
        let Self { rate, even, tokens, whole } = *self;
        [rate.interval, rate.burst, even, tokens, whole].map(f64::to_le_bytes).concat()
    }

    /// Ignores what a later release may append.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [interval, burst, even, tokens, whole] = Reader(bytes).floats()?;
        let rate = Rate { interval, burst, wait_max: 0.0 };
        (interval > 0.0 && burst >= 1.0 && even > 0.0).then_some(Self { rate, even, tokens, whole })
    }
}

impl Limits {
    /// Takes up to `batch` of the slow buckets that have changed, the emptiest first. Up to `backlog` others stay for later calls.
    pub fn take_changes(
        &self,
        batch: usize,
        backlog: usize,
        now: Instant,
    ) -> Vec<(LeaseOf, Checkpoint)> {
        let (even, now) = (self.rules().even, self.seconds(now));
        let rank = |(of, checkpoint): &(LeaseOf, Checkpoint)| checkpoint.rank(*of);
        let mut taken = Vec::new();
        for mut shard in self.buckets.shards() {
            let changed = std::mem::take(&mut shard.changed).into_iter();
            let checkpoint = |of| Some((of, Checkpoint::of(shard.sources.get(&of)?, even, now)));
            let mut changes: Vec<_> = changed.filter_map(checkpoint).collect();
            split_off_worst(&mut changes, (batch + backlog) / SHARDS, rank);
            let later = split_off_worst(&mut changes, batch / SHARDS, rank);
            shard.changed.extend(later.into_iter().map(|(of, _)| of));
            taken.append(&mut changes);
        }
        taken
    }

    /// Makes [`Self::take_changes`] return a bucket again, if it still exists.
    pub fn mark_changed(&self, of: LeaseOf) {
        if let Some(mut shard) = self.buckets.shard(of)
            && shard.sources.contains_key(&of)
        {
            shard.changed.insert(of);
        }
    }

    /// Lowers a bucket to a checkpoint that has been aged until `now`. Its limiter need not exist.
    pub fn restore(&self, of: LeaseOf, checkpoint: &Checkpoint, origin: Origin, now: Instant) {
        if checkpoint.lifetime().is_zero() {
            return;
        }
        let (rules, now) = (Rules { first: Share::EVEN, ..self.rules() }, self.seconds(now));
        let create = || Bucket::new(checkpoint.rate, now, &rules);
        self.buckets.update(of, now, create, |bucket| {
            let [tokens, whole] = bucket.projected(now);
            let (most, is_changed) = match origin {
                // This peer is now the only member, as after a restored backup. The other parts were as full as its own.
                Origin::ThisPeer if checkpoint.even < 1.0 && rules.even >= 1.0 => {
                    ((checkpoint.tokens / checkpoint.even).min(checkpoint.whole).max(0.0), true)
                }
                Origin::ThisPeer => {
                    let stored = checkpoint.tokens.min(checkpoint.rate.full(rules.even));
                    (stored, stored > tokens + OUTDATED_TOKENS)
                }
                Origin::Member => (checkpoint.whole.max(0.0), false),
                Origin::FormerMember => (checkpoint.whole.max(0.0), true),
            };
            bucket.whole -= (whole - checkpoint.whole).max(0.0);
            bucket.is_changed |= is_changed;
            // A checkpoint that removes no tokens says nothing new about the other parts. During an absence this bucket
            // spends its own tokens first, so an estimate from them would discard what it has inherited.
            if tokens > most {
                bucket.tokens -= tokens - most;
                bucket.estimate_inheritance(now);
            }
        });
    }
}
