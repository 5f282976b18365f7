//! What a peer serves in place of stored documents, because it could not follow the log when its sources changed.
//!
//! A *detached* peer (`overlay/monitor.rs`) runs the providers as a leader would, on a [`Store::local`] whose writes end up here.
//! The plan is made of the stored documents with these on top. `overlay/saved.rs` carries them across a restart.
//!
//! A local document outlasts the detachment, so that no route flaps before the leader has published the same change. It ends when
//! the stored one equals it or was published later, or when the leader has read its source and disagrees.

pub(crate) mod monitor;
mod saved;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_base::clock;
use pontoon_base::task::Group;
use pontoon_cluster::{Document, Documents, Entry, Replica, Revision, Standing, is_internal};
use pontoon_provider::Entries;
use pontoon_startup as startup;

use crate::documents::{Edits, Store};
use crate::providers::publish::edits;

/// Documents are compared by their revisions, so those of local ones are beyond any that the log reaches.
const FIRST_LOCAL_REVISION: u64 = 1 << 62;
/// A leader may publish what it has read this long before, because publications are throttled.
const PUBLICATION_DELAY_MS: u64 = 3000;

/// Whether this peer follows the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Mode {
    /// It is not known yet.
    Starting,
    #[default]
    Following,
    /// It cannot, for this reason, and follows its own sources.
    Detached(String),
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Overlay {
    pub mode: Mode,
    /// This peer has never had the cluster's state. What it has replayed so far is not served, because it may lack a later guard.
    pub is_blank: bool,
    /// A restart would lose local documents.
    pub is_unsaved: bool,
    documents: BTreeMap<String, Local>,
    /// Rises with each change that has to be saved.
    version: u64,
    /// The documents whose sources this peer has read since it was detached.
    read: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq)]
struct Local {
    document: Arc<Document>,
    /// The revision of the stored document that it replaces, and 0 if there is none.
    replaces: Revision,
    made_ms: u64,
}

/// The stored documents and the overlay, as of one moment.
pub(crate) struct Served {
    /// Empty on a blank peer.
    pub(crate) stored: Arc<Documents>,
    pub(crate) overlay: Overlay,
}

impl Overlay {
    pub fn is_detached(&self) -> bool {
        matches!(self.mode, Mode::Detached(_))
    }

    /// The providers whose configuration differs from the stored one.
    pub fn providers(&self) -> impl Iterator<Item = &str> {
        self.documents.keys().map(String::as_str).filter(|name| !is_internal(name))
    }

    pub fn has_read(&self, document: &str) -> bool {
        self.read.contains(document)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.documents.is_empty()
    }

    pub(crate) fn applied_to(&self, stored: &Arc<Documents>) -> Arc<Documents> {
        if self.is_empty() {
            return stored.clone();
        }
        let mut all = Documents::clone(stored);
        let local = self.documents.iter().map(|(name, it)| (name.clone(), it.document.clone()));
        all.documents.extend(local);
        Arc::new(all)
    }

    fn stored(&self, replica: &Replica) -> Arc<Documents> {
        if self.is_blank { Arc::default() } else { replica.documents() }
    }

    /// Changes the document that is served under `name`. Unchanged entries keep their revisions, which order containers.
    fn edit(&mut self, stored: &Documents, name: &str, edits: Edits, made_ms: u64) {
        let replaced = stored.documents.get(name).cloned().unwrap_or_default();
        let before = self.documents.get(name).map_or(&replaced, |local| &local.document);
        let mut entries = before.entries.clone();
        self.version += 1;
        let revision = Revision(stored.revision.0 + self.version);
        entries.extend(edits.set.into_iter().map(|(key, bytes)| (key, Entry { revision, bytes })));
        for key in &edits.deleted {
            entries.remove(key);
        }
        let document =
            Arc::new(Document { revision: Revision(FIRST_LOCAL_REVISION + self.version), entries });
        if has_same_content(&document, &replaced) {
            self.documents.remove(name);
        } else {
            let local = Local { document, replaces: replaced.revision, made_ms };
            self.documents.insert(name.to_owned(), local);
        }
    }

    /// Removes the documents that the log has caught up with. Returns whether anything has changed.
    fn prune(&mut self, stored: &Documents, replica: &Replica) -> bool {
        // What a detached peer still receives of the log may be far behind its sources.
        if self.is_detached() {
            return false;
        }
        let mut has_changed = false;
        self.documents.retain(|name, local| {
            let newer = stored.documents.get(name).filter(|it| it.revision > local.replaces);
            let Some(newer) = newer else { return true };
            has_changed = true;
            let is_first = std::mem::replace(&mut local.replaces, newer.revision) == Revision(0);
            !is_first
                && !has_same_content(newer, &local.document)
                && published_ms(replica, name, newer)
                    .is_some_and(|it| it < local.made_ms + PUBLICATION_DELAY_MS)
        });
        self.version += u64::from(has_changed);
        has_changed
    }

