//! Writes records, in as many commands as that takes.

use pontoon_state::command::{Reply, Revision, WriteRecords};
use pontoon_state::records::Write;

use super::replica::Replica;
use crate::consensus::proposals::ProposeError;

const BATCH_WRITES_MAX: usize = 2000;
/// A command takes more writes while they fit into this: with every few commands, sled rewrites the ones before.
const SMALL_WRITES_BYTES_MAX: usize = 1536 << 10;

/// Why records were not written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster did not take the command.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A record was not as a write expected it.
    #[error("a record was changed at the same time")]
    Conflict,
    /// The state machine rejected the command.
    #[error("rejected: {0}")]
    Refused(String),
}

impl Replica {
    /// Carries out any number of writes; up to 2,000 are atomic. Returns the revision of the last.
    pub async fn write_records(
        &self,
        writes: &[Write],
        fence: Option<&(String, u64)>,
    ) -> Result<Revision, Error> {
        let mut revision = Revision(0);
        let largest = writes.iter().map(Write::bytes).max().unwrap_or(1);
        for part in writes.chunks(BATCH_WRITES_MAX.max(SMALL_WRITES_BYTES_MAX / largest)) {
            let command = WriteRecords { writes: part.to_vec(), fence: fence.cloned() };
            let applied = self.propose(command.into()).await?;
            match applied.reply {
                Reply::Refused { reason, .. } => return Err(Error::Refused(reason)),
                Reply::Conflict { .. } => return Err(Error::Conflict),
                Reply::Stored { .. } | Reply::Unchanged => revision = applied.revision,
            }
        }
        Ok(revision)
    }
}
