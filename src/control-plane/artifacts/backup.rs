//! The files that belong in a backup: the log names rule sets, databases and plugins only by their digests.

use std::path::Path;

use bytes::Bytes;
use pontoon_cluster::backup::Backup;
use tokio::sync::MutexGuard;

use crate::installed::{Installed, Slot};
use crate::store::{self, Digest, Source};
use crate::{Artifacts, Error, blocking};

/// An installed file that the documents of a backup name.
pub struct Reference {
    /// The command that installs it.
    pub command: &'static str,
    source: Source,
}

/// Whether a document says which files are installed.
pub fn names_files(document: &str) -> bool {
    Slot::ALL.iter().any(|slot| slot.document == document)
}

/// The installed files that a backup names, but does not hold. Blocks.
pub fn missing(backup: &Backup) -> Vec<Reference> {
    let mut known: Vec<Digest> = backup.files.iter().map(|file| Digest::of(file)).collect();
    let reference = |slot: Slot| {
        let Slot { document, key, command } = slot;
        let (_, entry) = backup.entries(document).iter().find(|(name, _)| name == key)?;
        let Installed { sha256, url } = serde_json::from_slice(entry).ok()?;
        (!known.contains(&sha256)).then(|| known.push(sha256.clone()))?;
        Some(Reference { command, source: Source { digest: sha256, path: None, url } })
    };
    Slot::ALL.into_iter().filter_map(reference).collect()
}

/// The intact files in the data directory of a stopped peer. Blocks.
pub fn stored_files(data_dir: &Path) -> Vec<Bytes> {
    let entries = std::fs::read_dir(store::directory(data_dir)).into_iter().flatten().flatten();
    let read = |entry: std::fs::DirEntry| {
        let digest = Digest::try_from(entry.file_name().into_string().ok()?).ok()?;
        digest.verify(store::read(&entry.path()).ok()?).ok()
    };
    entries.filter_map(read).collect()
}

impl Artifacts {
    /// The content of an installed file, from this peer, another one or its URL.
    pub async fn fetch(&self, reference: &Reference) -> Result<Bytes, Error> {
        let (bytes, digest) =
            (self.obtain(&reference.source).await?, reference.source.digest.clone());
        blocking(move || digest.verify(bytes)).await
    }

    /// The plugins that this peer has obtained by their digests.
    pub fn plugin_files(&self) -> Vec<Bytes> {
        self.pinned.iter().filter_map(|digest| self.held(digest)).collect()
    }

    /// Offers the files of a backup to all peers. Those that the log does not name stay until the guard is dropped.
    pub async fn restore_files(&self, files: &[Bytes]) -> Result<MutexGuard<'_, ()>, Error> {
        let guard = self.installing.lock().await;
        for file in files {
            let copy = file.clone();
            let digest = blocking(move || Ok(Digest::of(&copy))).await?;
            self.put(&digest, file.clone()).await?;
        }
        Ok(guard)
    }

    /// Returns after the next restore, which may have brought a missing file.
    pub async fn restored(&self) {
        let id = || self.replica.cluster().and_then(|cluster| cluster.status().id);
        let (before, mut applied) = (id(), self.replica.watch());
        while id() == before {
            if applied.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
