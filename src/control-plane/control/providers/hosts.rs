//! Combines the containers of all Docker engines in a cluster into one configuration. This file has what the submodules
//! share, and the translation of per-host names. The merge rules are in `pontoon_provider::replicas`.
//!
//! Each peer publishes an `Inventory` in the Raft log: its engine's containers, and the routers, services and
//! middlewares that their labels define. The leader's [`Merger`] merges the inventories into the document `docker`, and
//! stores its decisions as the [`State`]. The option `runsOn` decides which engines are served:
//!
//! - With `leader`, only one engine is served: that of the peer [`State::source`].
//! - With `eachPeer`, all are. The document `docker-PEER` then has the services and middlewares of one host alone, as
//!   `NAME@docker-PEER`. Each peer also merges the inventories for itself into a [`View`], in which it uses the current
//!   containers of its own engine. The peer serves that view instead of the merger's documents. Those documents are
//!   then only used by peers of release 0.3.0, and by a peer that has crashed while compiling.
//!
//! Either way the compiler gets ordinary documents, and knows nothing about hosts.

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
/// Peers publish inventories once the cluster has this feature level, which means that all of them can read these.
const INVENTORIES_LEVEL: u32 = 5;
/// The name of an inventory document is this prefix, followed by the name of its peer.
const INVENTORY_PREFIX: &str = ".docker-";
/// The time between two checks while time alone may change the result of a merge: a host is unreachable, or a name is
/// reserved for containers that are gone.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a peer must be unreachable, or lack the provider or its first inventory, before the merge reacts. A shorter
/// interruption changes no route.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// The stored containers of one peer, with the description of their engine.
#[derive(Clone)]
struct Inventory {
    peer: String,
    engine: Engine,
    document: Arc<Document>,
}

impl Inventory {
    /// Returns the inventories of all peers that have one.
    fn all_in(documents: &Documents) -> Vec<Self> {
        let inventory = |(name, document): (&String, &Arc<Document>)| {
            let peer = name.strip_prefix(INVENTORY_PREFIX)?.to_owned();
            Some(Self { peer, engine: Engine::read_stored(document)?, document: document.clone() })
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

    /// Whether both inventories have a container in common. Container IDs are random, so that proves a common engine,
    /// however each peer connects to it.
    fn shares_container_with(&self, other: &Self) -> bool {
        container_ids(&self.document).any(|id| other.document.entries.contains_key(id))
    }

    /// Whether the inventories appear to come from different engines: they share no container, and are not both empty.
    fn appears_to_be_other_engine(&self, other: &Self) -> bool {
        let has_containers = !self.is_empty() || !other.is_empty();
        has_containers && !self.shares_container_with(other)
    }
}

impl State {
    /// Returns the peers with `runsOn: leader` whose containers are ignored, because they see another engine than
    /// [`Self::source`]. Each name comes with whether that peer has any containers.
    pub fn ignored_peers(&self, documents: &Documents) -> Vec<(String, bool)> {
        let inventories = Inventory::all_in(documents);
        let Some(source) = self.source_in(&inventories) else { return Vec::new() };
        let ignored = inventories.iter().filter(|inventory| {
            // `sharing` has the peers that are known to use the source's engine.
            !inventory.is_each_peer()
                && !self.sharing.contains_key(&inventory.peer)
                && inventory.appears_to_be_other_engine(source)
        });
        ignored.map(|inventory| (inventory.peer.clone(), !inventory.is_empty())).collect()
    }

    /// Translates `NAME@docker-PEER` into the name of the merged object that contains it: `NAME@docker`, or
    /// `NAME-DIGEST@docker` if the merge has renamed that peer's object because a different one has the same name.
    /// `kind` is, for example, `http/routers`. Returns `None` if the name has another form, or the peer does not have
    /// `runsOn: eachPeer`.
    pub fn merged_name(&self, kind: &str, qualified: &str) -> Option<String> {
        let (name, provider) = qualified.rsplit_once('@')?;
        let peer = peer_of(provider).filter(|peer| self.each_peer.contains(*peer))?;
        let derived = self
            .conflicts
            .renamed
            .get(&entry_key(kind, name))
            .and_then(|by_peer| by_peer.get(peer));
        Some(format!("{}@{PROVIDER}", derived.map_or(name, String::as_str)))
    }

    /// Translates a service `NAME@docker-PEER` and one of its servers into the names that both have after the merge.
    /// `server` is an address or a full server name. Returns `None` if that host has no such service or server.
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
            // Find the server's full name. That includes its *owner*, the peer through which it is reached. The bare
            // address is not enough, because containers on other hosts may have the same address.
            let object: Json = serde_json::from_slice(&entry.bytes).ok()?;
            object.pointer("/loadBalancer/servers")?.as_array()?.iter().find_map(|options| {
                let address = options.get("url").or_else(|| options.get("address"))?.as_str()?;
                let owner = options.get("owner").and_then(|owner| Owner::deserialize(owner).ok());
                let full_name = server_name(address, owner.as_ref());
                (server == address || server == full_name).then(|| (merged.clone(), full_name))
            })
        })
    }
}

/// Merges the services and middlewares of one host alone, for references to `NAME@docker-PEER`.
fn merge_single_host(
    peer: &str,
    hosts: &[Host],
    context: Context<'_>,
) -> BTreeMap<String, Vec<u8>> {
    let context = Context { only_host: Some(peer), previous: &Conflicts::default(), ..context };
    let mut entries = merge(hosts, context).entries;
    entries.retain(|key, _| !is_router(key) && !key.starts_with("tls/"));
    entries
}

/// Whether an inventory with `runsOn: eachPeer` has changed after `revision`.
pub(crate) fn inventories_changed_since(documents: &Documents, revision: Revision) -> bool {
    Inventory::all_in(documents)
        .iter()
        .any(|inventory| inventory.is_each_peer() && inventory.document.revision > revision)
}

/// Whether `condition` has held in every call for [`SETTLING_TIME`]. `since` keeps the start of that period between
/// calls.
fn update_and_check_settled(since: &mut Option<Instant>, condition: bool) -> bool {
    *since = if condition { Some(since.unwrap_or_else(Instant::now)) } else { None };
    since.is_some_and(|since| since.elapsed() >= SETTLING_TIME)
}

/// Whether any name is reserved. If different objects have the same name, one keeps it and the others are renamed. When
/// the containers of the first object are gone, the name stays reserved for a while before another object can get it.
fn has_reserved_name(conflicts: &Conflicts) -> bool {
    // Every reservation has expired by the time `u64::MAX`, so this finds any reservation.
    conflicts.has_expired_claim(u64::MAX)
}

/// Whether the merger writes the document `name`, which is then `docker` or `docker-PEER`.
pub(crate) fn is_merged_document(name: &str) -> bool {
    name == PROVIDER || peer_of(name).is_some()
}

/// Returns `PEER` for the document name `docker-PEER`.
fn peer_of(document: &str) -> Option<&str> {
    document.strip_prefix(PROVIDER)?.strip_prefix('-')
}
