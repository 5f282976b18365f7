//! Restores a backup. Its records are too many for one command, so they are written first, in batches. One last command
//! replaces the documents and deletes all other records: no certificate of the backup is ever missing.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use pontoon_state::command::{
    Command, Idempotency, Operation, Reply, Restore, Revision, WriteRecords,
};
use pontoon_state::records::{Kind, Record, Write};

use crate::backup::{self, Batches};
use crate::platform::Work;
use crate::proposals::{Applied, ProposeError};
use crate::reads::ReadError;
use crate::{BackupError, Cluster, Document, Invitation, Value};

/// Why a backup was not restored.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The newest state is not known.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The cluster did not take it.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The state machine refused it.
    #[error("not restored: {0}")]
    Refused(String),
    /// It failed after the first records were written.
    #[error("only some records were restored: repeat the restore with force")]
    Interrupted(#[source] Box<Self>),
}

impl Cluster {
    /// Replaces all documents and records with those of a backup; without `force` only if there is no configuration and no
    /// certificate. `open` is called twice: all of the backup is verified before anything changes.
    pub async fn restore<R: Read + Send + 'static>(
        &self,
        open: impl Fn() -> std::io::Result<R>,
        force: bool,
        author: &str,
        idempotency: Option<Idempotency>,
    ) -> Result<Applied, Error> {
        let open = || open().map_err(|error| BackupError::Read(error.kind()));
        let (keyring, source) = (Arc::clone(&self.0.keyring), open()?);
        let verify = move || backup::read(keyring, source)?.1.try_for_each(|batch| batch.map(drop));
        self.compute(verify).await??;
        let before = self.linearizable().await?;
        if !force && self.has_data() {
            let reason =
                "the cluster holds documents or certificates; restore with force replaces them";
            return Err(Error::Refused(reason.to_owned()));
        }
        let (keyring, source) = (Arc::clone(&self.0.keyring), open()?);
        let (documents, batches) = self.compute(move || backup::read(keyring, source)).await??;
        let stale_records = self.replica().has_records().then_some(before);
        let mut restore = Restore { force, stale_records, ..documents };
        let mut written = Revision(0);
        let restored = async {
            self.restore_records(batches, &mut written).await?;
            // A machine may have joined while the records were written.
            self.linearizable().await?;
            if let Some(uses) = self.replica().document(Invitation::USES_DOCUMENT) {
                keep_token_uses(&mut restore, &uses);
            }
            let operation = Operation::Restore(restore);
            let command = Command { operation, author: author.to_owned(), idempotency };
            accepted(self.propose(command).await?)
        };
        match restored.await {
            Err(error) if written > Revision(0) => Err(Error::Interrupted(Box::new(error))),
            restored => restored,
        }
    }

    fn has_data(&self) -> bool {
        let replicated = self.0.core.base.shared.read();
        let certificates = replicated.state.records.of(Kind::Certificates).records();
        replicated.state.has_configuration() || !certificates.is_empty()
    }

    /// `written` follows the revision of the last batch.
    async fn restore_records(
        &self,
        mut batches: Batches,
        written: &mut Revision,
    ) -> Result<(), Error> {
        loop {
            let (batch, rest) = self.compute(move || (batches.next(), batches)).await?;
            let Some((kind, records)) = batch.transpose()? else { return Ok(()) };
            batches = rest;
            if !kind.is_restored() {
                continue;
            }
            let now_ms = self.0.core.base.clocks.times().stamp_ms;
            let live = records.into_iter().filter(|(_, record)| record.is_live(now_ms));
            let write = |(key, record): (String, Record)| Write {
                ttl_ms: record.expires_ms.saturating_sub(now_ms),
                ..Write::put(kind, key, record.value)
            };
            let command = WriteRecords { writes: live.map(write).collect(), fence: None };
            *written = accepted(self.propose(command.into()).await?)?.revision;
        }
    }

    async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ProposeError> {
        let host = Arc::clone(&self.0.core.base.host);
        let done = self.run(async move { host.run(Work::Compute, job).await }).await;
        done.and_then(Result::ok).ok_or(ProposeError::Shutdown)
    }
}

/// Adds the `current` uses of join tokens to those of the backup, so that no used token becomes valid again.
fn keep_token_uses(restore: &mut Restore, current: &Document) {
    let saved = restore.documents.extract_if(.., |(name, _)| *name == Invitation::USES_DOCUMENT);
    let mut uses: BTreeMap<String, Value> = saved.flat_map(|(_, entries)| entries).collect();
    for (token, entry) in &current.entries {
        if uses.get(&**token).is_none_or(|saved| saved.len() <= entry.bytes.len()) {
            uses.insert(token.to_string(), entry.bytes.clone());
        }
    }
    restore.documents.push((Invitation::USES_DOCUMENT.to_owned(), uses.into_iter().collect()));
}

fn accepted(applied: Applied) -> Result<Applied, Error> {
    match applied.reply {
        Reply::Stored { .. } | Reply::Unchanged => Ok(applied),
        Reply::Refused { reason, .. } => Err(Error::Refused(reason)),
        Reply::Conflict { current, .. } => {
            Err(Error::Refused(format!("conflict with revision {current}")))
        }
    }
}
