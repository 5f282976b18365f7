//! Exact counts for a few routers, by which a change of the configuration is judged.
//!
//! Successes come from the statistics that are kept anyway. Only failures are passed to listeners.

use std::sync::{Arc, Weak};

use super::{Kind, Traffic};
use crate::Summary;

/// Called on the core of each counted request that has failed, so it must not block.
pub trait FailureListener: Send + Sync {
    fn failed(&self, summary: &Summary<'_>);
}

/// What this peer has counted for a router.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RouterCounts {
    /// Responses below 400. It restarts after an hour without requests.
    pub total_successes: u64,
    /// The period of the other counts: the last seconds if they had enough requests, or else the last minutes.
    pub seconds: u32,
    pub successes: u32,
    pub server_errors: u32,
    pub client_errors: u32,
}

impl Traffic {
    /// The listener is called until it is dropped.
    pub fn add_listener(&self, listener: &Weak<dyn FailureListener>) {
        self.listeners.each(|listeners| {
            listeners.retain(|listener| listener.strong_count() > 0);
            listeners.push(listener.clone());
        });
    }

    #[cold]
    pub(super) fn notify_listeners(&self, summary: &Summary<'_>) {
        self.listeners.local().retain(|listener| {
            listener.upgrade().inspect(|listener| listener.failed(summary)).is_some()
        });
    }

    /// The counts of each router of each group, including the requests that have just ended.
    pub fn router_counts<'a>(
        &self,
        groups: impl Iterator<Item = &'a [Arc<str>]>,
    ) -> Vec<Vec<RouterCounts>> {
        self.flush();
        let hours = self.hours();
        let routers = hours.names.get(Kind::Router as usize);
        let counts = |name: &Arc<str>| Some(routers?.get(name)?.counts(hours.now));
        groups.map(|names| names.iter().filter_map(counts).collect()).collect()
    }
}
