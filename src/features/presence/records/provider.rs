//! What the address records need from the client of a DNS provider.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use serde::{Deserialize, Serialize};

/// The A and AAAA records of one name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Published {
    pub addresses: BTreeSet<IpAddr>,
    /// The longest TTL that resolvers see, if it is known.
    pub ttl_seconds: Option<u32>,
}

/// One write. Its addresses are of one IP family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Add(BTreeSet<IpAddr>),
    Remove(BTreeSet<IpAddr>),
}

/// Why records cannot be read or changed. The message contains no credential.
#[derive(Debug)]
pub struct Failure {
    pub message: String,
    /// The provider has asked for at least this pause. It is zero for a rate limit that names no time.
    pub retry_after: Option<Duration>,
}

/// Chooses the steps for the records that have just been read.
pub type Decide<'a> = &'a (dyn Fn(&Published) -> Vec<Step> + Send + Sync);

#[async_methods]
pub trait Provider: Send + Sync {
    /// The time between two reads by the leader while nothing changes.
    fn read_interval(&self) -> Duration;

    /// Reads the records of `name`, carries out the steps of `decide` in their order until one fails, and returns what the
    /// provider has then. It takes a bounded time.
    async fn update(&self, name: &str, decide: Decide<'_>) -> Result<Published, Failure>;
}
