//! An index of the names that the configuration wants certificates for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::host_pattern::{HostPattern, certificate_wildcard};

/// A resolver, and the names that are wanted in one certificate, the main name first.
pub(crate) type Group = (String, Vec<String>);

/// By name, and then by resolver.
type Index = BTreeMap<String, BTreeMap<String, Vec<Arc<Group>>>>;

#[derive(Default)]
pub(crate) struct Wanted {
    exact: Index,
    /// By the wildcard that would cover the name.
    below: Index,
}

impl Wanted {
    pub(crate) fn new(groups: &BTreeSet<Group>) -> Self {
        let mut wanted = Self::default();
        for group in groups.iter().cloned().map(Arc::new) {
            let add = |index: &mut Index, name: String| {
                index
                    .entry(name)
                    .or_default()
                    .entry(group.0.clone())
                    .or_default()
                    .push(group.clone());
            };
            for name in &group.1 {
                add(&mut wanted.exact, name.clone());
                if let Some(wildcard) = certificate_wildcard(name) {
                    add(&mut wanted.below, wildcard);
                }
            }
        }
        wanted
    }

    /// Whether exactly this name is wanted from `resolver`.
    pub(crate) fn has(&self, resolver: &str, name: &str) -> bool {
        self.exact.get(name).is_some_and(|it| it.contains_key(resolver))
    }

    /// Whether this name, or one that it covers, is wanted from `resolver`.
    pub(crate) fn uses(&self, resolver: &str, name: &str) -> bool {
        self.has(resolver, name) || self.below.get(name).is_some_and(|it| it.contains_key(resolver))
    }

    pub(crate) fn uses_any(&self, resolver: &str, names: &[String]) -> bool {
        names.iter().any(|name| self.uses(resolver, name))
    }

    /// The resolvers that exactly this name is wanted from.
    pub(crate) fn resolvers(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.exact.get(name).into_iter().flat_map(BTreeMap::keys).map(String::as_str)
    }

    /// The groups with this name, or with one that it covers.
    pub(crate) fn groups(&self, name: &str) -> impl Iterator<Item = &Group> + use<'_> {
        let found = [self.exact.get(name), self.below.get(name)];
        found.into_iter().flatten().flat_map(BTreeMap::values).flatten().map(|group| &**group)
    }

    /// How many wanted names a wildcard covers.
    pub(crate) fn count_below(&self, wildcard: &str) -> usize {
        self.below.get(wildcard).map_or(0, |it| it.values().map(Vec::len).sum())
    }
}

pub(crate) fn is_wildcard(name: &str) -> bool {
    matches!(HostPattern::parse(name), HostPattern::Wildcard(_))
}

/// Let's Encrypt rejects an order with a name that a wildcard of the same order covers.
pub(crate) fn without_redundant(names: &[String]) -> Vec<String> {
    let is_redundant =
        |name: &str| certificate_wildcard(name).is_some_and(|it| names.contains(&it));
    names.iter().filter(|name| !is_redundant(name)).cloned().collect()
}
