//! The budget of a plan (a compiled configuration): rejects, before anything is built, objects that would make the plan
//! too large or too deep. For example, a provider with thousands of huge regular expressions must not exhaust the
//! memory.
//!
//! All peers must reject the same objects, so the decision depends only on the configuration and the settings. Memory
//! is estimated instead of measured, and nesting is computed from the references in the configuration instead of being
//! observed while the objects are built.
//!
//! A rejected object is treated like an object that does not decode. For example, if an authentication middleware is
//! rejected, its routers do not serve requests without it.
//!
//! `budget/estimate.rs` estimates each object, `budget/nesting.rs` checks depth and fan-out, and `budget/rejection.rs`
//! removes what exceeds a limit.
//!
//! Some middlewares, such as `rateLimit`, allocate state for each *use*: each router or service that lists them. So the
//! plan's memory is that of all objects, plus each middleware's uses times its bytes per use.
//!
//! A [`Source`] holds the decoded objects (routers, services and so on) of one provider. A qualified name includes the
//! provider, as in `whoami@docker`.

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

use self::estimate::{Estimable, Estimate, Estimator};
use self::nesting::{Graph, Nesting, ObjectId};
use self::rejection::ExceededLimit;
use crate::settings::Settings;
use crate::source::{INTERNAL, Source, Sources};
use crate::validation::PROBE_PROVIDER;

/// The limits from the section `plan` of the startup configuration.
#[derive(Debug, Clone, Copy)]
pub struct Budget {
    /// The limit on the estimated memory of all objects.
    pub memory: ByteSize,
    /// How deep services and middlewares may be nested. It is at most [`Self::DEPTH_MAX`].
    pub depth: usize,
    /// How many services and middlewares one object may expand to.
    pub fan_out: u64,
}

impl Budget {
    /// Building a service and handling a request both recurse, and this many levels fit on a thread's stack.
    pub const DEPTH_MAX: usize = 128;
}

/// Estimates the memory that one entry of a document takes by itself: its JSON, and the object built from it.
pub fn entry_bytes(settings: &Settings, provider: &str, key: &str, bytes: &[u8]) -> u64 {
    let source = Source::default().with([(key, Some(bytes))]);
    let estimator = Estimator::new(settings);
    let mut total = bytes.len() as u64;
    // Comparing with an empty source visits the one object, whatever its kind.
    visit_changes(&Source::default(), &source, &mut |_, _, [_, new]| {
        total += new.map_or(0, |object| estimator.estimate(provider, object).bytes);
    });
    total
}

/// The running totals of the budget, so that a change within it does not visit the other objects.
#[derive(Clone, Default)]
pub(crate) struct BudgetTotals {
    /// The sources as they are configured, including the rejected objects.
    configured: Sources,
    /// The sum of [`Estimate::bytes`].
    bytes: u64,
    /// The sum of [`Estimate::uses`]: how often each middleware is used, by qualified name.
    uses: Map<Arc<str>, u64>,
    /// The references between services and middlewares.
    graph: Graph,
    /// The result of analyzing `graph`: the objects that nest too far, and each middleware's bytes per use. The
    /// analysis is repeated only when `graph` changes.
    nesting: Arc<Nesting>,
}

impl BudgetTotals {
    /// Returns the totals for `sources`. Only the objects that have changed are estimated.
    pub(crate) fn updated(&self, sources: &Sources, settings: &Settings) -> Self {
        let mut next = Self { configured: sources.clone(), ..self.clone() };
        let estimator = Estimator::new(settings);
        let empty = Arc::default();
        let providers: BTreeSet<_> = self.configured.keys().chain(sources.keys()).collect();
        for provider in providers.into_iter().filter(|provider| is_budgeted(provider)) {
            let [old, new] =
                [&self.configured, sources].map(|sources| sources.get(provider).unwrap_or(&empty));
            visit_changes(old, new, &mut |kind, name, objects| {
                // Replace the object's old estimate by its new one. A side on which it does not exist counts as zero.
                let [old, new] = objects.map(|object| {
                    object.map_or_default(|object| estimator.estimate(provider, object))
                });
                next.update_totals(&old, u64::saturating_sub);
                next.update_totals(&new, u64::saturating_add);
                // `node` is the object's entry in `graph`: its references, and its bytes per use.
                if old.node != new.node {
                    let id = ObjectId::defined(kind, name, provider);
                    match new.node {
                        Some(node) => next.graph.insert(id, Arc::new(node)),
                        None => next.graph.remove(&id),
                    };
                }
            });
        }

        // `is_copy_of` is true if the graph is still an unmodified clone.
        if !next.graph.is_copy_of(&self.graph) {
            next.nesting = Arc::new(Nesting::analyze(&next.graph, settings.budget));
        }
        next
    }

