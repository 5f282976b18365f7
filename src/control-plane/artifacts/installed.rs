//! Files that an operator installs for all peers. The log names each by its SHA-256, and the file itself travels as an artifact.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use pontoon_base::task::Group;
use pontoon_cluster::{Expected, PatchDocument, Reply};
use pontoon_control::documents::PublishError;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::artifacts::{self, Digest, Wanted};
use crate::{Error, Loader, backoff, blocking, geo};

/// How long an installation waits until the file is in use.
const IN_USE_WAIT_MAX: Duration = Duration::from_secs(30);

/// What can be installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Slot {
    RuleSet,
    Database(geo::Part),
}

impl Slot {
    pub(crate) const ALL: [Self; 3] =
        [Self::RuleSet, Self::Database(geo::Part::Countries), Self::Database(geo::Part::Networks)];

    /// Its document and key.
    pub(crate) fn place(self) -> [&'static str; 2] {
        match self {
            Self::RuleSet => [".waf", "rules"],
            Self::Database(part) => [".geoip", part.name()],
        }
    }
}

/// What the log says of a file.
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

impl Loader {
    /// Publishes a file if it has its digest, and `check` accepts it.
    pub(crate) async fn publish<T: Send + 'static>(
        &self,
        upload: Upload<'_>,
        check: Check<T>,
    ) -> Result<T, Error> {
        let Upload { sha256, url, sent, author } = upload;
        let _alone = self.installing.lock().await;
        let file = match url {
            Some(url) => artifacts::download(url).await?,
            None => sent,
        };
        let (expected, copy) = (sha256.clone(), file.clone());
        let (checked, slots) = blocking(move || check(&expected.verify(copy)?)).await?;
        self.artifacts.put(&sha256, file).await?;
        let entry = serde_json::to_vec(&Installed { sha256, url: url.map(str::to_owned) })
            .unwrap_or_default();
        let mut patch = PatchDocument::default();
        for [document, key] in slots.into_iter().map(Slot::place) {
            document.clone_into(&mut patch.provider);
            patch.set.push((key.to_owned(), entry.clone().into(), Expected::Any));
        }
        match self.store.patch(patch, author).await.map_err(PublishError::from)? {
            Reply::Refused { reason, .. } => Err(PublishError::Refused(reason).into()),
            _ => Ok(checked),
        }
    }

    /// Waits a bounded time until this peer uses what was published.
    pub(crate) async fn wait_until(&self, is_in_use: impl Fn() -> bool) {
        drop(
            timeout(IN_USE_WAIT_MAX, self.loaded.registry.watch().wait_for(|_| is_in_use())).await,
        );
    }

    fn installed(&self, slot: Slot) -> Option<Installed> {
        let has_own = if slot == Slot::RuleSet {
            self.has_own_rules
        } else {
            self.loaded.databases.are_local()
        };
        let [document, key] = slot.place();
        serde_json::from_slice(
            &self.store.document(document).filter(|_| !has_own)?.entries.get(key)?.bytes,
        )
        .ok()
    }

    /// Loads what is installed, and follows the log from then on.
    pub(crate) async fn start_installed(self: &Arc<Self>, tasks: &Group) {
        if self.has_own_rules {
            self.log_rule_set();
        }
        let start = |slot| async move {
            let tried = self.installed(slot);
            let is_settled = self.load_slot(slot, tried.clone()).await;
            tasks.spawn_until_stopped(self.clone().follow(slot, tried, is_settled));
        };
        join_all(Slot::ALL.map(start)).await;
    }

    async fn follow(
        self: Arc<Self>,
        slot: Slot,
        mut tried: Option<Installed>,
        mut is_settled: bool,
    ) {
        let (mut applied, mut pauses) = (self.store.watch(), backoff());
        loop {
            self.remove_unused().await;
            let pause = if is_settled { None } else { pauses.next() };
            let changed = async {
                while self.installed(slot) == tried {
                    applied.changed().await.ok()?;
                }
                Some(())
            };
            match timeout(pause.unwrap_or(Duration::MAX), changed).await {
                Ok(None) => return,
                Ok(Some(())) => pauses = backoff(),
                Err(_elapsed) => {}
            }
            tried = self.installed(slot);
            is_settled = self.load_slot(slot, tried.clone()).await;
        }
    }

    async fn remove_unused(&self) {
        // An installation in progress holds a file that the log does not name yet.
        let Ok(_alone) = timeout(Duration::from_secs(1), self.installing.lock()).await else {
            return;
        };
        let mut used = self.digests();
        used.extend(Slot::ALL.into_iter().filter_map(|slot| Some(self.installed(slot)?.sha256)));
        self.artifacts.retain(&used).await;
    }

    /// False if it must be retried. The previous file stays in use until then.
    async fn load_slot(&self, slot: Slot, installed: Option<Installed>) -> bool {
        let Some(Installed { sha256, url }) = installed else { return true };
        let wanted = Wanted { digest: sha256, path: None, url };
        match slot {
            Slot::RuleSet => self.load_rule_set(&wanted).await,
            Slot::Database(part) => self.load_database(part, &wanted).await,
        }
    }
}
