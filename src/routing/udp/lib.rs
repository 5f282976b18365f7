//! Layer 4 over UDP: services. Sockets and sessions are in `entrypoint::udp`.
//!
//! Traefik v3: UDP.

mod activity;
pub mod options;
mod server;
mod service;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use pontoon_upstream::resolver::Name;
use tokio::time::timeout;

pub use pontoon_upstream::descriptors::is_local as is_local_error;
pub use server::{Lease, Server, ServerId};
pub use service::{BuildError, Candidates, Lookup, NoServer, Service, build};
pub use tunnel::Tunnel;

/// How long a session waits for a lookup before it uses the servers that have addresses already.
const LOOKUP_GRACE: Duration = Duration::from_millis(250);
/// How long it waits if there are none.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

/// A UDP router that works.
pub struct Route {
    /// `name@provider`
    pub name: Arc<str>,
    pub service: Arc<dyn Service>,
}

impl Route {
    /// The server for a session. An ejected one is chosen only if there is no other.
    pub async fn choose(&self, excluded: &[ServerId]) -> Option<Server> {
        let pick = || match self.service.pick(Candidates::Working, excluded) {
            Err(NoServer::Unavailable) => self.service.pick(Candidates::All, excluded),
            decided => decided,
        };
        let mut names = Vec::new();
        self.service.unresolved_names(&mut names);
        if names.is_empty() {
            return pick().ok();
        }
        let waiting = async {
            let pending = names.iter().filter(|name| name.peek().is_pending);
            let pending: Vec<_> = pending.map(Name::resolve).collect();
            drop(timeout(LOOKUP_GRACE, join_all(pending)).await);
            let mut lookups: Vec<_> = names.iter().map(Name::resolve).collect();
            loop {
                match pick() {
                    Err(NoServer::Unavailable) if !lookups.is_empty() => {}
                    decided => return decided.ok(),
                }
                lookups = select_all(lookups).await.2;
            }
        };
        Box::pin(timeout(LOOKUP_TIMEOUT, waiting)).await.ok()?
    }
}
