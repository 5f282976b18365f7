//! What the AI gateway of one peer knows beyond any plan.

use super::accounts::Budgets;
use super::cache::Cache;
use super::keys::Keys;
use super::statistics::Statistics;
use super::targets::Targets;

/// All of it is empty until something uses it. `control::ai` keeps it in line with the other peers.
#[derive(Default)]
pub(crate) struct Gateway {
    pub(crate) budgets: Budgets,
    pub(crate) cache: Cache,
    pub(crate) keys: arc_swap::ArcSwap<Keys>,
    pub(crate) statistics: Statistics,
    pub(crate) targets: Targets,
}
