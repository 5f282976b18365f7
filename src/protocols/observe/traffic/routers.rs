//! The recent past of a few routers, against which a change of the configuration is judged.

use std::sync::Arc;

use super::{Kind, Traffic};

/// What this peer has counted for a router.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct RouterCounts {
    /// The period of the counts: the last seconds if they had enough requests, or else the last minutes.
    pub seconds: u32,
    pub successes: u32,
    pub server_errors: u32,
    pub client_errors: u32,
    /// Those of the successes with a status of 3xx.
    pub redirects: u32,
    pub duration_ms_p99: f64,
}

impl Traffic {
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