    /// Returns whether anything was removed.
    fn retain(&mut self, is_kept: impl Fn(&str) -> bool) -> bool {
        let before = self.documents.len();
        self.documents.retain(|name, _| is_kept(name));
        let has_changed = self.documents.len() < before;
        self.version += u64::from(has_changed);
        has_changed
    }
}

fn has_same_content(one: &Document, other: &Document) -> bool {
    one.entries.differences(&other.entries, |a, b| a.bytes == b.bytes).is_empty()
}

/// `None` if the history does not have the last change of `document`.
fn published_ms(replica: &Replica, name: &str, document: &Document) -> Option<u64> {
    let before = Revision(document.revision.0.saturating_sub(1));
    Some(replica.changes_since(name, before).ok()?.first()?.stamp_ms)
}

/// Finds out what this peer starts with, and restores the local documents of its last process. It must precede the first plan.
pub async fn open(store: &Store, options: &startup::Cluster, tasks: &Group) {
    let Some(cluster) = store.cluster() else { return };
    let (files, content) = saved::Files::open(cluster).await;
    let trouble = cluster.trouble();
    let founds_alone =
        options.is_alone() || (options.join.is_empty() && options.initial_peers.len() == 1);
    let is_new = store.documents().revision == Revision(0) && (!founds_alone || trouble.is_some());
    let is_unfinished = content.is_blank && *cluster.standing().borrow() != Standing::Member;
    let mut overlay =
        Overlay { mode: Mode::Starting, is_blank: is_new || is_unfinished, ..Overlay::default() };
    let is_saved = overlay.is_blank == content.is_blank;
    content.restore(&mut overlay, store.replica());
    store.saved_overlay().send_replace(overlay.version);
    overlay.version += u64::from(!is_saved);
    overlay.prune(&overlay.stored(store.replica()), store.replica());
    overlay.mode = trouble.map_or(Mode::Starting, Mode::Detached);
    store.overlay().send_replace(overlay);
    if let Some(files) = files {
        tasks.spawn_until_stopped(store.replica().until_released(files.follow(store.clone())));
    }
}

impl Store {
    pub(crate) fn served(&self) -> Served {
        let mut served = None;
        self.overlay().send_if_modified(|overlay| {
            let stored = overlay.stored(self.replica());
            let has_changed = overlay.prune(&stored, self.replica());
            served = Some(Served { stored, overlay: overlay.clone() });
            has_changed
        });
        served.expect("the closure has run")
    }

    /// The local document of a provider, or else the stored one.
    pub fn served_document(&self, name: &str) -> Option<Arc<Document>> {
        let Served { stored, overlay } = self.served();
        let local = overlay.documents.get(name).map(|it| &it.document);
        local.or_else(|| stored.documents.get(name)).cloned()
    }

    /// Serves `entries` on this peer alone.
    pub(crate) fn adopt(&self, name: &str, entries: &Entries) {
        let served = self.served_document(name).unwrap_or_default();
        let edits = edits(Some(&served), None, entries).unwrap_or_default();
        self.adopt_edits(name, edits);
    }

    pub(crate) fn adopt_edits(&self, name: &str, edits: Edits) {
        if !edits.is_empty() {
            self.overlay().send_modify(|overlay| {
                let stored = overlay.stored(self.replica());
                overlay.edit(&stored, name, edits, clock::now_ms());
            });
        }
    }

    /// Serves the stored document again.
    pub(crate) fn discard_local(&self, name: &str) {
        self.overlay().send_if_modified(|overlay| overlay.retain(|other| other != name));
    }

    pub(crate) fn note_read(&self, name: &str) {
        self.overlay().send_if_modified(|overlay| overlay.read.insert(name.to_owned()));
    }

    /// Waits until a kill of this process would not lose `overlay`, or saving it has failed.
    pub(crate) async fn await_saved(&self, overlay: &Overlay) {
        drop(self.saved_overlay().subscribe().wait_for(|saved| *saved >= overlay.version).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(value: &str) -> Entries {
        Entries::from([("http/routers/a".into(), value.into())])
    }

    fn served(store: &Store) -> Vec<u8> {
        store.served_document("http").unwrap().entries["http/routers/a"].bytes.to_vec()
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
            store.adopt("http", &entries("local"));
            assert_eq!(served(&store), b"local");
            store
                .overlay()
                .send_modify(|it| it.documents.get_mut("http").unwrap().made_ms = made_ms);
            store.replace("http", &entries(stored)).await.unwrap();
            assert_eq!(served(&store), expected.as_bytes());
            assert_eq!(!store.served().overlay.is_empty(), is_local);
        }
    }

    #[tokio::test]
    async fn a_blank_peer_serves_nothing_that_it_replays_and_then_only_that() {
        let store = Store::alone();
        store.overlay().send_modify(|overlay| overlay.is_blank = true);
        store.replace("http", &entries("stored")).await.unwrap();
        assert!(store.served_document("http").is_none());
        store.adopt("http", &entries("local"));
        assert_eq!(served(&store), b"local");
        store.overlay().send_modify(|overlay| overlay.is_blank = false);
        assert_eq!(served(&store), b"stored");
    }
}
