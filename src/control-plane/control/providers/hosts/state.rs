//! Which engines count, and which hosts are lost. It is replicated, so that an election changes no route.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_cluster::Documents;
use pontoon_provider::Entries;
use pontoon_provider::replicas::inventory::Decoded;
use pontoon_provider::replicas::{Conflicts, Host, Liveness};
use serde::{Deserialize, Serialize};

use super::Inventory;

const KEY: &str = "state";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// For `runsOn: leader`: the peer whose engine is used.
    pub source: Option<String>,
    /// The other peers with that engine, each with a digest of the two provider runs in which this was last seen.
    pub(super) sharing: BTreeMap<String, u64>,
    /// The peers with `runsOn: eachPeer`.
    pub(super) each_peer: BTreeSet<String>,
    /// Since when, in seconds since 1970.
    pub(super) lost: BTreeMap<String, u64>,
    pub conflicts: Conflicts,
}

impl State {
    pub(crate) const DOCUMENT: &'static str = ".docker";

    pub fn stored(documents: &Documents) -> Self {
        let entry = documents.documents.get(Self::DOCUMENT).and_then(|it| it.entries.get(KEY));
        entry.and_then(|it| serde_json::from_slice(&it.bytes).ok()).unwrap_or_default()
    }

    pub(super) fn entries(&self) -> Entries {
        let bytes = serde_json::to_vec(self).expect("all keys are strings");
        Entries::from([(KEY.into(), bytes.into())])
    }

    pub(super) fn source_in<'a>(&self, all: &'a [Inventory]) -> Option<&'a Inventory> {
        all.iter().find(|it| Some(&it.peer) == self.source.as_ref())
    }

    /// Keeps the source, or replaces it by a peer that has the same engine and can read it.
    pub(super) fn follow_source(&mut self, all: &[Inventory], reachable: &BTreeSet<String>) {
        let works = |it: &Inventory| reachable.contains(&it.peer) && !it.engine.is_failing;
        let source = self.source_in(all);
        self.sharing.retain(|peer, _| all.iter().any(|it| it.peer == *peer));
        if let Some(source) = source {
            for other in all.iter().filter(|it| it.peer != source.peer) {
                // Within one run a provider keeps its engine, so a contradiction is only a delay.
                let runs = source.engine.run ^ other.engine.run;
                let has_restarted = self.sharing.get(&other.peer) != Some(&runs);
                if other.overlaps(source) {
                    self.sharing.insert(other.peer.clone(), runs);
                } else if has_restarted
                    && works(source)
                    && works(other)
                    && other.contradicts(source)
                {
                    self.sharing.remove(&other.peer);
                }
            }
        }
        let successor = all.iter().find(|it| self.sharing.contains_key(&it.peer) && works(it));
        if let Some(successor) = successor.filter(|_| !source.is_some_and(works)) {
            let runs = self.sharing.remove(&successor.peer).unwrap_or_default();
            self.sharing.extend(source.map(|it| (it.peer.clone(), runs)));
            self.source = Some(successor.peer.clone());
        }
        if self.source_in(all).is_none() || all.iter().all(Inventory::is_each_peer) {
            (self.source, self.sharing) = Default::default();
        }
    }

    /// `None` if the peer's containers are not used.
    pub(super) fn liveness(
        &self,
        inventory: &Inventory,
        now_seconds: u64,
        grace: Duration,
    ) -> Option<Liveness> {
        let (peer, is_each_peer) = (inventory.peer.as_str(), inventory.is_each_peer());
        let liveness = match self.lost.get(peer).map(|since| now_seconds.saturating_sub(*since)) {
            None => Liveness::Live,
            Some(seconds) if is_each_peer && seconds >= grace.as_secs() => Liveness::Expired,
            Some(_) => Liveness::Lost,
        };
        (is_each_peer || self.source.as_deref() == Some(peer)).then_some(liveness)
    }

    pub(super) fn host(
        &self,
        inventory: &Inventory,
        liveness: Liveness,
        all: &[Inventory],
        decoded: &mut Decoded,
    ) -> Host {
        let is_source = self.source.as_ref() == Some(&inventory.peer);
        let replicas = decoded.update(&inventory.document);
        Host {
            name: inventory.peer.clone(),
            liveness,
            is_failing: inventory.engine.is_failing,
            is_local_first: inventory.engine.is_local_first,
            disconnected: (all.iter().filter(|it| is_source && it.engine.is_failing))
                .map(|it| (it.peer.clone(), it.known_containers()))
                .collect(),
            sharing: self.sharing.keys().filter(|_| is_source).cloned().collect(),
            replicas: inventory.engine.disambiguate(replicas, all.iter().map(|it| &it.engine)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_cluster::{Document, Entry, Revision};
    use pontoon_provider::replicas::inventory::Engine;

    use super::*;

    /// Each peer has one container.
    fn follow(state: &mut State, containers: [&str; 3], reachable: &[&str]) -> String {
        let inventory = |(peer, id): (&str, &str)| {
            let revision = Revision(1);
            let entries = [(id.into(), Entry { revision, bytes: "{}".into() })].into();
            let document = Arc::new(Document { revision, entries });
            Inventory { peer: peer.to_owned(), engine: Engine::default(), document }
        };
        let all: Vec<_> = ["a", "b", "c"].into_iter().zip(containers).map(inventory).collect();
        state.follow_source(&all, &reachable.iter().map(ToString::to_string).collect());
        state.source.clone().unwrap()
    }

    #[test]
    fn the_source_moves_only_to_a_peer_with_the_same_engine() {
        let mut state = State { source: Some("a".to_owned()), ..State::default() };
        assert_eq!(follow(&mut state, ["1", "2", "1"], &["a", "b", "c"]), "a");
        // The container is replaced before anybody notices that `a` has died.
        assert_eq!(follow(&mut state, ["1", "2", "3"], &["a", "b", "c"]), "a");
        assert_eq!(follow(&mut state, ["1", "2", "3"], &["b", "c"]), "c");
        assert_eq!(follow(&mut state, ["1", "2", "3"], &["b"]), "c");
        assert_eq!(follow(&mut state, ["3", "2", "3"], &["a", "b"]), "a");
    }
}
