//! Wires the DNS responder and the floating addresses.

use std::sync::Arc;

use anyhow::Result;
use pontoon_api::ping::Readiness;
use pontoon_control::documents::Store;
use pontoon_control::tls::acme::txt_records;
use pontoon_presence::helper::Helper;
use pontoon_presence::{Inputs, Presence, Service, TxtSource};
use pontoon_startup::Startup;

/// Must run before a second thread starts; see [`Helper::spawn`].
pub(super) fn spawn_helper(startup: &Startup) -> Result<Option<Helper>> {
    Ok(startup.cluster.as_ref().map(Helper::spawn).transpose()?.flatten())
}

pub(super) fn start(
    startup: &Startup,
    store: &Store,
    readiness: &Readiness,
    helper: Option<Helper>,
) -> Result<(Option<Presence>, Option<Service>)> {
    let (Some(options), Some(cluster)) = (&startup.cluster, readiness.cluster.clone()) else {
        return Ok((None, None));
    };
    let readiness = readiness.clone();
    let is_ready = Box::new(move || readiness.check().is_ok());
    let zone = options.dns.as_ref().map(|dns| dns.zone.trim_end_matches('.').to_ascii_lowercase());
    let (store, zone) = (store.clone(), zone.unwrap_or_default());
    let txt: TxtSource = Arc::new(move |name| txt_records(&store, &zone, name));
    Ok(Presence::start(Inputs { options, cluster, is_ready, txt, helper })?.unzip())
}
