//! The replicated documents, as the control loops read and write them.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use pontoon_acme::inventory::Inventory;
use pontoon_cluster::known_fault::{self, KnownFault};
use pontoon_cluster::{
    Applied, Cluster, Command, Document, Documents, Expected, PatchDocument, ProposeError,
    PutDocument, Replica, Reply, Revision, Standing, Value,
};
use pontoon_provider::Entries;
use pontoon_provider::replicas::Host;
use tokio::sync::watch;

use crate::overlay::{Overlay, Served};
use crate::plan::maintenance::pending::Switches;
use crate::providers::unpublished::Unpublished;
use crate::tls::acme::index::Index;

/// Where documents are kept. Clones share it.
#[derive(Clone)]
pub struct Store {
    replica: Replica,
    index: Arc<Index>,
    fallback: Arc<ArcSwapOption<Documents>>,
    pending_maintenance: watch::Sender<Switches>,
    own_engine: watch::Sender<Option<Arc<Host>>>,
    overlay: watch::Sender<Overlay>,
    saved_overlay: watch::Sender<u64>,
    unpublished: Unpublished,
    /// See [`Self::local`].
    is_local: bool,
}

/// Why a provider's document was not published.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error("{0}")]
    Propose(#[from] ProposeError),
    #[error("rejected: {0}")]
    Refused(String),
    #[error("rejected: the document is at revision {0}")]
    Conflict(Revision),
}

impl From<Cluster> for Store {
    fn from(cluster: Cluster) -> Self {
        Self::new(cluster.into())
    }
}

impl Store {
    pub fn alone() -> Self {
        Self::new(Replica::alone())
    }

    pub fn new(replica: Replica) -> Self {
        Self {
            replica,
            index: Arc::default(),
            fallback: Arc::default(),
            pending_maintenance: watch::Sender::new(Switches::new()),
            own_engine: watch::Sender::new(None),
            overlay: watch::Sender::default(),
            saved_overlay: watch::Sender::default(),
            unpublished: Unpublished::default(),
            is_local: false,
        }
    }

    /// The store of a detached peer's providers. It reads the served documents, and publishes to the overlay.
    pub(crate) fn local(&self) -> Self {
        Self { is_local: true, ..self.clone() }
    }

    pub(crate) fn is_local(&self) -> bool {
        self.is_local
    }

    pub(crate) fn unpublished(&self) -> &Unpublished {
        &self.unpublished
    }

    pub fn overlay(&self) -> &watch::Sender<Overlay> {
        &self.overlay
    }

    /// The version of the overlay that was last written to `dataDir`.
    pub(crate) fn saved_overlay(&self) -> &watch::Sender<u64> {
        &self.saved_overlay
    }

    /// The peers that share the documents; none where no cluster is configured.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.replica.cluster()
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// What has been applied here.
    pub fn documents(&self) -> Arc<Documents> {
        if self.is_local {
            let Served { stored, overlay } = self.served();
            return overlay.applied_to(&stored);
        }
        self.replica.documents()
    }

    /// The last good documents, while this peer serves them because it died compiling newer ones.
    pub(crate) fn fallback(&self) -> Option<Arc<Documents>> {
        self.fallback.load_full()
    }

    pub(crate) fn set_fallback(&self, documents: Option<Arc<Documents>>) {
        self.fallback.store(documents);
    }

    /// Switches of maintenance that wait for a quorum.
    pub(crate) fn pending_maintenance(&self) -> &watch::Sender<Switches> {
        &self.pending_maintenance
    }

    /// This peer's live containers with `runsOn: eachPeer`, which it serves before they are stored.
    pub(crate) fn own_engine(&self) -> &watch::Sender<Option<Arc<Host>>> {
        &self.own_engine
    }

    /// The certificates of resolvers and their orders, as applied here.
    pub fn inventory(&self) -> Arc<Inventory> {
        self.index.update(&self.replica)
    }

    pub(crate) fn index(&self) -> &Arc<Index> {
        &self.index
    }

    /// Changes with each revision that is applied here.
    pub fn watch(&self) -> watch::Receiver<Revision> {
        self.replica.watch()
    }

    /// A new cluster begins at feature level 1, and reaches that of its members a moment after its first election. A write in
    /// between would be told to finish an upgrade, or be stored in the form of an earlier release.
    pub async fn await_first_level(&self, limit: Duration) {
        let Some(cluster) = self.cluster() else { return };
        let is_about_to_rise = || {
            let is_member = *cluster.standing().borrow() == Standing::Member;
            is_member
                && cluster.level() == 1
                && cluster.level_holds().iter().all(|(_, level)| *level > 1)
        };
        let mut applied = self.watch();
        let risen = async { while is_about_to_rise() && applied.changed().await.is_ok() {} };
        drop(tokio::time::timeout(limit, risen).await);
    }

