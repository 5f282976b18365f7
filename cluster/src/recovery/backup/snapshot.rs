//! The state that goes into a backup.

use std::sync::Arc;

use pontoon_state::command::Restore;
use pontoon_state::records::Records;

use super::{Backup, Origin, Pieces};
use crate::common::secret::Keyring;
use crate::storage::replicated::Replicated;

/// This peer's state is not that of its cluster.
#[derive(Debug, thiserror::Error)]
#[error("this peer does not hold the cluster's state, so take the backup on another: {0}")]
pub struct Error(pub(crate) String);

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
