//! The *overlay*: configuration that one peer serves in place of the cluster's, because the sources changed while that
//! peer could not follow the Raft log.
//!
//! Suppose that the cluster has lost its quorum, and a route is added in Consul. Nothing can be committed, but each
//! peer can still read Consul and serve the route by itself.
//!
//! Such a peer is *detached* (`overlay/monitor.rs` decides that). It runs the providers as a leader would, with the
//! store from [`Store::with_overlay_writes`]. Each provider's configuration then becomes a *local document*, which
//! hides the *stored* document of that name, the one that the log has committed. `overlay/saved.rs` keeps local
//! documents across a restart.
//!
//! A local document outlasts the detachment, so that no route disappears before the leader has published the same
//! change. It is dropped when the stored document equals it or was published later, or when the leader has read the
//! source and disagrees.

pub(crate) mod monitor;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_base::clock;
use pontoon_base::task::Group;
use pontoon_cluster::{
    Document, Documents, Entry, MembershipState, Replica, Revision, is_internal,
};
use pontoon_provider::Entries;
use pontoon_startup as startup;

use crate::documents::{Edits, Store};
use crate::providers::publish::edits_between;
use crate::providers::{files, hosts};

/// The revision of a local document as a whole is at least this. Documents are compared by revision, so it must be
/// higher than any that the log ever reaches. The entries within the document have ordinary revisions.
const FIRST_LOCAL_REVISION: u64 = 1 << 62;
/// Publications are throttled, so a leader may publish what it read up to this long ago. A stored document only counts
/// as newer than a local one if it was published at least this much later.
const PUBLICATION_DELAY_MS: u64 = 3000;

/// Whether this peer follows the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Mode {
    /// The peer has just started, and does not know yet whether it can follow the log.
    Starting,
    #[default]
    Following,
    /// The peer cannot follow the log for the given reason, and reads its providers' sources itself.
    Detached(String),
}

/// This peer's local documents, and its relation to the log.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Overlay {
    pub mode: Mode,
    /// Whether this peer has never had the cluster's complete state, and so serves only what it reads from its own
    /// sources. The part of the log that it has replayed so far is not served, because a later entry may add a guard,
    /// such as authentication, to a route.
    pub is_blank: bool,
    /// Whether saving has failed, so that a restart would lose local documents.
    pub is_unsaved: bool,
    /// The local documents, by name.
    documents: BTreeMap<String, LocalDocument>,
    /// A counter that rises with each change that has to be saved.
    version: u64,
    /// The names of the documents whose sources this peer has read since it became detached.
    sources_read: BTreeSet<String>,
}

/// A document that only this peer serves.
#[derive(Clone, PartialEq, Eq)]
struct LocalDocument {
    document: Arc<Document>,
    /// The revision of the stored document that it replaces, and 0 if there is none.
    replaces: Revision,
    /// When it was last edited, in milliseconds since 1970.
    made_ms: u64,
}

/// The stored documents and the overlay, as they were at one moment.
pub(crate) struct StoredAndOverlay {
    /// The documents from the log. They are empty on a blank peer (see `Overlay::is_blank`).
    pub(crate) stored: Arc<Documents>,
    pub(crate) overlay: Overlay,
}

impl Overlay {
    pub fn is_detached(&self) -> bool {
        matches!(self.mode, Mode::Detached(_))
    }

    /// Returns the providers whose configuration on this peer differs from the stored one.
    pub fn providers(&self) -> impl Iterator<Item = &str> {
        self.documents.keys().map(String::as_str).filter(|name| !is_internal(name))
    }

    /// Whether this peer has read the source of `document` since it became detached.
    pub fn has_read(&self, document: &str) -> bool {
        self.sources_read.contains(document)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.documents.is_empty()
    }

