//! The cached result of the last diagnosis.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pontoon_cluster::Revision;
use pontoon_compile::Report;
use tokio::time::Instant;

use super::finding::Findings;

/// What the last look has found.
#[derive(Default)]
pub(crate) struct Diagnosis {
    /// One look at a time.
    pub(super) running: tokio::sync::Mutex<()>,
    pub(super) last: Mutex<CachedFindings>,
}

#[derive(Default)]
pub(super) struct CachedFindings {
    pub(super) at: Option<Instant>,
    pub(super) found: Arc<Findings>,
    /// Since when each of them is known.
    pub(super) seen: HashMap<String, i64>,
    /// Peers that could be reached: with another number, what was found is old at once.
    pub(super) reachable: usize,
    /// What peers proxied by.
    pub(super) newest: Revision,
    /// What is wrong with objects depends on the plan alone.
    pub(super) of_plan: (Weak<Report>, Arc<Findings>),
}

impl Diagnosis {
    pub(super) fn last(&self) -> parking_lot::MutexGuard<'_, CachedFindings> {
        self.last.lock()
    }
}
