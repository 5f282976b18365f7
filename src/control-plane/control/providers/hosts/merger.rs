//! The leader's duty of merging the inventories into the documents `docker` and `docker-PEER`.
//!
//! A detached peer with `runsOn: leader` does the same for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_base::clock;
use pontoon_cluster::{Cluster, Documents, PeerStatus, Revision, Status};
use pontoon_provider::replicas::inventory::Decoded;
use pontoon_provider::replicas::{Conflicts, Context, Host, Liveness, merge};
use pontoon_provider::{Entries, Update, entries_after};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    INVENTORY_PREFIX, Inventory, POLL_INTERVAL, PROVIDER, State, has_lasted, has_reserved_name,
    of_peer,
};
use crate::documents::{Edits, PublishError, Store};
use crate::leadership::leader::Duty;
use crate::providers::brake::Brake;
use crate::providers::publish::{Publisher, edits, log_publication};

pub struct Merger {
    store: Store,
    grace: Duration,
}

impl Merger {
    /// `grace` is `providers.deletionGracePeriod`.
    pub fn new(store: Store, grace: Duration) -> Self {
        Self { store, grace }
    }
}

#[async_methods]
impl Duty for Merger {
    fn name(&self) -> &'static str {
        "merging of Docker hosts"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        let Some(cluster) = self.store.cluster() else { return };
        let publisher =
            Publisher { document: PROVIDER, term, throttle: Duration::ZERO, grace: self.grace };
        let term = Term {
            store: self.store.clone(),
            publisher,
            brake: Brake::new(self.store.clone(), publisher),
            epoch: 0,
            peers: BTreeMap::new(),
            undecided_since: None,
            merged: None,
        };
        stop.run_until_cancelled(Box::pin(term.run(cluster))).await;
    }
}

/// The merger during one term.
struct Term {
    store: Store,
    publisher: Publisher,
    brake: Brake,
    /// Rises with the epoch of any engine.
    epoch: u64,
    peers: BTreeMap<String, Peer>,
    /// Since when `runsOn: leader` has no source.
    undecided_since: Option<Instant>,
    /// The inputs of the last merge.
    merged: Option<Inputs>,
}

#[derive(Default)]
struct Peer {
    decoded: Decoded,
    /// The run and the epoch of its provider.
    epoch: Option<(u64, u64)>,
    unreachable_since: Option<Instant>,
    without_provider_since: Option<Instant>,
}

/// What the merger needs to know of a member.
struct Member {
    name: String,
    is_reachable: bool,
    lacks_provider: bool,
}

#[derive(PartialEq)]
struct Inputs {
    state: State,
    members: BTreeSet<String>,
    /// Of the inventories that stay.
    liveness: BTreeMap<String, Option<Liveness>>,
    /// Also of the results, which a restore may replace.
    revisions: BTreeMap<String, Revision>,
}

impl Term {
    async fn run(mut self, cluster: &Cluster) {
        let (mut applied, mut peers) = (self.store.watch(), cluster.status_changes());
        let mut overlay = self.store.overlay().subscribe();
        let name = cluster.status().name;
        let own_inventory = format!("{INVENTORY_PREFIX}{name}");
        let mut is_current = false;
        loop {
            applied.borrow_and_update();
            let has_read_engine = overlay.borrow_and_update().has_read(&own_inventory);
            let is_local = self.store.is_local();
            let owed = self.store.unpublished().list(PROVIDER);
            let all = Inventory::all(&self.store.documents());
            let is_used;
            if is_local {
                // With `runsOn: eachPeer`, the view merges the live engine.
                is_used = all.iter().any(|it| it.peer == name && !it.is_each_peer());
                is_current = is_used;
            } else {
                is_used = !all.is_empty();
                // A new leader may not have applied its predecessor's last decisions yet.
                is_current = is_current || (is_used && cluster.linearizable().await.is_ok());
            }
            if is_current && let Err(error) = self.step(&cluster.status()).await {
                warn!(%error, provider = PROVIDER, "configuration not published; retrying");
                self.merged = None;
                sleep(POLL_INTERVAL).await;
            }
            drop(owed);
            if is_local && has_read_engine {
                self.store.note_read(PROVIDER);
            }
            tokio::select! {
                Ok(()) = overlay.changed(), if is_local => {}
                changed = applied.changed() => if changed.is_err() { return },
                Ok(()) = peers.changed(), if is_used => {}
                () = sleep(POLL_INTERVAL), if is_used && self.has_deadline() => {}
                () = self.brake.expired() => self.merged = None,
            }
        }
    }

