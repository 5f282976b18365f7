//! The file provider in a cluster. Every peer watches its own files, and only an edit changes the active version.
//!
//! A change counts if the peer had the active version before it, also if the peer was stopped meanwhile, or if all reachable
//! peers then have the same new files, or all voters the same files. Any other difference is a problem, which
//! `pontoon cluster publish-files` settles. A detached peer serves a change that counts by itself, and publishes it on its return.

mod history;
mod watcher;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::{Cluster, Revision, Role, level};
use pontoon_peers::Topic;
use pontoon_provider::{Entries, Provider, Updates, source_errors};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use self::watcher::Watcher;
use crate::documents::{PublishError, Store};
use crate::overlay::Mode;

/// The name of the provider and of its document.
pub const PROVIDER: &str = "file";
/// A peer responds with [`State::candidate`].
const TOPIC: Topic<(), String> = Topic::query("file-version", Duration::from_secs(2));
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How long a stalled disk may delay the start of other providers.
const DELETE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why this peer's files were not made the active ones.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("this peer cannot read its files, or has no leader yet: see its log")]
    Unread,
    #[error("this peer has no `providers.file`")]
    Disabled,
    #[error("the leader runs an earlier release, which applies only its own files: upgrade it")]
    EarlierLeader,
    #[error(transparent)]
    Publish(#[from] PublishError),
}

#[derive(Default)]
struct State {
    /// The file or directory that is read; `None` without the provider.
    path: Option<PathBuf>,
    own: Option<Entries>,
    /// The digest of this peer's files if they may replace the active version, and otherwise empty.
    candidate: Option<String>,
    active_digest: Option<String>,
}

/// Whether the other peers have the same new files as this one.
enum Agreement {
    Unanimous,
    Contradicted,
    Unknown,
}

/// This peer's files, and how they relate to the active version.
pub struct Files {
    store: Store,
    cluster: Cluster,
    state: Arc<Mutex<State>>,
}

impl Files {
    /// `None` without a cluster.
    pub fn new(store: &Store) -> Option<Arc<Self>> {
        let (cluster, state) = (store.cluster()?.clone(), Arc::<Mutex<State>>::default());
        let shared = state.clone();
        TOPIC.serve(&cluster, move |_, ()| shared.lock().candidate.clone());
        Some(Arc::new(Self { store: store.clone(), cluster, state }))
    }

    /// Forgets the files of a provider that has stopped. The next one reads `path`.
    pub(crate) fn reset(&self, path: Option<PathBuf>) {
        *self.state.lock() = State { path, ..State::default() };
        self.cluster.report(|report| {
            report.files.remove(PROVIDER);
        });
    }

    /// If the provider returns, this peer counts as new. Otherwise its files would pass for a version that has been replaced.
    pub(crate) async fn disable(&self) {
        self.reset(None);
        let data_dir = self.cluster.data_dir().to_owned();
        let delete = tokio::task::spawn_blocking(move || history::History::delete(&data_dir));
        drop(tokio::time::timeout(DELETE_TIMEOUT, delete).await);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.state.lock().path.is_some()
    }

    /// Runs `provider` until `stop`, and publishes the changes that count, at most one each `throttle`.
    pub(crate) async fn run(
        self: Arc<Self>,
        provider: Arc<dyn Provider>,
        throttle: Duration,
        stop: CancellationToken,
    ) {
        info!(provider = PROVIDER, "Starting provider");
        let work = Box::pin(async {
            drop(self.store.overlay().subscribe().wait_for(|it| it.mode != Mode::Starting).await);
            source_errors::start(PROVIDER);
            if let Some(active) = self.store.served_document(PROVIDER) {
                provider.resume(&active).await;
            }
            let (updates, intake) = Updates::channel();
            let read = async {
                if let Err(error) = provider.run(updates, stop.clone()).await {
                    error!(%error, provider = PROVIDER, "provider stopped");
                    source_errors::note(PROVIDER, &[error.to_string()]);
                }
            };
            let watcher = Watcher::new(&self, &*provider, throttle).await;
            tokio::join!(read, watcher.run(intake));
        });
        stop.run_until_cancelled(work).await;
    }

    /// Makes this peer's files the active version, whatever they were before.
    pub async fn publish(&self) -> Result<Revision, Error> {
        if !self.is_enabled() {
            return Err(Error::Disabled);
        }
        if self.has_earlier_leader() {
            return Err(Error::EarlierLeader);
        }
        let own = self.state.lock().own.clone().ok_or(Error::Unread)?;
        Ok(self.store.replace(PROVIDER, &own).await?)
    }

    pub(crate) fn active_digest(&self) -> Option<String> {
        self.state.lock().active_digest.clone()
    }

    /// Such a leader would at once put its own files back.
    fn has_earlier_leader(&self) -> bool {
        self.cluster.status().peers.iter().any(|peer| peer.leader && peer.level < level::FILE_EDITS)
    }

    fn is_on_all_voters(&self, digest: &str) -> bool {
        let peers = self.cluster.status().peers;
        let mut voters = peers.iter().filter(|peer| peer.role == Role::Voter);
        // A peer that has not joined knows no voters.
        !peers.is_empty()
            && voters.all(|peer| {
                peer.reachable && peer.files.get(PROVIDER).is_some_and(|it| it == digest)
            })
    }

    /// `needs_all`: also the peers that are down must agree.
    async fn agreement(&self, digest: &str, needs_all: bool) -> Agreement {
        let responses = TOPIC.gather(Some(&self.cluster), &()).await.value;
        if responses.iter().any(|(_, theirs)| theirs != digest) {
            return Agreement::Contradicted;
        }
        let status = self.cluster.status();
        let mut required = status.peers.iter().filter(|peer| {
            peer.name != status.name && (peer.reachable || needs_all && peer.role == Role::Voter)
        });
        let is_complete = required.all(|peer| responses.iter().any(|(name, _)| *name == peer.name));
        if is_complete && status.reaches_majority() {
            Agreement::Unanimous
        } else {
            Agreement::Unknown
        }
    }
}
