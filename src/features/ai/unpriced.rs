//! Use that a cost limit could not count, because it has no price.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_feature::{Diagnostic, Severity, Subject};
use tokio::time::Instant;
use tracing::warn;

use crate::bill::{Bill, Cost};

/// Clients choose the names of models.
const ENTRIES_MAX: usize = 256;
const LISTED_MAX: usize = 5;
/// Long enough for an operator to see what happened at night.
const LIFETIME: Duration = Duration::from_hours(24);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Gap {
    middleware: Arc<str>,
    target: Arc<str>,
    model: Arc<str>,
    tier: Arc<str>,
    unit: &'static str,
}

#[derive(Default)]
pub(crate) struct Unpriced {
    last_seen: Mutex<BTreeMap<Gap, Instant>>,
    /// Priced calls take no lock while it is false.
    has_any: AtomicBool,
}

impl Unpriced {
    /// Records the unpriced charges of `bill`, and forgets those that have a price now.
    pub(crate) fn observe(&self, middleware: &Arc<str>, target: &Arc<str>, bill: &Bill) {
        if !bill.has_unpriced() && !self.has_any.load(Relaxed) {
            return;
        }
        let mut all = self.last_seen.lock();
        for charge in &bill.charges {
            let unit = charge.unit.name();
            let gap = Gap {
                middleware: middleware.clone(),
                target: target.clone(),
                model: charge.model.clone(),
                tier: charge.tier.clone(),
                unit,
            };
            let is_new = all.remove(&gap).is_none();
            if charge.cost == Cost::Unpriced && all.len() < ENTRIES_MAX {
                all.insert(gap, Instant::now());
                if is_new {
                    warn!(%middleware, ai_target = %target, model = &*charge.model, unit, "a cost limit does not count use without a price");
                }
            }
        }
        self.has_any.store(!all.is_empty(), Relaxed);
    }

    /// One for each middleware.
    pub(crate) fn problems(&self) -> Vec<Diagnostic> {
        let mut all = self.last_seen.lock();
        all.retain(|_, seen| seen.elapsed() < LIFETIME);
        let mut gaps = BTreeMap::<String, Vec<String>>::new();
        for Gap { middleware, target, model, tier, unit } in all.keys() {
            let listed = gaps.entry(middleware.to_string()).or_default();
            if listed.len() < LISTED_MAX {
                listed.push(format!("`{unit}` of `{model:.128}` ({tier:.32}) at {target}"));
            }
        }
        let problem = |(middleware, listed): (String, Vec<String>)| Diagnostic {
            severity: Severity::Warn,
            kind: "ai_unpriced",
            title: format!("The cost limit of {middleware} misses use that has no price"),
            subject: Subject::Middleware(middleware),
            detail: format!("No price is known for {}.", listed.join(", ")),
            hint: "Give the model a `price` (`{input: 0}` if it is free), or list it in the limit's `prices`. \
                   `pontoon ai usage --by providerModel,tier,unit` lists the amounts.",
            grace: Duration::ZERO,
        };
        gaps.into_iter().map(problem).collect()
    }
}