    /// Whether a merge may become due without any event.
    fn has_deadline(&self) -> bool {
        self.merged.as_ref().is_none_or(|it| has_reserved_name(&it.state.conflicts))
            || self
                .peers
                .values()
                .any(|it| it.unreachable_since.or(it.without_provider_since).is_some())
    }

    async fn step(&mut self, status: &Status) -> Result<(), PublishError> {
        let documents = self.store.documents();
        let previous = State::stored(&documents);
        let mut state = previous.clone();
        let all = Inventory::all(&documents);
        let members = self.members(status, &all);
        self.peers.retain(|peer, _| all.iter().any(|it| it.peer == *peer));
        let (kept, orphaned): (Vec<_>, Vec<_>) = all.into_iter().partition(|inventory| {
            let peer = members.iter().find(|it| it.name == inventory.peer);
            peer.is_some_and(|peer| self.observe(peer, inventory, &mut state))
        });
        state.lost.retain(|peer, _| kept.iter().any(|it| it.peer == *peer));
        state.each_peer =
            kept.iter().filter(|it| it.is_each_peer()).map(|it| it.peer.clone()).collect();
        if members.is_empty() || !self.choose_source(&mut state, &kept, &members, &status.name) {
            self.merged = None;
            // This also paces the loop if the brake has expired.
            sleep(POLL_INTERVAL / 10).await;
            return Ok(());
        }
        let (now, grace) = (clock::now().as_secs(), self.publisher.grace);
        let mut inputs = Inputs {
            members: members.into_iter().map(|it| it.name).collect(),
            liveness: kept
                .iter()
                .map(|it| (it.peer.clone(), state.liveness(it, now, grace)))
                .collect(),
            revisions: revisions(&documents),
            state,
        };
        if self.merged.as_ref() == Some(&inputs) && !previous.conflicts.has_expired_claim(now) {
            return Ok(());
        }
        let (hosts, state, members) =
            (self.hosts(&kept, &inputs), inputs.state.clone(), inputs.members.clone());
        let task = tokio::task::spawn_blocking(move || Merged::new(&hosts, &state, &members));
        let mut merged = task.await.map_err(|error| PublishError::Refused(error.to_string()))?;
        merged.conflicts.log_new(&previous.conflicts);
        inputs.state.conflicts = merged.conflicts;
        let entries = if !inputs.state.each_peer.is_empty() {
            self.brake = Brake::new(self.store.clone(), self.publisher);
            merged.all
        } else {
            self.brake.apply(&Update { entries: merged.all, epoch: self.epoch })
        };
        // `docker` comes first, because it replaces the routers that `docker-PEER` has had below feature level 5.
        let mut writes = vec![(PROVIDER.to_owned(), entries)];
        for Inventory { peer, .. } in kept.iter().chain(&orphaned) {
            writes.push((
                format!("{PROVIDER}-{peer}"),
                merged.by_peer.remove(peer).unwrap_or_default(),
            ));
        }
        writes.push((State::DOCUMENT.to_owned(), inputs.state.entries()));
        writes.extend(
            orphaned.iter().map(|it| (format!("{INVENTORY_PREFIX}{}", it.peer), Entries::new())),
        );
        self.write(writes, &mut inputs.revisions).await?;
        self.merged = Some(inputs);
        Ok(self.brake.store_deadline().await?)
    }

    /// A detached peer that has not joined knows the members only by their inventories.
    fn members(&self, status: &Status, all: &[Inventory]) -> Vec<Member> {
        let is_listed = status.peers.iter().any(|it| it.name == status.name);
        if self.store.is_local() && !is_listed {
            let member = |it: &Inventory| Member {
                name: it.peer.clone(),
                is_reachable: it.peer == status.name,
                lacks_provider: false,
            };
            return all.iter().map(member).collect();
        }
        let member = |it: &PeerStatus| Member {
            name: it.name.clone(),
            is_reachable: it.reachable,
            lacks_provider: lacks_provider(it),
        };
        status.peers.iter().map(member).collect()
    }

    /// Notes whether a member is lost. Returns false if it no longer has the provider.
    fn observe(&mut self, member: &Member, inventory: &Inventory, state: &mut State) -> bool {
        let peer = self.peers.entry(member.name.clone()).or_default();
        let epoch = (inventory.engine.run, inventory.engine.epoch);
        self.epoch += u64::from(peer.epoch.replace(epoch).is_some_and(|last| last != epoch));
        if has_lasted(&mut peer.unreachable_since, !member.is_reachable) {
            state.lost.entry(member.name.clone()).or_insert_with(|| clock::now().as_secs());
        } else if member.is_reachable {
            state.lost.remove(&member.name);
        }
        !has_lasted(&mut peer.without_provider_since, member.lacks_provider)
    }

