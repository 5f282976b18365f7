//! What this peer serves with `runsOn: eachPeer`: its live engine, merged with the stored inventories of the others.
//!
//! It needs neither a leader nor the disk. Only the names of contested objects follow the stored [`State`] while that changes,
//! so that a name means the same on all peers.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_base::clock;
use pontoon_base::task::Group;
use pontoon_cluster::{Document, Documents, Entry, Revision};
use pontoon_provider::replicas::inventory::Decoded;
use pontoon_provider::replicas::surroundings::Surroundings;
use pontoon_provider::replicas::usability::Step;
use pontoon_provider::replicas::{
    Conflicts, Context, Home, Host, Liveness, Notes, confinement, merge,
};
use serde_json::Value as Json;
use tokio::sync::watch;
use tokio::time::Instant;

use super::displaced::{self, Displaced};
use super::{Inventory, PROVIDER, State, Trial, has_lasted, has_reserved_name, of_peer};
use crate::documents::Store;

/// Gathers the [`Inputs`], and judges by this peer's own contact which hosts are lost.
#[derive(Default)]
pub(crate) struct Observer {
    unreachable_since: BTreeMap<String, Option<Instant>>,
    displaced: watch::Sender<Displaced>,
}

#[derive(Clone)]
pub(crate) struct Inputs {
    name: String,
    members: BTreeSet<String>,
    own: Option<Arc<Host>>,
    stored: Vec<(Inventory, Liveness)>,
    state: State,
    displaced: Displaced,
}

impl Observer {
    pub(crate) async fn open(store: &Store, tasks: &Group) -> Self {
        let Some(cluster) = store.cluster() else { return Self::default() };
        Self { displaced: displaced::open(cluster.data_dir(), tasks).await, ..Self::default() }
    }

    pub(crate) fn remember(&self, active: &View) {
        if active.inputs.is_some() && *self.displaced.borrow() != active.notes.displaced {
            self.displaced.send_replace(active.notes.displaced.clone());
        }
    }

    /// Whether `active` may become outdated without any event.
    pub(crate) fn has_deadline(&self, active: &View) -> bool {
        self.unreachable_since.values().any(Option::is_some) || has_reserved_name(&active.conflicts)
    }

    /// `None` unless some peer has `runsOn: eachPeer`.
    pub(crate) fn inputs(
        &mut self,
        store: &Store,
        documents: &Documents,
        grace: Duration,
    ) -> Option<Inputs> {
        let (own, all) = (store.own_engine().borrow().clone(), Inventory::all(documents));
        if own.is_none() && !all.iter().any(Inventory::is_each_peer) {
            return None;
        }
        let (status, state) = (store.cluster()?.status(), State::stored(documents));
        self.unreachable_since.retain(|peer, _| all.iter().any(|it| it.peer == *peer));
        let stored = all.into_iter().filter_map(|inventory| {
            let peer = &inventory.peer;
            let recorded = state.liveness(&inventory, clock::now().as_secs(), grace)?;
            let is_reachable = *peer == status.name
                || status.peers.iter().any(|it| it.name == *peer && it.reachable);
            let since = self.unreachable_since.entry(peer.clone()).or_default();
            let liveness = match (has_lasted(since, !is_reachable), is_reachable) {
                (true, _) => recorded.min(Liveness::Lost),
                (false, true) => Liveness::Live,
                (false, false) => recorded,
            };
            (own.is_none() || *peer != status.name).then_some((inventory, liveness))
        });
        let stored = stored.collect();
        let members = status.peers.into_iter().map(|it| it.name).collect();
        Some(Inputs {
            name: status.name,
            members,
            own,
            stored,
            state,
            displaced: self.displaced.borrow().clone(),
        })
    }
}

impl PartialEq for Inputs {
    fn eq(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|it| {
            let stored =
                it.stored.iter().map(|(it, liveness)| (&it.peer, it.document.revision, liveness));
            (&it.members, &it.state, it.own.as_ref().map(Arc::as_ptr), stored.collect::<Vec<_>>())
        });
        ours == theirs
    }
}

