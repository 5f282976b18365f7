//! The compiled routers by name, and the indexes that show whether a change to one can affect others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_state::Map;

use super::compiled::{Kept, parents};

/// All routers.
#[derive(Clone, Default)]
pub(crate) struct All {
    /// By their names. Of two with the same name, one.
    names: Map<Arc<str>, Arc<Kept>>,
    /// The routers derived from each configured one, unless that is a single router of the same name.
    several: Map<Arc<str>, Arc<[Arc<str>]>>,
    /// The names of child routers.
    layered: BTreeSet<Arc<str>>,
    /// The configured names of all children and their parents. A change to one may affect any other.
    pub(super) family: Arc<BTreeSet<Arc<str>>>,
    /// The number of routers with non-default TLS options.
    pub(super) custom_tls_count: usize,
    /// All of them, where two have the same name, or TLS options are in conflict: then a change of one router may
    /// change any other.
    pub(super) irregular: Option<Arc<[Arc<Kept>]>>,
}

impl All {
    pub(crate) fn get(&self, name: &str) -> Option<&Arc<Kept>> {
        self.names.get(name)
    }

    /// Contains only one of several routers with the same name.
    pub(crate) fn names(&self) -> &Map<Arc<str>, Arc<Kept>> {
        &self.names
    }

    /// By rising names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Kept>> {
        let all = self.irregular.as_deref().unwrap_or_default().iter();
        all.chain(self.names.values().filter(|_| self.irregular.is_none()))
    }

    /// The routers derived from one configured router.
    pub(crate) fn of(&self, origin: &str) -> Vec<&Arc<Kept>> {
        if self.irregular.is_some() {
            return self.iter().filter(|router| **router.origin() == *origin).collect();
        }
        if let Some(names) = self.several.get(origin) {
            return names.iter().filter_map(|name| self.names.get(&**name)).collect();
        }
        let one = self.names.get(origin).filter(|one| **one.origin() == *origin);
        one.into_iter().collect()
    }

    /// `routers` by rising names.
    pub(super) fn new(routers: Vec<Arc<Kept>>, conflicts: bool) -> Self {
        let names: Map<_, _> = routers.iter().map(|one| (one.name.clone(), one.clone())).collect();
        let mut groups: BTreeMap<&Arc<str>, Vec<Arc<str>>> = BTreeMap::new();
        for router in &routers {
            groups.entry(router.origin()).or_default().push(router.name.clone());
        }
        groups.retain(|origin, names| **names != [Arc::clone(origin)]);
        let several =
            groups.into_iter().map(|(origin, names)| (origin.clone(), names.into())).collect();
        let layered = routers.iter().filter(|one| one.is_layered()).map(|one| one.name.clone());
        let mut all = Self {
            several,
            layered: layered.collect(),
            family: Arc::default(),
            custom_tls_count: routers.iter().filter(|router| router.asks_other_tls()).count(),
            irregular: (conflicts || names.len() != routers.len()).then(|| routers.into()),
            names,
        };
        all.find_family();
        all
    }

    fn find_family(&mut self) {
        let layered = self.layered.iter().filter_map(|name| self.names.get(&**name));
        let mut family = BTreeSet::new();
        for router in layered {
            family.extend(parents(&router.original, router.provider()).map(Arc::from));
            family.insert(router.origin().clone());
        }
        self.family = Arc::new(family);
    }

    /// Returns a copy with these changes; `None` if two routers would have the same name.
    pub(super) fn with(&self, removed: &[Arc<Kept>], added: &[Arc<Kept>]) -> Option<Self> {
        let mut next = self.clone();
        for router in removed {
            next.names.remove(&*router.name);
            next.several.remove(&**router.origin());
            next.layered.remove(&router.name);
            next.custom_tls_count -= usize::from(router.asks_other_tls());
        }
        let mut groups: BTreeMap<&Arc<str>, Vec<Arc<str>>> = BTreeMap::new();
        for router in added {
            if next.names.insert(router.name.clone(), router.clone()).is_some() {
                return None;
            }
            if router.is_layered() {
                next.layered.insert(router.name.clone());
            }
            next.custom_tls_count += usize::from(router.asks_other_tls());
            groups.entry(router.origin()).or_default().push(router.name.clone());
        }
        for (origin, names) in groups {
            if *names != [Arc::clone(origin)] {
                next.several.insert(origin.clone(), names.into());
            }
        }
        if removed.iter().chain(added).any(|router| router.is_layered()) {
            next.find_family();
        }
        Some(next)
    }
}

/// The result of compiling the routers.
pub(crate) struct Outcome {
    pub all: All,
    /// Routers that are no longer there as they were.
    pub(crate) removed: Vec<Arc<Kept>>,
    pub(crate) added: Vec<Arc<Kept>>,
    /// This compilation or the previous one has duplicate names or TLS conflicts, so the report cannot be updated by name.
    pub is_irregular: bool,
}
