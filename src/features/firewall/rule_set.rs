//! The firewall's rule set: a directory of this peer, or the archive that the document `.waf` names for all peers.

use std::sync::Arc;

use bytes::Bytes;
use pontoon_artifacts::{Digest, Error, archive};
use pontoon_middleware::plugin::Registry;
use pontoon_settings::Settings;
use pontoon_waf::Library;
use tracing::{error, info};

use crate::{Firewalls, RuleSet};

/// Reads `waf.rules`, if that is set. It blocks.
pub(crate) fn read_local(settings: &Settings) -> Option<Result<RuleSet, pontoon_waf::Error>> {
    let directory = settings.waf.as_ref().map(|waf| &waf.rules).filter(|path| !path.is_empty())?;
    Some(
        Library::read(&pontoon_config::machine::path(directory))
            .and_then(|library| RuleSet::new(library, directory.clone())),
    )
}

pub(crate) fn unpack(archive: &Bytes) -> Result<RuleSet, Error> {
    let library =
        Library::from_files(archive::unpack(archive, &Library::wants)?).map_err(Error::invalid)?;
    RuleSet::new(library, Digest::of(archive).to_string()).map_err(Error::invalid)
}

impl Firewalls {
    pub(crate) fn activate(&self, loaded: Result<RuleSet, Error>, registry: &Registry) {
        match loaded {
            Err(error) if self.rule_set.load().is_ok() => {
                error!(%error, "the new rule set cannot be loaded; keeping the previous one");
            }
            loaded => {
                self.rule_set.store(Arc::new(loaded.map_err(|error| error.to_string())));
                self.log_rule_set();
                registry.note_change();
            }
        }
    }

    pub(crate) fn log_rule_set(&self) {
        match &**self.rule_set.load() {
            Ok(set) => {
                let set = serde_json::json!(set.describe());
                info!(%set, "rule set of the firewall loaded");
            }
            Err(error) => error!(%error, "the firewall has no rule set"),
        }
    }
}
