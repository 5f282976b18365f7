//! The Docker engines of a cluster.
//!
//! ```text
//! each peer's provider -> .docker-PEER (inventory) -> each peer's view, with its live engine -> its plan
//!                                                  -> the leader's merger -> docker, docker-PEER, and its state in .docker
//! ```
//!
//! With `runsOn: eachPeer` the view replaces the stored documents, which then serve only peers of 0.3.0, and a peer that has died
//! compiling. Either way the compiler gets ordinary documents, and knows nothing about hosts.

mod displaced;
mod legacy;
mod merger;
mod publisher;
mod state;
mod trial;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::{Document, Documents, Revision};
use pontoon_config::entry_key::entry_key;
use pontoon_provider::docker::RunsOn;
use pontoon_provider::replicas::inventory::{Engine, container_ids};
use pontoon_provider::replicas::{Conflicts, Context, Host, merge};
use pontoon_provider::retention::is_router;
use pontoon_service::{Owner, server_name};
use serde::Deserialize as _;
use serde_json::Value as Json;
use tokio::time::Instant;

pub(crate) use legacy::with_owned_entries;
pub use merger::Merger;
pub(crate) use publisher::publish;
pub use state::State;
pub(crate) use trial::Trial;
pub use view::View;
pub(crate) use view::{Inputs, Observer};

pub const PROVIDER: &str = "docker";
/// The feature level from which on peers publish inventories.
const LEVEL: u32 = 5;
/// Followed by the name of a peer.
const INVENTORY_PREFIX: &str = ".docker-";
/// Between two checks while time alone may change the result: a host is unreachable, or a name is reserved.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a peer must be unreachable, or lack the provider or its first inventory, before that counts.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The containers of one peer.
#[derive(Clone)]
struct Inventory {
    peer: String,
    engine: Engine,
    document: Arc<Document>,
}

impl Inventory {
    fn all(documents: &Documents) -> Vec<Self> {
        let inventory = |(name, document): (&String, &Arc<Document>)| {
            let peer = name.strip_prefix(INVENTORY_PREFIX)?.to_owned();
            Some(Self { peer, engine: Engine::stored(document)?, document: document.clone() })
        };
        documents.documents.iter().filter_map(inventory).collect()
    }

    fn is_each_peer(&self) -> bool {
        self.engine.runs_on == RunsOn::EachPeer
    }

    fn is_empty(&self) -> bool {
        container_ids(&self.document).next().is_none()
    }

    fn known_containers(&self) -> BTreeSet<String> {
        container_ids(&self.document).map(str::to_owned).collect()
    }

    /// Container IDs are random, so a common one shows a common engine, however each peer connects to it.
    fn overlaps(&self, other: &Self) -> bool {
        container_ids(&self.document).any(|id| other.document.entries.contains_key(id))
    }

    fn contradicts(&self, other: &Self) -> bool {
        !(self.overlaps(other) || (self.is_empty() && other.is_empty()))
    }
}

impl State {
    /// The peers with `runsOn: leader` whose containers are ignored, because they see another engine than [`Self::source`].
    /// With each, whether it has any.
    pub fn ignored_peers(&self, documents: &Documents) -> Vec<(String, bool)> {
        let all = Inventory::all(documents);
        let Some(source) = self.source_in(&all) else { return Vec::new() };
        let ignored = all.iter().filter(|it| {
            !it.is_each_peer() && !self.sharing.contains_key(&it.peer) && it.contradicts(source)
        });
        ignored.map(|it| (it.peer.clone(), !it.is_empty())).collect()
    }

    /// For `NAME@docker-PEER` of a kind such as `http/routers`: the merged object that it is part of.
    pub fn merged_name(&self, kind: &str, qualified: &str) -> Option<String> {
        let (name, provider) = qualified.rsplit_once('@')?;
        let peer = peer_of(provider).filter(|peer| self.each_peer.contains(*peer))?;
        let derived =
            self.conflicts.renamed.get(&entry_key(kind, name)).and_then(|it| it.get(peer));
        Some(format!("{}@{PROVIDER}", derived.map_or(name, String::as_str)))
    }

    /// The names that a server of `NAME@docker-PEER` and its service have after the merge.
    pub fn merged_server(
        &self,
        documents: &Documents,
        service: &str,
        server: &str,
    ) -> Option<(String, String)> {
        let (name, provider) = service.rsplit_once('@')?;
        ["http/services", "tcp/services", "udp/services"].into_iter().find_map(|kind| {
            let merged = self.merged_name(kind, service)?;
            let entry =
                documents.documents.get(provider)?.entries.get(entry_key(kind, name).as_str())?;
            // The bare address would also mean the replicas of other hosts.
            let object: Json = serde_json::from_slice(&entry.bytes).ok()?;
            object.pointer("/loadBalancer/servers")?.as_array()?.iter().find_map(|options| {
                let address = options.get("url").or_else(|| options.get("address"))?.as_str()?;
                let owner = options.get("owner").and_then(|it| Owner::deserialize(it).ok());
                let full = server_name(address, owner.as_ref());
                (server == address || server == full).then(|| (merged.clone(), full))
            })
        })
    }
}

/// The services and middlewares of one host, for references to `NAME@docker-PEER`.
fn of_peer(peer: &str, hosts: &[Host], context: Context<'_>) -> BTreeMap<String, Vec<u8>> {
    let context = Context { only_host: Some(peer), previous: &Conflicts::default(), ..context };
    let mut entries = merge(hosts, context).entries;
    entries.retain(|key, _| !is_router(key) && !key.starts_with("tls/"));
    entries
}

/// Whether containers that peers merge for themselves have changed after `revision`.
pub(crate) fn have_changed_since(documents: &Documents, revision: Revision) -> bool {
    Inventory::all(documents).iter().any(|it| it.is_each_peer() && it.document.revision > revision)
}

/// Whether `condition` has held in every call for [`SETTLING_TIME`].
fn has_lasted(since: &mut Option<Instant>, condition: bool) -> bool {
    *since = condition.then(|| since.unwrap_or_else(Instant::now));
    since.is_some_and(|since| since.elapsed() >= SETTLING_TIME)
}

fn has_reserved_name(conflicts: &Conflicts) -> bool {
    conflicts.has_expired_claim(u64::MAX)
}

/// `PEER` in `docker-PEER`.
fn peer_of(document: &str) -> Option<&str> {
    document.strip_prefix(PROVIDER)?.strip_prefix('-')
}