#[derive(Clone, Default)]
pub struct View {
    inputs: Option<Inputs>,
    decoded: BTreeMap<String, Decoded>,
    documents: BTreeMap<String, Arc<Document>>,
    /// The result depends on the objects of other providers.
    has_examined: bool,
    surroundings: Surroundings,
    conflicts: Conflicts,
    pub notes: Notes,
}

impl View {
    /// `None` if this peer serves the stored documents.
    pub fn conflicts(&self) -> Option<&Conflicts> {
        self.inputs.as_ref().map(|_| &self.conflicts)
    }

    pub(crate) fn is_current(&self, inputs: Option<&Inputs>) -> bool {
        self.inputs.as_ref() == inputs && !self.conflicts.has_expired_claim(clock::now().as_secs())
    }

    /// `stored`, with Docker's documents as this peer serves them.
    pub(crate) fn applied_to(&self, stored: &Documents) -> Documents {
        let mut all = stored.clone();
        all.documents.extend(self.documents.clone());
        all
    }

    /// Blocks.
    pub(crate) fn updated(
        self: &Arc<Self>,
        inputs: Option<Inputs>,
        trial: &Trial<'_>,
    ) -> Arc<Self> {
        let surroundings = if inputs.is_some() { trial.surroundings() } else { Default::default() };
        if self.is_current(inputs.as_ref())
            && !self.has_examined
            && self.surroundings == surroundings
        {
            return self.clone();
        }
        let Some(inputs) = inputs else { return Arc::default() };
        let (mut decoded, mut hosts) =
            (BTreeMap::new(), Vec::from_iter(inputs.own.as_deref().cloned()));
        let all: Vec<_> = inputs.stored.iter().map(|(it, _)| it.clone()).collect();
        for (inventory, liveness) in &inputs.stored {
            let mut known = self.decoded.get(&inventory.peer).cloned().unwrap_or_default();
            hosts.push(inputs.state.host(inventory, *liveness, &all, &mut known));
            decoded.insert(inventory.peer.clone(), known);
        }
        let is_local_first = hosts.iter().any(|it| it.name == inputs.name && it.is_local_first);
        for host in hosts.iter_mut().filter(|it| is_local_first && !it.is_local_first) {
            host.replicas = confinement::elsewhere(&confinement::at_home(&host.replicas, PROVIDER));
        }
        let has_examined = Cell::new(false);
        let examine = |step: &Step, objects: &BTreeMap<String, Json>| {
            has_examined.set(true);
            trial.examine(step, objects)
        };
        let other_routers = |protocol: &str| {
            has_examined.set(true);
            trial.other_routers(protocol)
        };
        let stored = &inputs.state.conflicts;
        let is_known = self.inputs.as_ref().is_some_and(|it| it.state.conflicts == *stored);
        let context = Context {
            provider: PROVIDER,
            peers: &inputs.members,
            only_host: None,
            previous: if is_known { &self.conflicts } else { stored },
            now_seconds: clock::now().as_secs(),
            home: Some(Home {
                name: &inputs.name,
                is_local_first,
                examine: &examine,
                surroundings: &surroundings,
                other_routers: &other_routers,
                displaced: &inputs.displaced,
            }),
        };
        let merged = merge(&hosts, context);
        let documents = (hosts.iter())
            .map(|it| (format!("{PROVIDER}-{}", it.name), of_peer(&it.name, &hosts, context)))
            .chain([(PROVIDER.to_owned(), merged.entries)]);
        Arc::new(Self {
            documents: documents.map(|(name, entries)| (name, document(entries))).collect(),
            inputs: Some(inputs),
            decoded,
            has_examined: has_examined.get(),
            surroundings,
            conflicts: merged.conflicts,
            notes: merged.notes,
        })
    }
}

fn document(entries: BTreeMap<String, Vec<u8>>) -> Arc<Document> {
    let revision = Revision(0);
    let entry =
        |(key, bytes): (String, Vec<u8>)| (key.into(), Entry { revision, bytes: bytes.into() });
    Arc::new(Document { revision, entries: entries.into_iter().map(entry).collect() })
}
