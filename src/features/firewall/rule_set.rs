//! The firewall's rule set: a directory of this peer, or the archive that the document `.waf` names for all peers.

use std::path::Path;
use std::sync::Arc;

use pontoon_startup::Startup;
use pontoon_waf::Library;
use tracing::{error, info};

use super::RuleSet;
use crate::artifacts::{Digest, Wanted};
use crate::installed::{Slot, Upload};
use crate::{Error, Loader, archive};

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
    /// Makes an archive the rule set of all peers, if its rules load.
    pub async fn install(&self, upload: Upload<'_>) -> Result<RuleSet, Error> {
        if self.has_own_rules {
            return Err(Error::OwnRules);
        }
        let rule_set =
            self.publish(upload, |archive| Ok((unpack(archive)?, vec![Slot::RuleSet]))).await?;
        self.wait_until(|| self.has_rule_set(&rule_set.origin)).await;
        Ok(rule_set)
    }

    pub fn has_rule_set(&self, origin: &str) -> bool {
        matches!(&**self.loaded.firewalls.rule_set.load(), Ok(set) if set.origin == origin)
    }

    /// False if it must be retried.
    pub(crate) async fn load_rule_set(&self, wanted: &Wanted) -> bool {
        let result = self.artifacts.load(wanted, |archive| unpack(archive)).await;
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

    pub(crate) fn log_rule_set(&self) {
        match &**self.loaded.firewalls.rule_set.load() {
            Ok(set) => info!(set = %set.describe(), "rule set of the firewall loaded"),
            Err(error) => error!(%error, "the firewall has no rule set"),
        }
    }
}
