//! Follows routers across a change, whatever they are called, and finds the requests that the change has shut out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{active, matches_alike, service_name, service_options};
use crate::Compiled;
use crate::routers::compiled::Kept;
use crate::source::Objects;

pub(super) struct Succession<'a> {
    before: &'a Compiled,
    after: &'a Compiled,
    /// The new written name of each renamed router.
    pub(super) renamed: BTreeMap<Arc<str>, Arc<str>>,
}

impl<'a> Succession<'a> {
    /// A new router succeeds a deleted one that had its rule, or else its service.
    pub(super) fn new(before: &'a Compiled, after: &'a Compiled) -> Self {
        let (mut deleted, mut added) = (only_in(before, after), only_in(after, before));
        let mut renamed = BTreeMap::new();
        let keys: [fn(&Kept) -> String; 2] =
            [|it| it.report.options.rule.to_string(), service_name];
        for key in keys {
            let key = |it: &Kept| (key(it), it.report.options.tls.is_some());
            let mut candidates: BTreeMap<_, _> =
                added.iter().map(|(name, it)| (key(it), name.clone())).collect();
            deleted.retain(|name, old| {
                let Some(new) = candidates.remove(&key(old)) else { return true };
                added.remove(&new);
                renamed.insert(name.clone(), new);
                false
            });
        }
        Self { before, after, renamed }
    }

    /// What `old` has become, with the copies that entry points make. Empty if it is deleted.
    pub(super) fn successors(&self, old: &Kept) -> Vec<&'a Arc<Kept>> {
        self.after.memory.routers.of(self.renamed.get(old.origin()).unwrap_or(old.origin()))
    }

    /// Whether its successor gets only some of its requests.
    pub(super) fn is_narrowed(&self, old: &Kept) -> bool {
        let successors = self.successors(old);
        let Some(new) = successors.first() else { return false };
        let had = entry_points(&self.before.memory.routers.of(old.origin()));
        let has = entry_points(&successors);
        let parents = &new.report.options.parent_refs;
        (!has.is_empty() && has.len() < had.len() && has.is_subset(&had))
            || (!parents.is_empty() && *parents != old.report.options.parent_refs)
            || new.rule.as_ref().zip(old.rule.as_ref()).is_some_and(|(new, old)| new.narrows(old))
    }

    /// Whether all requests of a deleted router now match a changed one, or one with the same service.
    fn is_merged(&self, old: &Kept) -> bool {
        active(self.after).any(|new| {
            listens_like(new, old)
                && (!matches_alike(new, self.before) || service_name(new) == service_name(old))
                && new
                    .rule
                    .as_ref()
                    .zip(old.rule.as_ref())
                    .is_some_and(|(new, old)| new.covers(old))
        })
    }
}

/// Describes how going from `current` back to `former` would serve requests that are shut out now.
pub fn reopened_route(current: &Compiled, former: &Compiled) -> Option<String> {
    let succession = Succession::new(former, current);
    let widened = active(former).filter(|old| !matches_alike(old, current)).find_map(|old| {
        let name = old.origin();
        if succession.successors(old).is_empty() {
            (!succession.is_merged(old)).then(|| format!("restore the deleted router {name}"))
        } else {
            succession.is_narrowed(old).then(|| format!("widen the narrowed router {name}"))
        }
    });
    let unblocked = || {
        let blocked_before = |new: &Kept| {
            let old = former.memory.routers.get(&new.name);
            matches_alike(new, former) && old.is_some_and(|old| blocks(former, old))
        };
        let router = active(current).find(|new| blocks(current, new) && !blocked_before(new))?;
        Some(format!("serve what the router {} blocks", router.origin()))
    };
    widened.or_else(unblocked).or_else(|| reopened_stream(current, former))
}

/// Whether `new` is evaluated wherever `old` was.
pub(super) fn listens_like(new: &Kept, old: &Kept) -> bool {
    let (new, old) = (&new.report, &old.report);
    new.options.tls.is_some() == old.options.tls.is_some()
        && new.options.parent_refs == old.options.parent_refs
        && old.using.iter().all(|name| new.using.contains(name))
}

/// Whether it is written to respond with an error.
fn blocks(compiled: &Compiled, router: &Kept) -> bool {
    let options = &router.report.options;
    let respond = service_options(compiled, router).and_then(|it| it.respond.as_ref());
    respond.is_some_and(|it| it.status >= 400)
        || (options.service == "noop@internal" && options.middlewares.is_empty())
}

fn reopened_stream(current: &Compiled, former: &Compiled) -> Option<String> {
    former.memory.sources.iter().find_map(|(provider, old)| {
        let new = current.memory.sources.get(provider).cloned().unwrap_or_default();
        let tcp = without_equal(&old.tcp_routers, &new.tcp_routers, |old, new| {
            (&old.rule, &old.entry_points) == (&new.rule, &new.entry_points)
        });
        let udp = without_equal(&old.udp_routers, &new.udp_routers, |old, new| {
            old.entry_points == new.entry_points
        });
        Some(format!("restore the former route of the router {}@{provider}", tcp.or(udp)?))
    })
}

/// A changed or deleted object of `old` to which none of `new` is equal.
fn without_equal<T: PartialEq>(
    old: &Objects<T>,
    new: &Objects<T>,
    is_equal: fn(&T, &T) -> bool,
) -> Option<Arc<str>> {
    super::changed(old, new, |old, _| !new.values().any(|new| is_equal(old, new)))
}

/// By their written names.
fn only_in<'a>(compiled: &'a Compiled, other: &Compiled) -> BTreeMap<Arc<str>, &'a Kept> {
    let others = &other.memory.routers;
    let unique = active(compiled)
        .filter(|it| others.get(&it.name).is_none() && others.of(it.origin()).is_empty());
    unique.map(|it| (it.origin().clone(), it)).collect()
}

fn entry_points<'a>(copies: &[&'a Arc<Kept>]) -> BTreeSet<&'a str> {
    copies.iter().flat_map(|it| it.report.using.iter()).map(|name| &**name).collect()
}
