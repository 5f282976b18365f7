//! Certificates of resolvers. They are looked up at each handshake instead of being compiled into the plan, because there may
//! be hundreds of thousands, and they change without the configuration.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, watch};

use super::certificate::Pair;

/// The longest that a handshake waits for an on-demand certificate.
pub const WAIT_MAX: Duration = Duration::from_secs(45);

/// Where the certificates of resolvers are found.
pub trait Issued: Debug + Send + Sync {
    /// Those that list exactly `name`, which may be `*.parent`; the one that expires last comes first.
    fn listing(&self, name: &str) -> Vec<Arc<Pair>>;

    fn is_on_demand(&self) -> bool;

    /// Requests a certificate for `name`, which has none. `None` if there is nothing to wait for.
    fn demand(&self, name: &str) -> Option<Pending>;
}

/// A handshake's wait for an on-demand certificate. It ends within [`WAIT_MAX`], with or without one.
#[derive(Debug)]
pub struct Pending {
    /// Its sender is dropped at the end.
    pub done: watch::Receiver<()>,
    /// Its place among the waiting handshakes.
    pub permit: OwnedSemaphorePermit,
}

impl Pending {
    pub fn is_over(&self) -> bool {
        self.done.has_changed().is_err()
    }

    pub async fn wait(mut self) {
        while self.done.changed().await.is_ok() {}
    }
}
