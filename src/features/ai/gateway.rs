//! What the AI gateway of one peer knows beyond any plan.

use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_limits::quota::Budgets;

use super::cache::Cache;
use super::keys::StoredKeys;
use super::keys::audience::Audiences;
use super::objects;
use super::peers::KeySource;
use super::statistics::Statistics;
use super::targets::Targets;
use super::unpriced::Unpriced;
use super::usage::Ledger;

/// All of it is empty until something uses it. `peers` keeps it in line with the other peers.
#[derive(Default)]
pub struct Gateway {
    pub audiences: Audiences,
    pub budgets: Arc<Budgets>,
    pub cache: Cache,
    pub keys: arc_swap::ArcSwap<StoredKeys>,
    pub statistics: Statistics,
    pub targets: Targets,
    /// `None` until the feature has started.
    pub(crate) key_source: Mutex<Option<KeySource>>,
    pub(crate) objects: objects::Store,
    pub(crate) ledger: Ledger,
    pub(crate) unpriced: Unpriced,
}
