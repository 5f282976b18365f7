//! Findings about what guards depend on, and about routers in maintenance.

use pontoon_control::maintenance::{DOCUMENT, notices};

use super::finding::{Finding, Severity};
use crate::parts::Parts;

pub(super) fn look(parts: &Parts) -> Vec<Finding> {
    let loaded = &parts.plugins.loaded;
    let streams = loaded.adapters.stream_errors().into_iter().map(|(middleware, error)| {
        Finding::new(Severity::Bad, "middlewares", &middleware, "crowdsec").saying(
            format!("{middleware} cannot fetch decisions from CrowdSec"),
            format!("{error}. After `updateMaxFailure` intervals it rejects all clients."),
            "Check that the leader reaches CrowdSec, and that `cscli bouncers list` has the key."
                .to_owned(),
        )
    });
    let databases = loaded.databases.errors().into_iter().map(|(name, error)| {
        Finding::new(Severity::Warn, "peers", &parts.name, "geoip").saying(
            format!("The GeoIP database {name} cannot be loaded"),
            error,
            "Replace the file, or run `pontoon geoip install` again.".to_owned(),
        )
    });
    let document = parts.store.document(DOCUMENT).unwrap_or_default();
    let closed = notices(&document).map(|(router, notice)| {
        Finding::new(Severity::Warn, "routers", router, "maintenance").saying(
            format!("{router} is in maintenance"),
            format!("Its requests get 503 since {}.", notice.since),
            "`pontoon maintenance off ROUTER` ends it.".to_owned(),
        )
    });
    streams.chain(databases).chain(closed).collect()
}