    /// Returns `stored` with each local document in place of the stored one of that name.
    pub(crate) fn applied_to(&self, stored: &Arc<Documents>) -> Arc<Documents> {
        if self.is_empty() {
            return stored.clone();
        }
        let mut merged = Documents::clone(stored);
        let local =
            self.documents.iter().map(|(name, local)| (name.clone(), local.document.clone()));
        merged.documents.extend(local);
        Arc::new(merged)
    }

    /// Returns the stored documents that may be served: none on a blank peer.
    fn servable_stored(&self, replica: &Replica) -> Arc<Documents> {
        if self.is_blank { Arc::default() } else { replica.documents() }
    }

    /// Changes the document that is served under `name`. Unchanged entries keep their revisions, because the code that
    /// merges the Docker containers of all hosts orders the containers by the revisions of their entries.
    fn edit(&mut self, stored: &Documents, name: &str, edits: Edits, made_ms: u64) {
        let replaced = stored.documents.get(name).cloned().unwrap_or_default();
        let before = self.documents.get(name).map_or(&replaced, |local| &local.document);
        let mut entries = before.entries.clone();

        self.version += 1;
        // The changed entries get a revision above those of all stored entries, and so count as the newest.
        let revision = Revision(stored.revision.0 + self.version);
        entries.extend(edits.set.into_iter().map(|(key, bytes)| (key, Entry { revision, bytes })));
        for key in &edits.deleted {
            entries.remove(key);
        }

        // A local document is only kept while it differs from the stored one.
        let document =
            Arc::new(Document { revision: Revision(FIRST_LOCAL_REVISION + self.version), entries });
        if has_same_content(&document, &replaced) {
            self.documents.remove(name);
        } else {
            let local = LocalDocument { document, replaces: replaced.revision, made_ms };
            self.documents.insert(name.to_owned(), local);
        }
    }

    /// Removes the documents that the log has caught up with. Returns whether the overlay has changed.
    fn drop_superseded(&mut self, stored: &Documents, replica: &Replica) -> bool {
        // A detached peer may still receive parts of the log, but those may be far behind its sources. So it keeps all
        // its local documents.
        if self.is_detached() {
            return false;
        }
        let mut has_changed = false;
        self.documents.retain(|name, local| {
            let newer =
                stored.documents.get(name).filter(|document| document.revision > local.replaces);
            let Some(newer) = newer else { return true };
            has_changed = true;

            // The stored document has changed since the local document was made. Note its new revision, so that this
            // change is judged only once.
            let is_first_stored =
                std::mem::replace(&mut local.replaces, newer.revision) == Revision(0);

            // The stored document wins if it equals the local document, or was published clearly later. Otherwise the
            // leader may have read the source before this peer did, and the local document stays. A document that was
            // made from this machine alone, without a stored one to start from, yields in any case: the files may be
            // outdated, and the containers of the other hosts are missing.
            let stored_wins = (is_first_stored && has_source_on_each_machine(name))
                || has_same_content(newer, &local.document)
                || is_clearly_later(
                    published_ms(replica, name, newer),
                    local.made_ms,
                    clock::now_ms(),
                );
            !stored_wins
        });
        self.version += u64::from(has_changed);
        has_changed
    }

    /// Removes the local documents whose names `is_kept` rejects. Returns whether any was removed.
    fn retain(&mut self, is_kept: impl Fn(&str) -> bool) -> bool {
        let before = self.documents.len();
        self.documents.retain(|name, _| is_kept(name));
        let has_changed = self.documents.len() < before;
        self.version += u64::from(has_changed);
        has_changed
    }
}

/// Whether each peer reads another source for the document `name`: its own files, or its own Docker host. The internal
/// documents count as such, because they hold the hosts' inventories and the decisions of their merge.
fn has_source_on_each_machine(name: &str) -> bool {
    name == files::PROVIDER || hosts::is_merged_document(name) || is_internal(name)
}

fn has_same_content(one: &Document, other: &Document) -> bool {
    one.entries.differences(&other.entries, |a, b| a.bytes == b.bytes).is_empty()
}

