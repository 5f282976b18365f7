//! The itemized bill of one attempt. Budgets, the log, metrics and reports are all derived from it.

use std::sync::Arc;

use pontoon_ai_formats::{Unit, Usage};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cost {
    /// In [`PARTS`](crate::price::PARTS).
    Priced(u64),
    Free,
    /// No price is known.
    Unpriced,
}

impl Cost {
    pub(crate) fn parts(self) -> u64 {
        match self {
            Self::Priced(parts) => parts,
            Self::Free | Self::Unpriced => 0,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Charge {
    /// The model that has run.
    pub model: Arc<str>,
    /// `standard`, or the tiers that apply, joined by `+`.
    pub tier: Arc<str>,
    pub unit: Unit,
    pub amount: u64,
    pub cost: Cost,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Bill {
    /// The model that has answered.
    pub model: Arc<str>,
    pub tier: Arc<str>,
    /// Iterations may repeat a model and unit.
    pub charges: Vec<Charge>,
    /// The tokens of all charges.
    pub usage: Usage,
    /// The provider's final count has not arrived.
    pub is_estimate: bool,
}

impl Bill {
    /// The sum of the charges that have a price.
    pub(crate) fn cost(&self) -> u64 {
        self.charges.iter().map(|charge| charge.cost.parts()).fold(0, u64::saturating_add)
    }

    pub(crate) fn has_unpriced(&self) -> bool {
        self.charges.iter().any(|charge| charge.cost == Cost::Unpriced)
    }

    /// `None` instead of a zero that is only due to missing prices.
    pub(crate) fn known_cost(&self) -> Option<u64> {
        Some(self.cost()).filter(|cost| *cost > 0 || !self.has_unpriced())
    }
}
