//! Wires fitness, the DNS responder and the floating addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use pontoon_api::ping::Readiness;
use pontoon_async_methods::async_methods;
use pontoon_control::documents::Store;
use pontoon_control::leadership::handover::{Ability, Dependencies};
use pontoon_control::tls::acme::txt_records;
use pontoon_presence::helper::Helper;
use pontoon_presence::{Inputs, Presence, Service, TxtSource, Upstreams};
use pontoon_relay::Relay;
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
    let (endpoint, readiness) = (&readiness.fitness, readiness.clone());
    let is_ready = Box::new(move || readiness.check().is_ok());
    let zone = options.dns.as_ref().map(|dns| dns.zone.trim_end_matches('.').to_ascii_lowercase());
    let (store, zone) = (store.clone(), zone.unwrap_or_default());
    let txt: TxtSource = Arc::new(move |name| txt_records(&store, &zone, name));
    let upstreams = Box::new(RelayedUpstreams);
    let provider = options.address_records.as_ref().map(super::address_records::provider);
    let inputs = Inputs { options, cluster, is_ready, txt, helper, upstreams, provider };
    let (presence, service) = Presence::start(inputs)?;
    endpoint.get_or_init(|| Arc::new(presence.clone()));
    Ok((Some(presence), Some(service)))
}

/// The relay knows which services this peer reaches.
struct RelayedUpstreams;

#[async_methods]
impl Upstreams for RelayedUpstreams {
    fn impaired(&self) -> BTreeSet<String> {
        Relay::current().map_or_default(|relay| relay.impaired())
    }

    fn services(&self) -> Arc<BTreeMap<String, bool>> {
        Relay::current().map_or_default(|relay| relay.services())
    }

    async fn reaches(&self, service: &str) -> bool {
        let Some(relay) = Relay::current() else { return false };
        relay.reaches(service).await
    }
}

/// Makes a leader without its public network hand over before an order at a CA has to time out.
pub(super) struct PublicNetwork(pub(super) Option<Presence>);

impl PublicNetwork {
    fn is_lost(&self) -> Option<bool> {
        self.0.as_ref()?.has_lost_public_network()
    }
}

#[async_methods]
impl Dependencies for PublicNetwork {
    fn kind(&self) -> &'static str {
        "network"
    }

    /// Listed even without addresses, because a leader hands over to a peer that lists what it does not.
    fn failing(&self) -> BTreeMap<String, bool> {
        [("public".to_owned(), self.is_lost() == Some(true))].into()
    }

    fn is_essential(&self) -> bool {
        false
    }

    async fn probe(&self, _name: &str) -> Ability {
        if self.is_lost() == Some(false) { Ability::Full } else { Ability::None }
    }
}

/// Makes a standby hand over the leadership, because it is usually the smallest and most distant machine.
pub(super) struct RegularRole(pub(super) Option<Presence>);

#[async_methods]
impl Dependencies for RegularRole {
    fn kind(&self) -> &'static str {
        "role"
    }

    /// It is listed only beside a standby, because a leader of an older release hands over to a peer that lists what it does not.
    fn failing(&self) -> BTreeMap<String, bool> {
        let is_standby = self.0.as_ref().and_then(Presence::is_standby);
        is_standby.map(|is_standby| ("regular".to_owned(), is_standby)).into_iter().collect()
    }

    fn is_essential(&self) -> bool {
        false
    }

    /// A peer without its public network would hand the leadership straight back.
    async fn probe(&self, _name: &str) -> Ability {
        if self.0.as_ref().is_some_and(Presence::can_relieve_standby) {
            Ability::Full
        } else {
            Ability::None
        }
    }
}
