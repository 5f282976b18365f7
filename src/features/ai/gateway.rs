//! What the AI gateway of one peer knows beyond any plan.

use std::sync::Arc;

use pontoon_limits::quota::Budgets;

use super::cache::Cache;
use super::keys::Keys;
use super::statistics::Statistics;
use super::targets::Targets;
use super::usage::Ledger;

/// All of it is empty until something uses it. `peers` keeps it in line with the other peers.
#[derive(Default)]
pub struct Gateway {
    pub budgets: Arc<Budgets>,
    pub cache: Cache,
    pub keys: arc_swap::ArcSwap<Keys>,
    pub statistics: Statistics,
    pub targets: Targets,
    pub(crate) ledger: Ledger,
}
