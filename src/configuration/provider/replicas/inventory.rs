//! What a peer reports of its engine: an entry for each container, and one that describes the engine.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnet::IpNet;
use pontoon_state::{Document, Value};
use serde::{Deserialize, Serialize};

use super::replica::Server;
use super::{Replica, Replicas};
use crate::Entries;
use crate::docker::RunsOn;

/// The key of the [`Engine`]. No container has such an ID.
const ENGINE: &str = ".engine";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Engine {
    pub runs_on: RunsOn,
    /// `providers.docker.localFirst`
    pub is_local_first: bool,
    /// The subnets of its networks, by their IDs. Empty if they are unknown.
    pub subnets: BTreeMap<String, Vec<String>>,
    /// The peer cannot read it; the containers are the last known ones.
    pub is_failing: bool,
    /// Random for each start of the provider.
    pub run: u64,
    /// Rises with each outage of the engine.
    pub epoch: u64,
}

impl Engine {
    pub fn read(inventory: &Entries) -> Option<Self> {
        serde_json::from_slice(inventory.get(ENGINE)?).ok()
    }

    /// `None` if the inventory has been deleted.
    pub fn stored(inventory: &Document) -> Option<Self> {
        serde_json::from_slice(&inventory.entries.get(ENGINE)?.bytes).ok()
    }

    pub fn write(&self, inventory: &mut Entries) {
        inventory.insert(ENGINE.into(), encode(self));
    }

    /// Its `replicas`, with an owner for each address that would lead into a different network on one of the `others`.
    pub fn disambiguate<'a>(
        &self,
        replicas: &Replicas,
        others: impl Iterator<Item = &'a Self>,
    ) -> Replicas {
        let networks = others.flat_map(|it| &it.subnets);
        let foreign = networks.filter(|(id, _)| !self.subnets.contains_key(*id));
        let foreign: Vec<IpNet> =
            foreign.flat_map(|(_, subnets)| subnets).filter_map(|it| it.parse().ok()).collect();
        let is_ambiguous = |server: &Server| {
            let spanning = server.spanning.as_ref();
            spanning.is_some_and(|it| foreign.iter().any(|subnet| subnet.contains(&it.ip)))
        };
        let mut replicas = replicas.clone();
        for replica in replicas.values_mut() {
            if replica.objects.values().flat_map(|it| &it.servers).any(is_ambiguous) {
                let objects = Arc::make_mut(replica).objects.values_mut();
                for server in objects.flat_map(|it| &mut it.servers).filter(|it| is_ambiguous(it)) {
                    server.container = server.spanning.take().map(|it| it.container);
                }
            }
        }
        replicas
    }
}

pub(crate) fn encode(entry: &impl Serialize) -> Value {
    serde_json::to_vec(entry).expect("all keys are strings").into()
}

pub fn container_ids(inventory: &Document) -> impl Iterator<Item = &str> {
    inventory.entries.keys().map(|key| &**key).filter(|key| *key != ENGINE)
}

/// A stored inventory, of which only changed entries are decoded again.
#[derive(Clone, Default)]
pub struct Decoded {
    document: Arc<Document>,
    replicas: Replicas,
}

impl Decoded {
    pub fn update(&mut self, document: &Arc<Document>) -> &Replicas {
        for change in self.document.entries.differences(&document.entries, PartialEq::eq) {
            self.replicas.remove(change.key);
            let replica = change.new.and_then(|it| decode(change.key, &it.bytes, it.revision.0));
            self.replicas.extend(replica);
        }
        self.document = Arc::clone(document);
        &self.replicas
    }
}

/// The containers of an inventory that is not stored.
pub fn replicas(inventory: &Entries) -> Replicas {
    inventory.iter().filter_map(|(id, bytes)| decode(id, bytes, 0)).collect()
}

/// The inventory that other hosts get.
pub fn published(replicas: &Replicas, provider: &str) -> Entries {
    let entry =
        |it: &Replica| if it.is_local { encode(&it.withheld(provider)) } else { encode(it) };
    replicas.iter().map(|(id, replica)| (id.clone(), entry(replica))).collect()
}

fn decode(id: &Arc<str>, bytes: &[u8], sequence: u64) -> Option<(Arc<str>, Arc<Replica>)> {
    let replica: Replica = serde_json::from_slice(bytes).ok().filter(|_| &**id != ENGINE)?;
    Some((id.clone(), Arc::new(Replica { sequence, ..replica })))
}
