//! Certificates of resolvers. They are looked up at each handshake instead of being compiled into the plan, because there may
//! be hundreds of thousands, and they change without the configuration.

use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, watch};

use super::certificate::Pair;

/// The longest that a handshake waits for an on-demand certificate.
pub const WAIT_MAX: Duration = Duration::from_secs(45);

/// Where the certificates of resolvers are found.
pub trait Listing {
    /// Those that list exactly `name`, which may be `*.parent`; the best one comes first.
    fn listing(&self, name: &str) -> Vec<Candidate>;

    /// The IP addresses that they list, up to [`ADDRESSES_MAX`](crate::selection::ADDRESSES_MAX).
    fn addresses(&self) -> Vec<IpAddr>;
}

/// The certificates of resolvers, and the way to request more.
pub trait Issued: Listing + Debug + Send + Sync {
    fn is_on_demand(&self) -> bool;

    /// Requests a certificate for `name`, which has none or needs a better one. `None` if there is nothing to wait for.
    fn demand(&self, name: &str) -> Option<Pending>;
}

/// A certificate that could be served for a name.
#[derive(Debug, Clone)]
pub struct Candidate {
    pub pair: Arc<Pair>,
    pub flaws: Flaws,
}

/// Why a certificate is served only while there is no better one. Less is better, so the gravest flaw comes first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flaws {
    pub is_revoked: bool,
    pub is_staging: bool,
    /// The name is wanted from another resolver or CA.
    pub is_superseded: bool,
}

impl Flaws {
    /// A staging certificate needs none while it is what the configuration wants.
    pub fn needs_replacement(self) -> bool {
        self.is_revoked || self.is_superseded
    }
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
