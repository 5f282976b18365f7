//! Search and sort indexes for lists. They are built on demand, and evicted when the plan changes or they are idle.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_compile::Report;
use tokio::runtime;
use tokio::time::Instant;

use super::items::{Item, Kind};

/// Nobody has asked for so long: the memory is given back.
const IDLE_TTL: Duration = Duration::from_mins(1);

/// What a list can be sorted by, beside names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SortKey {
    Priority,
    EntryPoints,
    Servers,
    Provider,
    Status,
    Rule,
    Service,
    Type,
}

impl SortKey {
    /// From `sortBy`; whatever else that says is the order of names.
    pub(super) fn of(kind: Kind, text: &str) -> Option<Self> {
        Some(match (kind.word(), text) {
            ("router", "priority") => Self::Priority,
            ("router", "entryPoints") => Self::EntryPoints,
            ("service", "servers") => Self::Servers,
            (_, "provider") => Self::Provider,
            (_, "status") => Self::Status,
            (_, "rule") => Self::Rule,
            (_, "service") => Self::Service,
            (_, "type") => Self::Type,
            _ => return None,
        })
    }
}

/// Texts and orders of the objects of one plan.
#[derive(Clone, Default)]
pub(super) struct Index(Arc<Mutex<CachedIndex>>);

#[derive(Default)]
struct CachedIndex {
    /// What it was made of. It does not keep that alive.
    report: Weak<Report>,
    prepared: BTreeMap<Kind, Arc<Prepared>>,
    asked: Option<Instant>,
}

impl Index {
    /// That of a kind, for `report`.
    pub(super) fn of(
        &self,
        report: &Arc<Report>,
        kind: Kind,
        control: &runtime::Handle,
    ) -> Arc<Prepared> {
        let mut kept = self.0.lock();
        if !std::ptr::eq(kept.report.as_ptr(), Arc::as_ptr(report)) {
            kept.report = Arc::downgrade(report);
            kept.prepared.clear();
        }
        if kept.asked.replace(Instant::now()).is_none() {
            drop(control.spawn(self.clone().evict_idle()));
        }
        kept.prepared.entry(kind).or_default().clone()
    }

    /// Ends once there is nothing left to forget.
    async fn evict_idle(self) {
        loop {
            tokio::time::sleep(IDLE_TTL).await;
            let mut kept = self.0.lock();
            if kept.asked.is_none_or(|asked| asked.elapsed() >= IDLE_TTL) {
                *kept = CachedIndex::default();
                return;
            }
        }
    }
}

/// Texts and orders of the objects of one kind. Places are those in [`Kind::all`].
#[derive(Default)]
pub(super) struct Prepared {
    texts: OnceLock<Texts>,
    orders: Mutex<BTreeMap<SortKey, Arc<[usize]>>>,
}

impl Prepared {
    pub(super) fn texts(&self, items: &[Item<'_>]) -> &Texts {
        self.texts.get_or_init(|| Texts::new(items))
    }

    /// The places of all, sorted. What is equal stands by names.
    pub(super) fn order(&self, by: SortKey, items: &[Item<'_>]) -> Arc<[usize]> {
        let mut orders = self.orders.lock();
        orders.entry(by).or_insert_with(|| sorted(by, items)).clone()
    }
}

fn sorted(by: SortKey, items: &[Item<'_>]) -> Arc<[usize]> {
    let mut all: Vec<(usize, Item<'_>)> = items.iter().copied().enumerate().collect();
    match by {
        SortKey::Priority => all.sort_by_key(|(_, one)| one.priority()),
        SortKey::EntryPoints => all.sort_by_key(|(_, one)| one.entry_points().len()),
        SortKey::Servers => all.sort_by_key(|(_, one)| one.servers().len()),
        SortKey::Provider => all.sort_by_key(|(_, one)| one.provider()),
        SortKey::Status => all.sort_by_key(|(_, one)| one.status().as_str()),
        SortKey::Rule => all.sort_by_key(|(_, one)| one.rule()),
        SortKey::Service => all.sort_by_key(|(_, one)| one.service()),
        SortKey::Type => all.sort_by_cached_key(|(_, one)| one.type_name()),
    }
    all.into_iter().map(|(place, _)| place).collect()
}

/// What a search looks at, in lower case: one text for all, as that is read from its start to its end.
#[derive(Default)]
pub(super) struct Texts {
    all: String,
    /// Where that of each ends.
    ends: Vec<usize>,
}

impl Texts {
    fn new(items: &[Item<'_>]) -> Self {
        let (mut texts, mut one) = (Self::default(), String::new());
        for item in items {
            one.clear();
            item.write_text(&mut one);
            texts.all.push_str(&one.to_lowercase());
            texts.ends.push(texts.all.len());
        }
        texts.all.shrink_to_fit();
        texts
    }

    /// For each object, whether all of `words` are in its text. They are in lower case.
    pub(super) fn matching(&self, words: &[String]) -> Vec<bool> {
        let mut start = 0;
        let fits = self.ends.iter().map(|end| {
            let text = self.all.get(start..*end).unwrap_or_default();
            start = *end;
            words.iter().all(|word| text.contains(word.as_str()))
        });
        fits.collect()
    }
}