    /// Returns the sources without the objects that exceed the budget. `previous` is what this function returned for
    /// the last plan.
    pub(crate) fn sources_within_budget(&self, settings: &Settings, previous: &Sources) -> Sources {
        let ByteSize(memory_max) = settings.budget.memory;
        let mut rejected = self.nesting.rejected.clone();
        if self.total_bytes() > memory_max {
            rejected.extend(
                self.select_over_memory(settings).into_iter().map(|id| (id, ExceededLimit::Memory)),
            );
        }
        rejection::remove_rejected(
            &self.configured,
            &self.graph,
            &rejected,
            settings.budget,
            previous,
        )
    }

    /// Adds an estimate to the totals or subtracts it, depending on `operation`.
    fn update_totals(&mut self, estimate: &Estimate, operation: fn(u64, u64) -> u64) {
        self.bytes = operation(self.bytes, estimate.bytes);
        for (name, times) in &estimate.uses {
            match operation(self.uses.get(name).copied().unwrap_or(0), *times) {
                0 => self.uses.remove(name),
                sum => self.uses.insert(name.clone(), sum),
            };
        }
    }

    /// Returns the estimated memory of the plan: the objects themselves, plus what middlewares allocate for each use.
    fn total_bytes(&self) -> u64 {
        let per_use = self.nesting.bytes_per_use.iter();
        let used =
            per_use.filter_map(|(name, bytes)| Some(self.uses.get(name)?.saturating_mul(*bytes)));
        used.fold(self.bytes, u64::saturating_add)
    }

    /// Selects the objects to reject for memory. It repeatedly takes the largest object of the largest provider until
    /// the rest fits, so that one provider cannot displace the others.
    fn select_over_memory(&self, settings: &Settings) -> Vec<ObjectId> {
        // List each provider's objects by size, and order the providers by their sums. Objects that are already
        // rejected for their nesting take no memory.
        let estimator = Estimator::new(settings);
        let mut providers = BTreeMap::new();
        let mut total = 0;
        for (provider, source) in
            self.configured.iter().filter(|(provider, _)| is_budgeted(provider))
        {
            let mut objects = Vec::new();
            visit_changes(&Source::default(), source, &mut |kind, name, [_, object]| {
                let id = ObjectId::defined(kind, name, provider);
                if let Some(object) = object
                    && !self.nesting.rejected.contains_key(&id)
                {
                    objects.push((self.bytes_with_uses(&estimator.estimate(provider, object)), id));
                }
            });
            objects.sort_unstable();
            let sum: u128 = objects.iter().map(|(bytes, _)| bytes).sum();
            total += sum;
            providers.insert((sum, provider), objects);
        }

        // Both collections are in ascending order, so `pop_last` gives the largest provider, and `pop` its largest
        // object.
        let ByteSize(memory_max) = settings.budget.memory;
        let mut rejected = Vec::new();
        while total > u128::from(memory_max)
            && let Some(((sum, provider), mut objects)) = providers.pop_last()
            && let Some((bytes, id)) = objects.pop()
        {
            total -= bytes;
            rejected.push(id);
            providers.insert((sum - bytes, provider), objects);
        }
        rejected
    }

    /// Returns an object's own memory, plus what the middlewares that it uses allocate for it.
    fn bytes_with_uses(&self, estimate: &Estimate) -> u128 {
        let used = estimate.uses.iter().filter_map(|(name, times)| {
            Some(u128::from(self.nesting.bytes_per_use.get(name)?.saturating_mul(*times)))
        });
        u128::from(estimate.bytes) + used.sum::<u128>()
    }
}

/// Whether a provider's objects count toward the budget. Internal objects do not, because they differ between peers.
/// Neither do the temporary objects of [`PROBE_PROVIDER`], which the validation of a write adds to its trial
/// compilation and which are never stored.
fn is_budgeted(provider: &str) -> bool {
    provider != INTERNAL && provider != PROBE_PROVIDER
}

/// A callback that gets an object's kind and name, and its old and new options. `None` means that it does not exist.
type Visitor<'a> = dyn FnMut(&'static str, &str, [Option<&dyn Estimable>; 2]) + 'a;

// Defines `visit_changes`, with one loop for each kind of object that `for_all_kinds!` lists.
macro_rules! define_visit_changes {
    ($($kind:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
        /// Calls `visit` for each object that differs between `old` and `new`.
        fn visit_changes(old: &Source, new: &Source, visit: &mut Visitor<'_>) {
            $(for found in old.$source.differences(&new.$source, Arc::ptr_eq) {
                let objects = [found.old, found.new].map(|side| side.map(|arc| &**arc as &dyn Estimable));
                visit($kind, found.key, objects);
            })*
        }
    };
}

for_all_kinds!(define_visit_changes);
