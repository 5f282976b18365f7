//! What a peer reports of its engine: an entry for each container, and one that describes the engine.

use std::sync::Arc;

use pontoon_state::{Document, Value};
use serde::{Deserialize, Serialize};

use super::{Replica, Replicas};
use crate::Entries;
use crate::docker::RunsOn;

/// The key of the [`Engine`]. No container has such an ID.
const ENGINE: &str = ".engine";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Engine {
    pub runs_on: RunsOn,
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

    pub fn write(self, inventory: &mut Entries) {
        inventory.insert(ENGINE.into(), encode(&self));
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
pub fn published(replicas: &Replicas) -> Entries {
    let entry = |it: &Replica| if it.is_local { encode(&it.withheld()) } else { encode(it) };
    replicas.iter().map(|(id, replica)| (id.clone(), entry(replica))).collect()
}

fn decode(id: &Arc<str>, bytes: &[u8], sequence: u64) -> Option<(Arc<str>, Arc<Replica>)> {
    let replica: Replica = serde_json::from_slice(bytes).ok().filter(|_| &**id != ENGINE)?;
    Some((id.clone(), Arc::new(Replica { sequence, ..replica })))
}
