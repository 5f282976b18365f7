//! Switches of maintenance that were made without a quorum.
//!
//! Each peer that could be reached applies such a switch, saves it in `dataDir`, and commits it when the quorum returns. It is void
//! once the log shows a switch of the same router, or a change of its author's token, that the accepting peer had not seen.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use pontoon_base::task::Group;
use pontoon_base::{clock, state_file};
use pontoon_cluster::{
    API_TOKENS, Documents, Expected, ProposeError, REVOKED_TOKENS, Reply, Revision,
};
use pontoon_middleware::maintenance::Notice;
use pontoon_peers::Topic;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{error, warn};

use super::{DOCUMENT, ENDED, record_end, write};
use crate::documents::Store;

const TOPIC: Topic<(String, Switch), bool> = Topic::json("maintenance", Duration::from_secs(2));
const FILE_NAME: &str = "pending-maintenance";
const SWITCHES_MAX: usize = 1024;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A peer that returns after a long time must not close a site.
const RESTORED_AGE_MS_MAX: u64 = 24 * 3_600_000;

/// By the router's qualified name.
pub(crate) type Switches = BTreeMap<String, Switch>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Switch {
    /// `None` ends the maintenance.
    pub(super) notice: Option<Notice>,
    author: String,
    has_replicated_token: bool,
    /// What the accepting peer had applied.
    seen: Revision,
    made_ms: u64,
}

#[derive(Debug, thiserror::Error)]
#[error("{SWITCHES_MAX} routers were already switched without a quorum: restore the quorum first")]
pub struct TooManySwitches;

fn revision_of(documents: &Documents, document: &str, key: &str) -> Option<Revision> {
    Some(documents.documents.get(document)?.entries.get(key)?.revision)
}

impl Switch {
    pub(super) fn is_void(&self, router: &str, documents: &Documents) -> bool {
        documents.revision > self.seen
            && (self.has_missed(documents, DOCUMENT, router)
                || self.has_missed(documents, ENDED, router)
                || self.is_revoked(documents))
    }

    fn has_missed(&self, documents: &Documents, document: &str, key: &str) -> bool {
        revision_of(documents, document, key) > Some(self.seen)
    }

    fn is_revoked(&self, documents: &Documents) -> bool {
        if self.has_replicated_token {
            return revision_of(documents, API_TOKENS, &self.author)
                .is_none_or(|it| it > self.seen);
        }
        let prefix = format!("{} ", self.author);
        documents.documents.get(REVOKED_TOKENS).is_some_and(|revoked| {
            revoked
                .entries
                .iter()
                .any(|(key, it)| key.starts_with(&prefix) && it.revision > self.seen)
        })
    }
}

/// Switches `router` here and on the peers that can be reached. Returns each other peer, and whether it has the switch.
pub async fn switch(
    store: &Store,
    router: &str,
    notice: Option<Notice>,
    author: &str,
) -> Result<BTreeMap<String, bool>, TooManySwitches> {
    let documents = store.documents();
    let switch = Switch {
        notice,
        author: author.to_owned(),
        has_replicated_token: revision_of(&documents, API_TOKENS, author).is_some(),
        seen: documents.revision,
        made_ms: clock::now_ms(),
    };
    if !insert(store.pending_maintenance(), router.to_owned(), switch.clone()) {
        return Err(TooManySwitches);
    }
    let responses = TOPIC.gather(store.cluster(), &(router.to_owned(), switch)).await;
    Ok(responses.missing.into_iter().map(|peer| (peer, false)).chain(responses.value).collect())
}

fn insert(pending: &watch::Sender<Switches>, router: String, switch: Switch) -> bool {
    pending.send_if_modified(|all| {
        let fits = all.len() < SWITCHES_MAX || all.contains_key(&router);
        if fits {
            let (author, on) = (&switch.author, switch.notice.is_some());
            warn!(%router, %author, on, "maintenance switched without a quorum");
            all.insert(router, switch);
        }
        fits
    })
}

/// Restores the switches of the previous process, and starts to accept, save and commit switches.
pub(crate) async fn start(store: &Store, tasks: &Group) {
    let Some(cluster) = store.cluster() else { return };
    let (pending, path) = (store.pending_maintenance().clone(), cluster.data_dir().join(FILE_NAME));
    let source = path.clone();
    let mut saved = spawn_blocking(move || load(&source)).await.ok().flatten().unwrap_or_default();
    saved.retain(|_, switch| clock::now_ms().abs_diff(switch.made_ms) < RESTORED_AGE_MS_MAX);
    pending.send_replace(saved);
    let replica = store.replica();
    tasks.spawn_until_stopped(replica.until_released(save_changes(path, pending.subscribe())));
    tasks.spawn_until_stopped(replica.until_released(commit_changes(store.clone())));
    TOPIC.serve(cluster, move |_, (router, switch)| Some(insert(&pending, router, switch)));
}

fn load(path: &Path) -> Option<Switches> {
    serde_json::from_slice(&fs::read(path).ok()?)
        .inspect_err(|error| error!(%error, path = %path.display(), "ignoring a damaged file"))
        .ok()
}

fn save(path: &Path, switches: &Switches) -> io::Result<()> {
    state_file::replace(path, &serde_json::to_vec(switches)?)
}

async fn save_changes(path: PathBuf, mut changes: watch::Receiver<Switches>) {
    while changes.changed().await.is_ok() {
        let switches = changes.borrow_and_update().clone();
        let target = path.clone();
        if let Ok(Err(error)) = spawn_blocking(move || save(&target, &switches)).await {
            error!(%error, path = %path.display(), "a restart would undo a switch of maintenance: make this file writable");
        }
    }
}

async fn commit_changes(store: Store) {
    let mut changes = store.pending_maintenance().subscribe();
    while changes.wait_for(|all| !all.is_empty()).await.is_ok() {
        tokio::time::sleep(RETRY_INTERVAL).await;
        if store.replica().linearizable().await.is_err() {
            continue;
        }
        let switches = changes.borrow().clone();
        for (router, switch) in switches {
            if commit(&store, &router, &switch).await.is_err() {
                break;
            }
            store.pending_maintenance().send_if_modified(|all| {
                all.get(&router) == Some(&switch) && all.remove(&router).is_some()
            });
        }
    }
}

async fn commit(store: &Store, router: &str, switch: &Switch) -> Result<(), ProposeError> {
    let (documents, author) = (store.documents(), &switch.author);
    if switch.is_void(router, &documents) {
        // Another peer may have committed this very switch.
        if super::committed(&documents).get(router) != switch.notice.as_ref() {
            error!(%router, %author, "a switch of maintenance without a quorum is void, since the majority has switched the router or revoked the token: repeat it if needed");
        }
        return Ok(());
    }
    let expected = revision_of(&documents, DOCUMENT, router).map_or(Expected::Absent, Expected::At);
    match write(store, router, switch.notice.as_ref(), expected, author).await? {
        Reply::Refused { reason, .. } => {
            error!(%router, %reason, "cannot commit a switch of maintenance");
        }
        _ if switch.notice.is_none() => record_end(store, router, author).await?,
        // An operator has ended it since the check above, and found nothing to delete.
        Reply::Stored { revision, .. } if switch.has_missed(&store.documents(), ENDED, router) => {
            write(store, router, None, Expected::At(revision), author).await?;
        }
        Reply::Stored { .. } | Reply::Unchanged | Reply::Conflict { .. } => {}
    }
    Ok(())
}
