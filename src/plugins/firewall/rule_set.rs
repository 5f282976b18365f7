//! The firewall's rule set: a folder of this peer, or the archive that the document `.waf` names for all peers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pontoon_base::task::Group;
use pontoon_cluster::{Expected, PatchDocument, Reply};
use pontoon_control::documents::PublishError;
use pontoon_startup::Startup;
use pontoon_waf::Library;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::{error, info};

use super::RuleSet;
use crate::artifacts::{self, Digest, Wanted};
use crate::{Error, Loader, archive, backoff, blocking};

const DOCUMENT: &str = ".waf";
const KEY: &str = "rules";
/// How long an installation waits until the rules are in force.
const IN_FORCE_WAIT_MAX: Duration = Duration::from_secs(30);

/// What the log says of the rule set; the archive itself is an artifact.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Installed {
    sha256: Digest,
    /// For a peer that finds no other with the archive.
    url: Option<String>,
}

pub(crate) fn folder(startup: &Startup) -> Option<&str> {
    startup.waf.as_ref().map(|waf| waf.rules.as_str()).filter(|folder| !folder.is_empty())
}

pub(crate) fn read(folder: &str) -> Result<RuleSet, Error> {
    Ok(RuleSet::new(Library::read(Path::new(folder))?, folder.to_owned())?)
}

fn unpack(archive: &[u8]) -> Result<RuleSet, Error> {
    let library = Library::from_files(archive::unpack(archive, &Library::wants)?)?;
    Ok(RuleSet::new(library, Digest::of(archive).to_string())?)
}

impl Loader {
    /// Makes an archive the rule set of all peers, if it is `sha256` and its rules load: the one at `url`, else `sent`.
    pub async fn install(
        &self,
        sha256: Digest,
        url: Option<&str>,
        sent: Bytes,
        author: &str,
    ) -> Result<RuleSet, Error> {
        if self.has_own_rules {
            return Err(Error::OwnRules);
        }
        let _alone = self.installing.lock().await;
        let archive = match url {
            Some(url) => artifacts::download(url).await?,
            None => sent,
        };
        let (expected, copy) = (sha256.clone(), archive.clone());
        let rule_set = blocking(move || unpack(&expected.verify(copy)?)).await?;
        self.artifacts.put(&sha256, archive).await?;
        let entry = serde_json::to_vec(&Installed { sha256, url: url.map(str::to_owned) })
            .unwrap_or_default();
        let mut patch = PatchDocument { provider: DOCUMENT.to_owned(), ..PatchDocument::default() };
        patch.set.push((KEY.to_owned(), entry.into(), Expected::Any));
        if let Reply::Refused { reason, .. } =
            self.store.patch(patch, author).await.map_err(PublishError::from)?
        {
            return Err(PublishError::Refused(reason).into());
        }
        let mut changes = self.loaded.registry.watch();
        drop(
            timeout(IN_FORCE_WAIT_MAX, changes.wait_for(|_| self.has_rule_set(&rule_set.origin)))
                .await,
        );
        Ok(rule_set)
    }

    pub fn has_rule_set(&self, origin: &str) -> bool {
        matches!(&**self.loaded.firewalls.rule_set.load(), Ok(set) if set.origin == origin)
    }

    fn installed(&self) -> Option<Installed> {
        let document = self.store.document(DOCUMENT).filter(|_| !self.has_own_rules)?;
        serde_json::from_slice(&document.entries.get(KEY)?.bytes).ok()
    }

    /// Loads what is installed, and follows the log from then on.
    pub(crate) async fn start_rule_set(self: &Arc<Self>, tasks: &Group) {
        if self.has_own_rules {
            self.log_rule_set();
        }
        let tried = self.installed();
        let is_settled = self.load_rule_set(tried.clone()).await;
        tasks.spawn_until_stopped(self.clone().follow(tried, is_settled));
    }

    async fn follow(self: Arc<Self>, mut tried: Option<Installed>, mut is_settled: bool) {
        let (mut applied, mut pauses) = (self.store.watch(), backoff());
        loop {
            self.remove_unused().await;
            let pause = if is_settled { None } else { pauses.next() };
            let changed = async {
                while self.installed() == tried {
                    applied.changed().await.ok()?;
                }
                Some(())
            };
            match timeout(pause.unwrap_or(Duration::MAX), changed).await {
                Ok(None) => return,
                Ok(Some(())) => pauses = backoff(),
                Err(_elapsed) => {}
            }
            tried = self.installed();
            is_settled = self.load_rule_set(tried.clone()).await;
        }
    }

    async fn remove_unused(&self) {
        // An installation under way holds an archive that the log does not name yet.
        let Ok(_alone) = timeout(Duration::from_secs(1), self.installing.lock()).await else {
            return;
        };
        let mut used = self.digests();
        used.extend(self.installed().map(|installed| installed.sha256));
        self.artifacts.retain(&used).await;
    }

    /// False where it has to be tried again. The rule set before stays in force until then.
    async fn load_rule_set(&self, installed: Option<Installed>) -> bool {
        let Some(Installed { sha256, url }) = installed else { return true };
        let result = self.artifacts.load(&Wanted { digest: sha256, path: None, url }, unpack).await;
        let is_settled = !result.as_ref().is_err_and(Error::may_pass);
        let slot = &self.loaded.firewalls.rule_set;
        match result {
            Err(error) if slot.load().is_ok() => {
                error!(%error, "the new rule set cannot be loaded; keeping the previous one");
            }
            result => {
                slot.store(Arc::new(result.map_err(|error| error.to_string())));
                self.log_rule_set();
                self.loaded.registry.note_change();
            }
        }
        is_settled
    }

    fn log_rule_set(&self) {
        match &**self.loaded.firewalls.rule_set.load() {
            Ok(set) => info!(set = %set.describe(), "rule set of the firewall loaded"),
            Err(error) => error!(%error, "the firewall has no rule set"),
        }
    }
}