/// Whether a stored document was published at least [`PUBLICATION_DELAY_MS`] after a local one was made.
///
/// `now_ms` is used as the time of publication if that is unknown, or lies in the future because the leader's clock is
/// ahead of this peer's.
fn is_clearly_later(published_ms: Option<u64>, made_ms: u64, now_ms: u64) -> bool {
    let published_ms = published_ms.unwrap_or(now_ms).min(now_ms);
    published_ms >= made_ms + PUBLICATION_DELAY_MS
}

/// Returns when `document` was last changed, in milliseconds since 1970, or `None` if the history lacks that change.
fn published_ms(replica: &Replica, name: &str, document: &Document) -> Option<u64> {
    let before = Revision(document.revision.0.saturating_sub(1));
    Some(replica.changes_since(name, before).ok()?.first()?.stamp_ms)
}

/// Decides whether this peer starts blank or detached, restores the local documents of its previous process, and starts
/// to save changes. It must be called before the first plan is compiled.
pub async fn open(store: &Store, options: &startup::Cluster, tasks: &Group) {
    let Some(cluster) = store.cluster() else { return };
    // `restored` is what the previous process has saved, and `saver` saves this process's changes.
    let (saver, restored) = saved::Files::open(cluster).await;

    // `trouble` is a reason why this peer cannot apply the log, such as a failed disk.
    let trouble = cluster.no_updates_reason();
    let founds_alone =
        options.is_alone() || (options.join.is_empty() && options.initial_peers.len() == 1);
    // A peer that has applied nothing is blank, unless it is about to found a cluster alone: it then has the complete
    // state, which is empty.
    let is_new = store.documents().revision == Revision(0) && (!founds_alone || trouble.is_some());
    // A peer also stays blank if its previous process was blank, and it has still not become a member.
    let is_still_blank =
        restored.is_blank && *cluster.watch_membership_state().borrow() != MembershipState::Member;
    let mut overlay =
        Overlay { mode: Mode::Starting, is_blank: is_new || is_still_blank, ..Overlay::default() };

    // The restored documents are on the disk already, so their version is reported as saved. If `is_blank` has changed,
    // the version is then raised, which causes another save.
    let is_saved = overlay.is_blank == restored.is_blank;
    restored.restore(&mut overlay, store.replica());
    store.saved_overlay_version().send_replace(overlay.version);
    overlay.version += u64::from(!is_saved);

    overlay.drop_superseded(&overlay.servable_stored(store.replica()), store.replica());
    overlay.mode = trouble.map_or(Mode::Starting, Mode::Detached);
    store.overlay().send_replace(overlay);
    if let Some(saver) = saver {
        tasks
            .spawn_until_stopped(store.replica().until_released(saver.save_changes(store.clone())));
    }
}

impl Store {
    /// Returns the stored documents and the overlay, after dropping the local documents that the log has caught up
    /// with.
    pub(crate) fn stored_and_overlay(&self) -> StoredAndOverlay {
        let mut both = None;
        self.overlay().send_if_modified(|overlay| {
            let stored = overlay.servable_stored(self.replica());
            let has_changed = overlay.drop_superseded(&stored, self.replica());
            both = Some(StoredAndOverlay { stored, overlay: overlay.clone() });
            has_changed
        });
        both.expect("the closure has run")
    }

    /// Returns the local document of a provider, or else the stored one.
    pub fn served_document(&self, name: &str) -> Option<Arc<Document>> {
        let StoredAndOverlay { stored, overlay } = self.stored_and_overlay();
        let local = overlay.documents.get(name).map(|local| &local.document);
        local.or_else(|| stored.documents.get(name)).cloned()
    }

    /// Serves `entries` as the document `name`, on this peer alone.
    pub(crate) fn replace_locally(&self, name: &str, entries: &Entries) {
        let served = self.served_document(name).unwrap_or_default();
        let last_publication = None;
        let edits = edits_between(Some(&served), last_publication, entries).unwrap_or_default();
        self.edit_locally(name, edits);
    }

