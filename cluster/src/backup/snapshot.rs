//! The state that goes into a backup, and whether a peer has any that deserves to.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use pontoon_state::command::Restore;
use pontoon_state::records::Records;

use super::{Backup, Origin, Pieces};
use crate::raft::replicated::Replicated;
use crate::secret::Keyring;
use crate::{Cluster, Standing};

/// This peer's state is not that of its cluster.
#[derive(Debug, thiserror::Error)]
#[error("this peer does not hold the cluster's state, so take the backup on another: {0}")]
pub struct Error(String);

/// All documents and records as of one revision.
pub struct Snapshot {
    /// The caller adds the files.
    pub backup: Backup,
    /// All records.
    pub records: Records,
    keyring: Arc<Keyring>,
}

impl Snapshot {
    pub(crate) fn new(
        keyring: Arc<Keyring>,
        replicated: &Replicated,
        peer: &str,
        taken_ms: u64,
    ) -> Self {
        let cluster_id = replicated.progress().cluster_id().unwrap_or_default();
        let origin =
            Origin { cluster_id, peer: peer.to_owned(), taken_ms, is_possibly_stale: true };
        let documents = pontoon_state::exported(&replicated.state.store);
        let state = Restore { documents, revision: replicated.revision(), ..Restore::default() };
        let records = replicated.state.records.clone();
        Self { backup: Backup { origin, state, files: Vec::new() }, records, keyring }
    }

    /// The bytes of the backup's file.
    pub fn encrypt(self) -> Pieces {
        super::write(self.keyring, self.backup, &self.records)
    }
}

impl Cluster {
    /// The cluster's current state; without a quorum, this member's.
    pub fn snapshot(&self) -> BoxFuture<'_, Result<Snapshot, Error>> {
        Box::pin(async move {
            let is_current = self.linearizable().await.is_ok();
            let problem = match self.standing().borrow().clone() {
                Standing::Outside(reason) if !is_current => {
                    Some(format!("it has not joined: {reason}"))
                }
                Standing::Removed | Standing::Returning(_) => Some("it was removed".to_owned()),
                Standing::Member | Standing::Outside(_) => self.0.core.health.second_cluster(),
            };
            if let Some(problem) = problem {
                return Err(Error(problem));
            }
            let mut snapshot = self.local_snapshot();
            snapshot.backup.origin.is_possibly_stale = !is_current;
            Ok(snapshot)
        })
    }

    /// What this peer has applied, whatever it is to the cluster.
    pub fn local_snapshot(&self) -> Snapshot {
        let (base, keyring) = (&self.0.core.base, Arc::clone(&self.0.keyring));
        let now_ms = base.clocks.times().wall_ms;
        Snapshot::new(keyring, &base.shared.read(), &base.identity.name, now_ms)
    }
}
