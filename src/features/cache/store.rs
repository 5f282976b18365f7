//! The responses of one middleware in memory: by URL, each with a few variants.

use std::hash::RandomState;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use pontoon_base::cores::PerCore;
use pontoon_config::size::ByteSize;
use pontoon_peers::lag::Monitored;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use tokio::time::Instant;

use crate::Caches;
use crate::budget::Budget;
use crate::entry::{Entry, Head, Label};
use crate::flights::{Flight, Flights};
use crate::key::{Digest, Key};
use crate::options::Settings;
use crate::purge::Purges;
use crate::status::{Miss, RESULTS};

/// Personal variants have a limit of their own, so that visitors with cookies do not evict what all others get.
const PERSONAL_VARIANTS_MAX: usize = 16;
const SHARED_VARIANTS_MAX: usize = 64;
/// With a disk tier, larger bodies are only there.
const MEMORY_BODY_BYTES_MAX: u64 = 8 << 20;
/// Few, since the variants of a URL have to fit into one.
const SHARDS: usize = 4;
/// The size of a typical entry, from which the eviction policy sizes its history.
const TYPICAL_BYTES: u64 = 16 << 10;

/// What can be kept by URL, in memory or on disk.
pub(crate) trait Variant {
    fn label(&self) -> &Label;
    fn weight(&self) -> u64;
}

impl Variant for Entry {
    fn label(&self) -> &Label {
        &self.head.label
    }

    fn weight(&self) -> u64 {
        self.weight()
    }
}

#[derive(Clone)]
pub(crate) struct Weights;

impl<V: Variant> Weighter<Arc<str>, Arc<[Arc<V>]>> for Weights {
    fn weight(&self, _: &Arc<str>, variants: &Arc<[Arc<V>]>) -> u64 {
        variants.iter().map(|variant| variant.weight()).sum()
    }
}

/// Variants by URL, newest first, within a limit of weight. Eviction resists scans, so a crawler does not empty it.
pub(crate) struct Table<V> {
    urls: Cache<Arc<str>, Arc<[Arc<V>]>, Weights, RandomState>,
    /// Held while the variants of a URL are replaced.
    writing: Mutex<()>,
}

impl<V: Variant> Table<V> {
    pub(crate) fn new(capacity: u64, shards: usize) -> Self {
        let typical =
            usize::try_from(capacity / TYPICAL_BYTES).unwrap_or(usize::MAX).clamp(256, 1 << 20);
        let options = OptionsBuilder::new()
            .shards(shards)
            .estimated_items_capacity(typical)
            .weight_capacity(capacity)
            .build();
        let options = options.expect("both capacities are set");
        Self {
            urls: Cache::with_options(
                options,
                Weights,
                RandomState::new(),
                DefaultLifecycle::default(),
            ),
            writing: Mutex::new(()),
        }
    }

    pub(crate) fn variants(&self, url: &str) -> Option<Arc<[Arc<V>]>> {
        self.urls.get(url)
    }

    /// As [`Self::variants`], without counting as a use.
    pub(crate) fn peek(&self, url: &str) -> Option<Arc<[Arc<V>]>> {
        self.urls.peek(url)
    }

    /// The newest variant that a request may get.
    pub(crate) fn select(&self, key: &Key, headers: &HeaderMap) -> Result<Arc<V>, Miss> {
        let variants = self.variants(&key.url).ok_or(Miss::Url)?;
        // Variants mostly vary by equal headers, so one digest serves them all.
        let mut last: Option<(&[HeaderName], Digest)> = None;
        for variant in variants.iter().filter(|one| key.privacy <= one.label().audience) {
            let label = variant.label();
            let id = match last {
                Some((vary, id)) if *vary == *label.vary => id,
                _ => key.id(&label.vary, headers),
            };
            if id == label.id {
                return Ok(variant.clone());
            }
            last = Some((&*label.vary, id));
        }
        Err(Miss::Variant)
    }

    /// Evicts what exceeds it.
    pub(crate) fn set_capacity(&self, capacity: u64) {
        self.urls.set_capacity(capacity);
    }

