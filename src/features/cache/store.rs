//! The responses of one middleware in memory: by URL, each with a few variants.

use std::hash::RandomState;
use std::sync::Arc;

use http::HeaderMap;
use parking_lot::Mutex;
use pontoon_base::cores::PerCore;
use pontoon_peers::lag::Monitored;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use tokio::time::Instant;

use crate::Caches;
use crate::budget::Budget;
use crate::entry::{Entry, Label};
use crate::flights::{Flight, Flights};
use crate::key::Key;
use crate::options::Settings;
use crate::purge::Purges;
use crate::status::{Miss, RESULTS};

const VARIANTS_MAX: usize = 16;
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
    pub(crate) fn new(capacity: u64) -> Self {
        let typical =
            usize::try_from(capacity / TYPICAL_BYTES).unwrap_or(usize::MAX).clamp(256, 1 << 20);
        let options = OptionsBuilder::new()
            .shards(SHARDS)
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

    /// It replaces the variant with its id.
    pub(crate) fn insert(&self, new: &Arc<V>) {
        let (_writing, label) = (self.writing.lock(), new.label());
        let before = self.urls.peek(&label.url).unwrap_or_default();
        let mut room = (self.urls.shard_capacity() / 4 * 3).saturating_sub(new.weight());
        let fits = |old: &&Arc<V>| room.checked_sub(old.weight()).map(|left| room = left).is_some();
        let others = before.iter().filter(|old| old.label().id != label.id).take_while(fits);
        self.urls.insert(
            label.url.clone(),
            [new].into_iter().chain(others).take(VARIANTS_MAX).cloned().collect(),
        );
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

pub(crate) struct Store {
    pub(crate) name: Arc<str>,
    pub(crate) settings: Settings,
    pub(crate) caches: Arc<Caches>,
    pub(crate) entries: Table<Entry>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) flights: Mutex<Flights>,
    pub(crate) counts: PerCore<[u64; RESULTS.len()]>,
    /// When a request last bypassed it because of a guard behind it.
    pub(crate) misplaced: Mutex<Option<Instant>>,
}

impl Store {
    pub(crate) fn new(name: &str, settings: Settings, caches: Arc<Caches>) -> Self {
        Self {
            name: name.into(),
            // The last eighth is for bodies that are arriving, or are evicted and still being sent.
            entries: Table::new(settings.bytes_max / 8 * 7),
            budget: Budget::new(settings.bytes_max),
            flights: Mutex::default(),
            counts: PerCore::new(Default::default),
            misplaced: Mutex::default(),
            settings,
            caches,
        }
    }

    pub(crate) fn node(&self) -> Option<&Arc<Monitored>> {
        self.caches.node.get()
    }

    pub(crate) fn purges(&self) -> Purges {
        self.node().map(|node| Purges::of(&node.replica)).unwrap_or_default()
    }

    /// The newest variant for a request, fresh or not.
    pub(crate) fn find(
        &self,
        key: &Key,
        headers: &HeaderMap,
        now: Instant,
    ) -> Result<Arc<Entry>, Miss> {
        let variants = self.entries.variants(&key.url).ok_or(Miss::Url)?;
        let entry =
            variants.iter().find(|entry| entry.label().fits(key, headers)).ok_or(Miss::Variant)?;
        let is_gone = entry.head.is_obsolete(now) || self.purges().cover(entry.label());
        if is_gone { Err(Miss::Url) } else { Ok(entry.clone()) }
    }

    /// Stores what `flight` has fetched, unless its URL was purged or invalidated meanwhile.
    pub(crate) fn keep(&self, flight: &Flight, entry: &Arc<Entry>) {
        // Under the lock that an invalidation takes too.
        let _flights = self.flights.lock();
        if flight.is_spoiled() || self.purges().cover(entry.label()) {
            return;
        }
        self.entries.insert(entry);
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
