//! Findings about what guards and caches depend on, and about routers in maintenance.

use pontoon_control::plan::maintenance::{DOCUMENT, notices};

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
    let misplaced = loaded.caches.misplaced().into_iter().map(|name| {
        Finding::new(Severity::Warn, "middlewares", &name, "cache-order").saying(
            format!("{name} caches nothing where a guard follows it"),
            "A hit would skip the guard, so those requests bypass the cache.".to_owned(),
            "List the cache after authentication, allow lists and bans.".to_owned(),
        )
    });
    let disk = loaded.caches.disk_error().map(|error| {
        Finding::new(Severity::Warn, "peers", &parts.name, "cache-disk").saying(
            "The disk tier of the HTTP cache fails".to_owned(),
            format!("{error}. Responses are still cached in memory."),
            "Check the free space and the permissions of `httpCache.directory`, or lower `httpCache.diskLimit`.".to_owned(),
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
    streams.chain(databases).chain(misplaced).chain(disk).chain(closed).collect()
}