    /// It replaces the variant with its id.
    pub(crate) fn insert(&self, new: &Arc<V>) {
        let (_writing, label) = (self.writing.lock(), new.label());
        let before = self.urls.peek(&label.url).unwrap_or_default();
        let others = before.iter().filter(|old| old.label().id != label.id);
        let mut all: Vec<_> = [new].into_iter().chain(others).cloned().collect();
        let limit = if label.is_personal { PERSONAL_VARIANTS_MAX } else { SHARED_VARIANTS_MAX };
        if all.iter().filter(|one| one.label().is_personal == label.is_personal).count() > limit {
            evict_variant(&mut all, label.is_personal);
        }
        let room = self.urls.shard_capacity() / 4 * 3;
        while all.len() > 1 && all.iter().map(|one| one.weight()).sum::<u64>() > room {
            if !evict_variant(&mut all, true) {
                evict_variant(&mut all, false);
            }
        }
        self.urls.insert(label.url.clone(), all.into());
    }

    /// Replaces variants in place, so that they are weighed again.
    pub(crate) fn update(&self, url: &Arc<str>, replace: impl Fn(&V) -> Option<V>) {
        let _writing = self.writing.lock();
        let Some(before) = self.urls.peek(url) else { return };
        let updated = before.iter().map(|old| replace(old).map_or_else(|| old.clone(), Arc::new));
        self.urls.insert(url.clone(), updated.collect());
    }

    pub(crate) fn remove(&self, url: &Arc<str>, is_meant: impl Fn(&V) -> bool) {
        let _writing = self.writing.lock();
        let Some(before) = self.urls.peek(url).filter(|all| all.iter().any(|one| is_meant(one)))
        else {
            return;
        };
        let rest: Arc<[_]> = before.iter().filter(|one| !is_meant(one)).cloned().collect();
        if rest.is_empty() {
            self.urls.remove(url);
        } else {
            self.urls.insert(url.clone(), rest);
        }
    }

    /// Blocks for long, but holds no lock meanwhile.
    pub(crate) fn remove_all(&self, is_meant: impl Fn(&V) -> bool) {
        for (url, _) in self.urls.iter().filter(|(_, all)| all.iter().any(|one| is_meant(one))) {
            self.remove(&url, &is_meant);
        }
    }

    /// The number of URLs, and their weight.
    pub(crate) fn size(&self) -> (u64, u64) {
        (self.urls.len() as u64, self.urls.weight())
    }
}

/// Evicts a personal or a shared variant, but not the first: of the older half one that was never reused, or else the oldest.
fn evict_variant<V: Variant>(all: &mut Vec<Arc<V>>, is_personal: bool) -> bool {
    let labels = all.iter().map(|one| one.label()).enumerate().skip(1).rev();
    let oldest_first: Vec<_> =
        labels.filter(|(_, label)| label.is_personal == is_personal).collect();
    let mut older = oldest_first.iter().take(oldest_first.len() / 2 + 1);
    let victim = older.find(|(_, label)| !label.is_reused.load(Relaxed)).or(oldest_first.first());
    let Some(&(place, _)) = victim else { return false };
    all.remove(place);
    true
}

pub(crate) struct Store {
    pub(crate) name: Arc<str>,
    pub(crate) settings: Settings,
    pub(crate) caches: Arc<Caches>,
    pub(crate) entries: Table<Entry>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) flights: Mutex<Flights>,
    pub(crate) counts: PerCore<[u64; RESULTS.len()]>,
}

impl Store {
    pub(crate) fn new(name: &str, settings: Settings, caches: Arc<Caches>) -> Self {
        Self {
            name: name.into(),
            // The last eighth is for bodies that are arriving, or are evicted and still being sent.
            entries: Table::new(settings.bytes_max / 8 * 7, SHARDS),
            budget: Budget::new(settings.bytes_max),
            flights: Mutex::default(),
            counts: PerCore::new(Default::default),
            settings,
            caches,
        }
    }

    pub(crate) fn node(&self) -> Option<&Arc<Monitored>> {
        self.caches.node.get()
    }

    pub(crate) fn purges(&self) -> Purges {
        self.node().map_or_default(|node| Purges::of(&node.replica))
    }