    /// Applies `edits` to the document `name`, on this peer alone.
    pub(crate) fn edit_locally(&self, name: &str, edits: Edits) {
        if !edits.is_empty() {
            self.overlay().send_modify(|overlay| {
                let stored = overlay.servable_stored(self.replica());
                overlay.edit(&stored, name, edits, clock::now_ms());
            });
        }
    }

    /// Drops the local document `name`, so that the stored one is served again.
    pub(crate) fn discard_local(&self, name: &str) {
        self.overlay().send_if_modified(|overlay| overlay.retain(|other| other != name));
    }

    /// Records that this detached peer has read the source of the document `name`.
    pub(crate) fn mark_source_read(&self, name: &str) {
        self.overlay().send_if_modified(|overlay| overlay.sources_read.insert(name.to_owned()));
    }

    /// Waits until a kill of this process would not lose `overlay`, or saving it has failed.
    pub(crate) async fn await_saved(&self, overlay: &Overlay) {
        drop(
            self.saved_overlay_version()
                .subscribe()
                .wait_for(|saved| *saved >= overlay.version)
                .await,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(value: &str) -> Entries {
        Entries::from([("http/routers/a".into(), value.into())])
    }

    fn served(store: &Store, name: &str) -> String {
        let document = store.served_document(name).unwrap();
        String::from_utf8(document.entries["http/routers/a"].bytes.to_vec()).unwrap()
    }

    #[tokio::test]
    async fn a_local_document_yields_only_to_an_equal_or_later_one() {
        let hour_ms = 3_600_000;
        for (stored, made_ms, expected, is_local) in [
            ("other", clock::now_ms() + hour_ms, "local", true),
            ("local", clock::now_ms() + hour_ms, "local", false),
            ("other", clock::now_ms() - hour_ms, "other", false),
        ] {
            let store = Store::alone();
            store.replace("http", &entries("first")).await.unwrap();
            store.replace_locally("http", &entries("local"));
            assert_eq!(served(&store, "http"), "local");
            store
                .overlay()
                .send_modify(|it| it.documents.get_mut("http").unwrap().made_ms = made_ms);
            store.replace("http", &entries(stored)).await.unwrap();
            assert_eq!(served(&store, "http"), expected);
            assert_eq!(!store.stored_and_overlay().overlay.is_empty(), is_local);
        }
    }

    #[test]
    fn a_leader_whose_clock_is_ahead_does_not_displace_a_fresh_local_document() {
        let made_ms = 100_000;
        for published_ms in [Some(made_ms + 60_000), None] {
            assert!(!is_clearly_later(published_ms, made_ms, made_ms + 100));
            assert!(is_clearly_later(published_ms, made_ms, made_ms + PUBLICATION_DELAY_MS));
        }
        assert!(!is_clearly_later(Some(made_ms + 100), made_ms, made_ms + 60_000));
    }

    #[tokio::test]
    async fn a_blank_peer_hides_the_log_and_later_keeps_only_what_shared_sources_gave_it() {
        for (name, after_joining) in [
            ("http", "local"),
            ("kubernetescrd", "local"),
            ("swarm", "local"),
            ("file", "stored"),
            ("docker", "stored"),
            ("docker-edge-1", "stored"),
            (".docker-edge-1", "stored"),
        ] {
            let store = Store::alone();
            store.overlay().send_modify(|overlay| overlay.is_blank = true);
            store.replace(name, &entries("stored")).await.unwrap();
            assert!(store.served_document(name).is_none());
            store.replace_locally(name, &entries("local"));
            assert_eq!(served(&store, name), "local");
            store.overlay().send_modify(|overlay| overlay.is_blank = false);
            assert_eq!(served(&store, name), after_joining, "{name}");
        }
    }
}
