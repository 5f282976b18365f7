//! Files that an operator installs for all peers. The log names each by its SHA-256, and the file itself travels as an artifact.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pontoon_base::task::Group;
use pontoon_cluster::{Command, Expected, PatchDocument, Reply};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{Artifacts, BACKOFF, Digest, Error, Source, blocking, store};

/// The entry of the log that names an installed file. Backups need all of them, also without a running feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    pub(crate) document: &'static str,
    pub key: &'static str,
    /// The command that installs the file.
    pub(crate) command: &'static str,
}

impl Slot {
    pub const RULE_SET: Self =
        Self { document: ".waf", key: "rules", command: "pontoon waf install" };
    pub const COUNTRIES: Self =
        Self { document: ".geoip", key: "country", command: "pontoon geoip install" };
    pub const NETWORKS: Self = Self { key: "asn", ..Self::COUNTRIES };
    pub(crate) const ALL: [Self; 3] = [Self::RULE_SET, Self::COUNTRIES, Self::NETWORKS];
}

/// The value of a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installed {
    pub(crate) sha256: Digest,
    /// For a peer that finds no other with the file.
    pub(crate) url: Option<String>,
}

/// Accepts a file, and names its slots, which share a document.
type Check<T> = fn(&Bytes) -> Result<(T, Vec<Slot>), Error>;

/// A file to install: the one at `url`, else `sent`.
pub struct Upload<'a> {
    pub sha256: Digest,
    pub url: Option<&'a str>,
    pub sent: Bytes,
    pub author: &'a str,
}

impl Artifacts {
    /// Publishes a file if it has its digest, and `check` accepts it.
    pub async fn install<T: Send + 'static>(
        &self,
        upload: Upload<'_>,
        check: Check<T>,
    ) -> Result<T, Error> {
        let Upload { sha256, url, sent, author } = upload;
        let _exclusive = self.installing.lock().await;
        let file = match url {
            Some(url) => store::download(url).await?,
            None => sent,
        };
        let (expected, copy) = (sha256.clone(), file.clone());
        let (checked, slots) = blocking(move || check(&expected.verify(copy)?)).await?;
        self.put(&sha256, file).await?;
        let entry = serde_json::to_vec(&Installed { sha256, url: url.map(str::to_owned) })
            .unwrap_or_default();
        let mut patch = PatchDocument::default();
        for Slot { document, key, .. } in slots {
            document.clone_into(&mut patch.provider);
            patch.set.push((key.to_owned(), entry.clone().into(), Expected::Any));
        }
        match self.replica.propose(Command::patch(patch, author)).await?.reply {
            Reply::Refused { reason, .. } => Err(Error::Rejected(reason)),
            _ => Ok(checked),
        }
    }

    /// Compiles the file of `slot` and passes the result to `activate`: once before it returns, and in `tasks` after each
    /// installation or transient error.
    pub async fn follow<T: Send + 'static>(
        self: &Arc<Self>,
        slot: Slot,
        tasks: &Group,
        compile: fn(&Bytes) -> Result<T, Error>,
        activate: impl Fn(Result<T, Error>) + Send + Sync + 'static,
    ) {
        let mut tried = self.installed(slot);
        let mut needs_retry = self.attempt(tried.clone(), compile, &activate).await;
        let artifacts = self.clone();
        tasks.spawn_until_stopped(self.replica.until_released(async move {
            let (mut applied, mut backoff) = (artifacts.replica.watch(), BACKOFF);
            loop {
                let delay = if needs_retry { backoff.next_delay() } else { Duration::MAX };
                let changed = async {
                    while artifacts.installed(slot) == tried {
                        applied.changed().await.ok()?;
                    }
                    Some(())
                };
                match timeout(delay, changed).await {
                    Ok(None) => return,
                    Ok(Some(())) => backoff = BACKOFF,
                    Err(_elapsed) => {}
                }
                tried = artifacts.installed(slot);
                needs_retry = artifacts.attempt(tried.clone(), compile, &activate).await;
                artifacts.remove_unused().await;
            }
        }));
    }

    /// Removes the files that neither the log nor the startup configuration names.
    pub async fn remove_unused(&self) {
        // An installation in progress holds a file that the log does not name yet.
        let Ok(_exclusive) = timeout(Duration::from_secs(1), self.installing.lock()).await else {
            return;
        };
        let mut used = self.pinned.clone();
        used.extend(Slot::ALL.into_iter().filter_map(|slot| Some(self.installed(slot)?.sha256)));
        self.retain(&used).await;
    }

    fn installed(&self, slot: Slot) -> Option<Installed> {
        serde_json::from_slice(&self.replica.document(slot.document)?.entries.get(slot.key)?.bytes)
            .ok()
    }

    /// Returns whether it must be retried.
    async fn attempt<T: Send + 'static>(
        &self,
        installed: Option<Installed>,
        compile: fn(&Bytes) -> Result<T, Error>,
        activate: &impl Fn(Result<T, Error>),
    ) -> bool {
        let Some(Installed { sha256, url }) = installed else { return false };
        let result = self.load(&Source { digest: sha256, path: None, url }, compile).await;
        let needs_retry = result.as_ref().is_err_and(Error::is_transient);
        activate(result);
        needs_retry
    }
}