    /// The largest body that either tier takes.
    pub(crate) fn body_bytes_max(&self) -> u64 {
        let on_disk = self.caches.disk.as_ref().map_or(0, |disk| disk.body_bytes_max());
        on_disk
            .min(self.settings.object_bytes_max.unwrap_or(u64::MAX))
            .max(self.settings.body_bytes_max)
    }

    /// The largest body that goes to memory now.
    pub(crate) fn memory_body_bytes_max(&self) -> u64 {
        let bytes_max = self.settings.body_bytes_max;
        let disk = self.caches.disk.as_ref().filter(|disk| disk.body_bytes_max() > bytes_max);
        if disk.is_some_and(|disk| disk.is_healthy()) {
            bytes_max.min(MEMORY_BODY_BYTES_MAX)
        } else {
            bytes_max
        }
    }

    /// It is no error, since peers differ in their disks.
    pub(crate) fn size_warning(&self) -> Option<String> {
        let possible = ByteSize(self.body_bytes_max());
        (self.settings.object_bytes_max? > possible.0).then(|| {
            format!("`maxObjectSize` has no effect beyond {possible}: raise `store.memory.limit`, or `httpCache.diskLimit` in the startup configuration")
        })
    }

    fn is_valid(&self, entry: &Entry, now: Instant) -> bool {
        !entry.head.is_obsolete(now) && !self.purges().cover(entry.label())
    }

    /// The newest variant in memory for a request, fresh or not.
    pub(crate) fn find(
        &self,
        key: &Key,
        headers: &HeaderMap,
        now: Instant,
    ) -> Result<Arc<Entry>, Miss> {
        let entry = self.entries.select(key, headers)?;
        if self.is_valid(&entry, now) { Ok(entry) } else { Err(Miss::Url) }
    }

    /// As [`Self::find`], including entries whose body is only on disk.
    pub(crate) fn find_anywhere(
        &self,
        key: &Key,
        headers: &HeaderMap,
        now: Instant,
    ) -> Result<Arc<Entry>, Miss> {
        let large = self.caches.disk.as_ref().and_then(|disk| disk.find_large(key, headers));
        match (self.find(key, headers, now), large.filter(|entry| self.is_valid(entry, now))) {
            (Ok(small), Some(large)) if small.head.kept_for(now) < large.head.kept_for(now) => {
                Ok(small)
            }
            (_, Some(large)) => Ok(large),
            (found, None) => found,
        }
    }

    /// Of the variants of `url` in memory, and of those whose body is only on disk.
    pub(crate) fn heads(&self, url: &str) -> Vec<Arc<Head>> {
        let small = self.entries.peek(url).unwrap_or_default();
        let files =
            self.caches.disk.as_ref().and_then(|disk| disk.index.peek(url)).unwrap_or_default();
        let large = files.iter().filter_map(|filed| filed.large.as_ref());
        small.iter().chain(large).map(|entry| entry.head.clone()).collect()
    }

    /// Stores what `flight` has fetched, unless its URL was purged or invalidated meanwhile.
    pub(crate) fn keep(&self, flight: &Flight, entry: &Arc<Entry>) {
        // Under the lock that an invalidation takes too.
        let _flights = self.flights.lock();
        if flight.is_spoiled() || self.purges().cover(entry.label()) {
            return;
        }
        if entry.content().is_some() {
            self.entries.insert(entry);
        } else {
            self.entries.remove(&entry.label().url, |old| old.label().id == entry.label().id);
        }
        if let Some(disk) = &self.caches.disk {
            disk.write(self, entry);
        }
    }

    /// Removes a variant that the upstream has replaced by something that is not stored.
    pub(crate) fn discard(&self, label: &Label) {
        self.entries.remove(&label.url, |entry| entry.label().id == label.id);
        if let Some(disk) = &self.caches.disk {
            disk.remove(&label.url, |other| other.id == label.id);
        }
    }

    /// Removes all variants of `url` from this peer, and keeps fetches that are in flight from being stored.
    pub(crate) fn invalidate(&self, url: &Arc<str>) {
        let mut flights = self.flights.lock();
        flights.spoil(url);
        self.entries.remove(url, |_| true);
        if let Some(disk) = &self.caches.disk {
            disk.remove(url, |_| true);
        }
    }
}
