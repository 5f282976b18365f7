//! The budget of a plan: rejects, before anything is built, objects that would make it too large or too deep.
//!
//! The decision depends only on the documents and the settings. It uses estimates instead of the allocator's numbers, and the
//! references as they are written instead of the order of building, so all peers reject the same objects. A rejected object is
//! treated like one that does not decode, which keeps guarded routes closed.

mod estimate;
mod nesting;
mod pattern;
mod rejection;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::size::ByteSize;
use pontoon_dynamic::for_all_kinds;
use pontoon_state::Map;

use self::estimate::{Estimate, Estimator, Object};
use self::nesting::{Graph, Id, Nesting};
use self::rejection::Excess;
use crate::settings::Settings;
use crate::source::{INTERNAL, Source, Sources};
use crate::validation::PROBE;

/// The limits of the startup options `plan`.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    pub memory: ByteSize,
    /// At most [`Self::DEPTH_MAX`].
    pub depth: usize,
    pub fan_out: u64,
}

impl Budget {
    /// Building a service and handling a request both recurse, and this many levels fit on a thread's stack.
    pub const DEPTH_MAX: usize = 128;
}

/// The estimated memory of one entry of a document by itself.
pub fn entry_bytes(settings: &Settings, provider: &str, key: &str, bytes: &[u8]) -> u64 {
    let source = Source::default().with([(key, Some(bytes))]);
    let (estimator, mut total) = (Estimator::new(settings), bytes.len() as u64);
    differences(&Source::default(), &source, &mut |_, _, [_, new]| {
        total += new.map_or(0, |object| estimator.estimate(provider, object).bytes);
    });
    total
}

/// Running totals, so that a change within the budget does not visit the other objects.
#[derive(Clone, Default)]
pub(crate) struct Ledger {
    /// Includes the rejected objects.
    written: Sources,
    /// The sum of [`Estimate::bytes`].
    bytes: u64,
    /// The sum of [`Estimate::uses`].
    uses: Map<Arc<str>, u64>,
    graph: Graph,
    nesting: Arc<Nesting>,
}

impl Ledger {
    pub(crate) fn updated(&self, sources: &Sources, settings: &Settings) -> Self {
        let mut next = Self { written: sources.clone(), ..self.clone() };
        let (estimator, empty) = (Estimator::new(settings), Arc::default());
        let providers: BTreeSet<_> = self.written.keys().chain(sources.keys()).collect();
        for provider in providers.into_iter().filter(|provider| counts(provider)) {
            let [old, new] =
                [&self.written, sources].map(|all| all.get(provider).unwrap_or(&empty));
            differences(old, new, &mut |kind, name, objects| {
                let [old, new] = objects
                    .map(|it| it.map(|it| estimator.estimate(provider, it)).unwrap_or_default());
                next.count(&old, u64::saturating_sub);
                next.count(&new, u64::saturating_add);
                if old.node != new.node {
                    let id = Id::of(kind, name, provider);
                    match new.node {
                        Some(node) => next.graph.insert(id, Arc::new(node)),
                        None => next.graph.remove(&id),
                    };
                }
            });
        }
        if !next.graph.is_copy_of(&self.graph) {
            next.nesting = Arc::new(Nesting::of(&next.graph, settings.budget));
        }
        next
    }

    /// The sources without what exceeds the budget. `previous` is the result for the last plan.
    pub(crate) fn admitted(&self, settings: &Settings, previous: &Sources) -> Sources {
        let mut rejected = self.nesting.rejected.clone();
        if self.total() > settings.budget.memory.0 {
            rejected.extend(self.over_memory(settings).into_iter().map(|id| (id, Excess::Memory)));
        }
        rejection::apply(&self.written, &self.graph, &rejected, settings.budget, previous)
    }

    fn count(&mut self, estimate: &Estimate, step: fn(u64, u64) -> u64) {
        self.bytes = step(self.bytes, estimate.bytes);
        for (name, times) in &estimate.uses {
            match step(self.uses.get(name).copied().unwrap_or(0), *times) {
                0 => self.uses.remove(name),
                sum => self.uses.insert(name.clone(), sum),
            };
        }
    }

    fn total(&self) -> u64 {
        let per_use = self.nesting.bytes_per_use.iter();
        let used =
            per_use.filter_map(|(name, bytes)| Some(self.uses.get(name)?.saturating_mul(*bytes)));
        used.fold(self.bytes, u64::saturating_add)
    }

    /// Takes the largest object of the largest provider until the rest fits, so that one provider cannot displace the others.
    fn over_memory(&self, settings: &Settings) -> Vec<Id> {
        let (estimator, mut providers, mut total) = (Estimator::new(settings), BTreeMap::new(), 0);
        for (provider, source) in self.written.iter().filter(|(provider, _)| counts(provider)) {
            let mut objects = Vec::new();
            differences(&Source::default(), source, &mut |kind, name, [_, object]| {
                let id = Id::of(kind, name, provider);
                if let Some(object) = object.filter(|_| !self.nesting.rejected.contains_key(&id)) {
                    objects.push((self.with_uses(&estimator.estimate(provider, object)), id));
                }
            });
            objects.sort_unstable();
            let sum: u128 = objects.iter().map(|(bytes, _)| bytes).sum();
            total += sum;
            providers.insert((sum, provider), objects);
        }
        let mut rejected = Vec::new();
        while total > u128::from(settings.budget.memory.0)
            && let Some(((sum, provider), mut objects)) = providers.pop_last()
            && let Some((bytes, id)) = objects.pop()
        {
            total -= bytes;
            rejected.push(id);
            providers.insert((sum - bytes, provider), objects);
        }
        rejected
    }

    fn with_uses(&self, estimate: &Estimate) -> u128 {
        let used = estimate.uses.iter().filter_map(|(name, times)| {
            Some(u128::from(self.nesting.bytes_per_use.get(name)?.saturating_mul(*times)))
        });
        u128::from(estimate.bytes) + used.sum::<u128>()
    }
}

/// Internal objects differ between peers, and probes are never stored.
fn counts(provider: &str) -> bool {
    provider != INTERNAL && provider != PROBE
}

/// Takes the kind and name of an object, and its old and new options.
type Visitor<'a> = dyn FnMut(&'static str, &str, [Option<&dyn Object>; 2]) + 'a;

macro_rules! differences {
    ($($kind:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
        fn differences(old: &Source, new: &Source, visit: &mut Visitor<'_>) {
            $(for found in old.$source.differences(&new.$source, Arc::ptr_eq) {
                let objects = [found.old, found.new].map(|it| it.map(|it| &**it as &dyn Object));
                visit($kind, found.key, objects);
            })*
        }
    };
}

for_all_kinds!(differences);
