//! Providers: where dynamic configuration comes from. One file or directory each.

#![cfg_attr(
    not(all(feature = "catalogs", feature = "docker", feature = "stores")),
    allow(dead_code, unreachable_pub, reason = "some parts are for what this build leaves out")
)]

pub mod compose;
pub mod file;
pub mod http;
pub mod kubernetes_options;
pub mod rest;

// Shared by several providers.
mod agent;
#[cfg(feature = "catalogs")]
mod catalog;
mod consul;
mod environment;
mod follow;
mod heartbeat;
mod invalid_objects;
pub mod labels;
#[cfg(feature = "catalogs")]
mod listing;
pub mod replicas;
pub mod retention;
pub mod retry;
pub mod source_errors;
mod updates;

// Without its feature, a provider keeps its options, so that the missing feature can be reported.
#[cfg(feature = "docker")]
pub mod docker;
#[cfg(not(feature = "docker"))]
#[path = "docker/options.rs"]
pub mod docker;

#[cfg(feature = "docker")]
pub mod swarm;
#[cfg(not(feature = "docker"))]
#[path = "swarm/options.rs"]
pub mod swarm;

#[cfg(feature = "catalogs")]
pub mod consul_catalog;
#[cfg(not(feature = "catalogs"))]
#[path = "consul_catalog/options.rs"]
pub mod consul_catalog;

#[cfg(feature = "catalogs")]
pub mod ecs;
#[cfg(not(feature = "catalogs"))]
#[path = "ecs/options.rs"]
pub mod ecs;

#[cfg(feature = "catalogs")]
pub mod nomad;
#[cfg(not(feature = "catalogs"))]
#[path = "nomad/options.rs"]
pub mod nomad;

#[cfg(feature = "stores")]
pub mod kv;
#[cfg(not(feature = "stores"))]
#[path = "kv/options.rs"]
pub mod kv;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_state::{Document, Map, Value};
use serde::Serialize;
use tokio_util::sync::CancellationToken;

pub use updates::{Health, Intake, Sent, Update, Updates, probe};

/// One provider's whole configuration as entries: key such as `http/routers/NAME`, value canonical JSON.
pub type Entries = Map<Arc<str>, Value>;

/// Why a provider has stopped. It is logged, and the other providers continue.
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    /// The source cannot be used at all, so that watching it is of no use.
    #[error("{0}")]
    Source(String),
    /// The receiver of updates is gone.
    #[error("the control loop has stopped")]
    Ended,
}

/// A source of dynamic configuration. The leader runs it, where all peers could see it. It sends whole configurations: comparing, throttling and publishing are not
/// its business.
#[async_methods]
pub trait Provider: Send + Sync {
    /// As in `NAME@provider`.
    fn name(&self) -> &'static str;

    /// Whether it runs on every peer of a cluster, and sends an [inventory](replicas::inventory) instead of a configuration.
    fn is_local(&self) -> bool {
        false
    }

    /// Receives the document of earlier leaders, before the provider runs for the cluster. A part of the source that this peer
    /// cannot read keeps its active version.
    async fn resume(&self, _active: &Arc<Document>) {}

    /// Watches the source and sends its configuration, until `stop` is cancelled.
    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError>;

    /// A digest of what this peer sees of the source now; `None` where it sees nothing.
    async fn digest(&self) -> Option<String>;

    /// Shares memory with the provider's replicated document, instead of keeping a second copy.
    async fn share(&self, _document: &Arc<Document>) {}

    /// Where the entry of a key is written, as far as this peer knows. Blocks.
    fn place(&self, _key: &str) -> Option<Place> {
        None
    }
}

/// A place in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Place {
    pub file: String,
    /// From 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
}

/// The providers of this peer. Clones share them.
#[derive(Clone, Default)]
pub struct Providers(Arc<Mutex<Vec<Arc<dyn Provider>>>>);

impl Providers {
    pub fn set(&self, all: &[Arc<dyn Provider>]) {
        *self.0.lock() = all.to_vec();
    }

    /// Where an object of a provider is written. Blocks.
    pub fn place(&self, provider: &str, key: &str) -> Option<Place> {
        let known = self.0.lock().iter().find(|known| known.name() == provider)?.clone();
        known.place(key)
    }
}

/// One provider for each namespace, named after it; without any, one with the plain name.
fn each_namespace<T>(
    name: &'static str,
    namespaces: &[String],
    build: impl Fn(&'static str, &str) -> T,
) -> Vec<T> {
    if namespaces.is_empty() {
        return vec![build(name, "")];
    }
    let named = |namespace: &String| build(interned(format!("{name}-{namespace}")), namespace);
    namespaces.iter().map(named).collect()
}

/// Leaks each name once, however often its provider is built.
fn interned(name: String) -> &'static str {
    static NAMES: Mutex<BTreeMap<String, &'static str>> = Mutex::new(BTreeMap::new());
    NAMES.lock().entry(name).or_insert_with_key(|name| name.clone().leak())
}

/// Converts a configuration into entries, reusing the memory of equal ones in `last`.
pub fn entries_after(last: &Entries, new: BTreeMap<String, Vec<u8>>) -> Entries {
    let mut entries = last.clone();
    for key in last.keys().filter(|key| !new.contains_key(&***key)) {
        entries.remove(&**key);
    }
    for (key, bytes) in new {
        if entries.get(key.as_str()).is_none_or(|known| **known != *bytes) {
            entries.insert(key.into(), bytes.into());
        }
    }
    entries
}

/// Equal for equal entries, which come in the order of their keys.
pub fn digest_of<'a>(entries: impl Iterator<Item = (&'a str, &'a [u8])>) -> String {
    use sha2::Digest as _;

    let add = |hash: sha2::Sha256, (key, value)| {
        hash.chain_update(key).chain_update([0]).chain_update(value).chain_update([0])
    };
    let hash = entries.fold(sha2::Sha256::new(), add).finalize();
    pontoon_base::hex::lower(hash.get(..8).unwrap_or(&hash))
}
