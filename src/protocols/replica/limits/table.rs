//! The sources of all limiters of a process: sharded, so that cores do not wait for each other, and bounded.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use pontoon_base::hashed;

use super::message::{Claim, LeaseOf};
use super::ranking::{Rank, split_off_worst};
use super::share::Share;

pub(super) const SHARDS: usize = 64;

/// What a hash map with 4,096 slots holds.
pub(super) const SHARD_SOURCES_MAX: usize = 3584;
/// A full shard makes room for so many sources at once, because that scans all of it.
const EVICTION_BATCH: usize = SHARD_SOURCES_MAX / 8;
/// What a hash map with 16 slots holds.
const SHARD_CAPACITY_MIN: usize = 14;

/// When a question is made.
pub(super) struct Moment {
    pub(super) now: f64,
    /// Seconds since the last one.
    pub(super) past: f64,
    /// When the question was sent whose answer was followed last.
    pub(super) followed: f64,
}

/// What the leader gives.
pub(super) struct Lease {
    pub(super) source: u64,
    pub(super) share: Share,
    /// Of the burst: what others have given back.
    pub(super) gift: f64,
}

/// What is kept of one source. Times are seconds since the start.
pub(super) trait Entry {
    /// Whether the leader is told of it.
    fn is_listed(&self) -> bool;

    /// Whether a request or a round depends on it.
    fn is_in_use(&self) -> bool;

    /// From when on it equals a new entry, unless it is listed or in use.
    fn expires_at(&self) -> f64;

    /// A full table evicts the entries with the least.
    fn worth(&self, now: f64) -> f64;

    /// Whether it has changed, since the last call, in a way that needs a checkpoint.
    fn take_change(&mut self) -> bool {
        false
    }
}

pub(super) struct Table<E> {
    shards: Vec<Mutex<Shard<E>>>,
    has_listed: AtomicBool,
}

pub(super) struct Shard<E> {
    pub(super) sources: hashed::Map<LeaseOf, E>,
    /// Those that the leader is told of.
    listed: Vec<LeaseOf>,
    /// Those that need a checkpoint.
    pub(super) changed: BTreeSet<LeaseOf>,
    /// How many the last sweep has kept, and when half of those expire.
    kept: usize,
    half_expired_at: f64,
}

impl<E: Entry> Table<E> {
    pub(super) fn new() -> Self {
        let shard = || Shard {
            sources: hashed::Map::default(),
            listed: Vec::new(),
            changed: BTreeSet::new(),
            kept: 0,
            half_expired_at: 0.0,
        };
        let shards = (0..SHARDS).map(|_| Mutex::new(shard())).collect();
        Self { shards, has_listed: AtomicBool::new(false) }
    }

    pub(super) fn shard(&self, of: LeaseOf) -> Option<MutexGuard<'_, Shard<E>>> {
        // The map uses other bits.
        let index = usize::try_from(of.mixed() >> 32).ok()? % SHARDS;
        self.shards.get(index).map(Mutex::lock)
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = MutexGuard<'_, Shard<E>>> {
        self.shards.iter().map(Mutex::lock)
    }

    /// Applies `operation` to the entry of a source, which is created if there is none.
    pub(super) fn update<T>(
        &self,
        of: LeaseOf,
        now: f64,
        create: impl FnOnce() -> E,
        operation: impl FnOnce(&mut E) -> T,
    ) -> Option<T> {
        let shard = &mut *self.shard(of)?;
        if shard.sources.len() >= shard.sources.capacity() && !shard.sources.contains_key(&of) {
            shard.sweep(now);
        }
        let entry = shard.sources.entry(of).or_insert_with(create);
        let was_listed = entry.is_listed();
        let result = operation(entry);
        if entry.is_listed() && !was_listed {
            shard.listed.push(of);
            self.has_listed.store(true, Ordering::Relaxed);
        }
        if entry.take_change() {
            shard.changed.insert(of);
        }
        Some(result)
    }

    pub(super) fn for_each(&self, mut each: impl FnMut(LeaseOf, &mut E)) {
        for mut shard in self.shards() {
            for (of, entry) in &mut shard.sources {
                each(*of, entry);
            }
        }
    }

    pub(super) fn has_listed(&self) -> bool {
        self.has_listed.load(Ordering::Relaxed)
    }

    /// The claims of the listed entries. One for which `claim` returns `None` must have ceased to be listed.
    pub(super) fn claims(&self, mut claim: impl FnMut(&mut E) -> Option<Claim>) -> Vec<Claim> {
        let mut claims = Vec::new();
        if !self.has_listed.swap(false, Ordering::Relaxed) {
            return claims;
        }
        for mut shard in self.shards() {
            let Shard { sources, listed, .. } = &mut *shard;
            listed.retain(|of| {
                let claim = sources.get_mut(of).and_then(&mut claim);
                claims.extend(claim.map(|claim| Claim { of: *of, ..claim }));
                claim.is_some()
            });
        }
        self.has_listed.fetch_or(!claims.is_empty(), Ordering::Relaxed);
        claims
    }

    /// Sweeps only the shards that may shrink by half, so that entries which stay cost no time.
    pub(super) fn sweep(&self, now: f64) {
        for mut shard in self.shards() {
            let is_due = now >= shard.half_expired_at || shard.sources.len() >= 2 * shard.kept;
            if is_due
                && (!shard.sources.is_empty() || shard.sources.capacity() > SHARD_CAPACITY_MIN)
            {
                shard.sweep(now);
            }
        }
    }
}

impl<E: Entry> Shard<E> {
    /// Drops the expired entries, and in a full shard also those with the least worth.
    fn sweep(&mut self, now: f64) {
        let mut kept: Vec<_> = (self.sources.iter())
            .map(|(of, entry)| (*of, entry, entry.expires_at()))
            .filter(|(_, entry, end)| now < *end || entry.is_listed() || entry.is_in_use())
            .collect();
        split_off_worst(&mut kept, SHARD_SOURCES_MAX - EVICTION_BATCH, |(of, entry, _)| Rank {
            limiter: of.limiter,
            worth: entry.worth(now),
        });
        let mut kept: Vec<_> = kept.into_iter().map(|(of, _, end)| (of, end)).collect();
        self.kept = kept.len();
        if !kept.is_empty() {
            let (_, median, _) =
                kept.select_nth_unstable_by(self.kept / 2, |one, other| one.1.total_cmp(&other.1));
            self.half_expired_at = median.1;
        }
        // Removing in place would leave tombstones, for which the map would grow beyond its bound.
        let mut old = std::mem::take(&mut self.sources);
        self.sources.reserve((self.kept * 3 / 2).clamp(SHARD_CAPACITY_MIN, SHARD_SOURCES_MAX));
        self.sources.extend(kept.iter().filter_map(|(of, _)| old.remove_entry(of)));
        self.listed.retain(|of| !old.contains_key(of));
        self.changed.retain(|of| !old.contains_key(of));
    }
}