    /// One provider's document, as applied here.
    pub fn document(&self, provider: &str) -> Option<Arc<Document>> {
        if self.is_local { self.served_document(provider) } else { self.replica.document(provider) }
    }

    /// Changes entries of a document, all of them or none.
    pub async fn patch(&self, patch: PatchDocument, author: &str) -> Result<Reply, ProposeError> {
        if self.is_local {
            let edits = Edits {
                set: patch.set.into_iter().map(|(key, value, _)| (key.into(), value)).collect(),
                deleted: patch.delete.into_iter().map(|(key, _)| key.into()).collect(),
                ..Edits::default()
            };
            self.adopt_edits(&patch.provider, edits);
            return Ok(Reply::Unchanged);
        }
        Ok(self.replica.propose(Command::patch(patch, author)).await?.reply)
    }

    /// Puts a provider's document in force: all of it, or the edits that come to the same. `term` is the one in which
    /// this peer leads.
    pub(crate) async fn publish(
        &self,
        provider: &str,
        entries: &Entries,
        edits: Option<Edits>,
        term: u64,
    ) -> Result<(), PublishError> {
        if self.is_local {
            self.adopt(provider, entries);
            return Ok(());
        }
        let Some(edits) = edits else {
            return self.put(provider, entries, Expected::Any, Some(term)).await.map(drop);
        };
        self.apply(provider, edits, Some(term)).await.map(drop)
    }

    /// As [`Self::publish`], for a peer that need not lead: it fails if the document has changed since `edits` were made.
    pub(crate) async fn edit(
        &self,
        provider: &str,
        entries: &Entries,
        edits: Option<Edits>,
    ) -> Result<Revision, PublishError> {
        if self.is_local {
            self.adopt(provider, entries);
            return Ok(self.replica.documents().revision);
        }
        match edits {
            Some(edits) => self.apply(provider, edits, None).await,
            None => self.put(provider, entries, Expected::Absent, None).await,
        }
    }

    async fn apply(
        &self,
        provider: &str,
        edits: Edits,
        fence: Option<u64>,
    ) -> Result<Revision, PublishError> {
        let any = Expected::Any;
        let set = edits.set.into_iter().map(|(key, value)| (key.to_string(), value, any));
        let deleted = edits.deleted.iter().map(|key| (key.to_string(), any));
        let patch = PatchDocument {
            provider: provider.to_owned(),
            set: set.collect(),
            delete: deleted.collect(),
            expected_document: if known_fault::has(KnownFault::NoFence) {
                any
            } else {
                Expected::still(edits.expected)
            },
            fence,
        };
        stored(self.replica.propose(Command::patch(patch, provider)).await?)
    }

    /// Replaces a document for somebody who need not lead; the revision that holds it.
    pub async fn replace(
        &self,
        provider: &str,
        entries: &Entries,
    ) -> Result<Revision, PublishError> {
        self.put(provider, entries, Expected::Any, None).await
    }

    async fn put(
        &self,
        provider: &str,
        entries: &Entries,
        expected: Expected,
        fence: Option<u64>,
    ) -> Result<Revision, PublishError> {
        let entries = entries.iter().map(|(key, value)| (key.to_string(), value.clone()));
        let put = PutDocument {
            provider: provider.to_owned(),
            entries: entries.collect(),
            expected,
            fence,
        };
        stored(self.replica.propose(Command::put(put, provider)).await?)
    }
}

/// The revision at which a write is in force.
fn stored(applied: Applied) -> Result<Revision, PublishError> {
    match applied.reply {
        Reply::Stored { .. } | Reply::Unchanged => Ok(applied.revision),
        Reply::Refused { reason, .. } => Err(PublishError::Refused(reason)),
        Reply::Conflict { current, .. } => Err(PublishError::Conflict(current)),
    }
}

/// What changes in a document.
#[derive(Debug, Default)]
pub struct Edits {
    pub set: Vec<(Arc<str>, Value)>,
    pub deleted: Vec<Arc<str>>,
    /// The revision of the document that they are for.
    pub expected: Revision,
}

impl Edits {
    pub fn is_empty(&self) -> bool {
        self.set.is_empty() && self.deleted.is_empty()
    }
}
