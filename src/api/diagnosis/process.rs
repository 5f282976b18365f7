//! What a restart of this process would apply, or lose.

use pontoon_cluster::PEOPLE;

use super::finding::{Finding, Severity};
use crate::parts::Parts;

pub(super) fn look(parts: &Parts) -> Vec<Finding> {
    let new = |what| Finding::new(Severity::Warn, "peers", &parts.name, what);
    let restart = parts.pending_restart.borrow().clone().map(|detail| {
        let hint = "The startup configuration is read only at the start.".to_owned();
        new("restart").saying(format!("{} needs a restart", parts.name), detail, hint)
    });
    let has_writes = parts.store.document(PEOPLE).is_some_and(|it| !it.entries.is_empty());
    let volatile = (has_writes && parts.store.cluster().is_none()).then(|| {
        new("volatile").saying(
            "Changes made through the API are not stored".to_owned(),
            "They are lost when this process exits.".to_owned(),
            "Save them with `pontoon config get`, set `cluster.dataDir`, restart, and apply them again.".to_owned(),
        )
    });
    restart.into_iter().chain(volatile).collect()
}