    /// Returns false while the choice waits for the inventories of other peers.
    fn choose_source(
        &mut self,
        state: &mut State,
        all: &[Inventory],
        members: &[Member],
        own_name: &str,
    ) -> bool {
        // A detached peer receives no inventories, so only its own is current.
        let is_current = |it: &&Member| !self.store.is_local() || it.name == own_name;
        let reachable =
            members.iter().filter(|it| it.is_reachable && !it.lacks_provider).filter(is_current);
        let reachable: BTreeSet<String> = reachable.map(|it| it.name.clone()).collect();
        state.follow_source(all, &reachable);
        let is_undecided = state.source.is_none() && !all.iter().all(Inventory::is_each_peer);
        let has_waited = has_lasted(&mut self.undecided_since, is_undecided);
        if !is_undecided {
            return true;
        }
        if !has_waited && !reachable.iter().all(|peer| all.iter().any(|it| it.peer == *peer)) {
            return false;
        }
        // After an upgrade or a restore, the engine whose routes are active stays; otherwise the leader's comes first.
        let active = self.store.document(PROVIDER).unwrap_or_default();
        let active = super::with_owned_entries(&active);
        let candidates = all.iter().filter(|it| !it.is_each_peer() && !it.is_empty());
        let best = candidates.max_by_key(|it| {
            let mut decoded = Decoded::default();
            let keys: BTreeSet<&str> =
                decoded.update(&it.document).values().flat_map(|it| it.keys()).collect();
            let common = keys.iter().filter(|key| active.entries.contains_key(**key)).count();
            (common, it.peer == own_name)
        });
        state.source = best.map(|it| it.peer.clone());
        state.follow_source(all, &reachable);
        true
    }

    fn hosts(&mut self, all: &[Inventory], inputs: &Inputs) -> Vec<Host> {
        let host = |it: &Inventory| {
            let (liveness, peer) = (inputs.liveness.get(&it.peer)?, self.peers.get_mut(&it.peer)?);
            Some(inputs.state.host(it, (*liveness)?, all, &mut peer.decoded))
        };
        all.iter().filter_map(host).collect()
    }

    /// Stores what differs, and notes the new revisions.
    async fn write(
        &self,
        writes: Vec<(String, Entries)>,
        revisions: &mut BTreeMap<String, Revision>,
    ) -> Result<(), PublishError> {
        for (name, entries) in writes {
            let edits = edits(self.store.document(&name).as_ref(), None, &entries);
            // Peers become ready with their first document, even an empty one.
            let is_unneeded = entries.is_empty() && name != PROVIDER;
            if edits.as_ref().map_or(is_unneeded, Edits::is_empty) {
                continue;
            }
            if name.starts_with(INVENTORY_PREFIX) {
                // A fence would lock the peer out of its own document.
                self.store.edit(&name, &entries, edits).await?;
                info!(document = %name, "the peer has left or has no Docker provider; its containers are removed");
                continue;
            }
            self.store.publish(&name, &entries, edits, self.publisher.term).await?;
            if name == PROVIDER {
                log_publication(&self.store, PROVIDER);
            }
            revisions.extend(self.store.document(&name).map(|it| (name, it.revision)));
        }
        Ok(())
    }
}

struct Merged {
    all: Entries,
    by_peer: BTreeMap<String, Entries>,
    conflicts: Conflicts,
}

impl Merged {
    fn new(hosts: &[Host], state: &State, peers: &BTreeSet<String>) -> Self {
        let context = Context {
            provider: PROVIDER,
            peers,
            only_host: None,
            previous: &state.conflicts,
            now_seconds: clock::now().as_secs(),
            home: None,
        };
        let (merged, stored) = (merge(hosts, context), |it| entries_after(&Entries::new(), it));
        let by_peer =
            state.each_peer.iter().map(|it| (it.clone(), stored(of_peer(it, hosts, context))));
        Self {
            by_peer: by_peer.collect(),
            all: stored(merged.entries),
            conflicts: merged.conflicts,
        }
    }
}

/// Of all documents that the merger reads or writes.
fn revisions(documents: &Documents) -> BTreeMap<String, Revision> {
    let all = documents.documents.iter();
    all.filter(|(name, _)| name.trim_start_matches('.').starts_with(PROVIDER))
        .map(|(name, document)| (name.clone(), document.revision))
        .collect()
}

/// A peer that is down, or reports no providers, may have it.
fn lacks_provider(peer: &PeerStatus) -> bool {
    peer.reachable && !peer.providers.is_empty() && !peer.providers.contains(PROVIDER)
}
