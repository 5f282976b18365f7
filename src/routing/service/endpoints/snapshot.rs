//! Builds a *snapshot*, the immutable list of a load balancer's endpoints. Each configured server gets one *endpoint*
//! for each address that its host name resolves to. A server without addresses gets one placeholder.
//!
//! A new snapshot is built when the configuration or a DNS result changes. An endpoint that was in the previous
//! snapshot inherits its state, such as health and requests in flight. Endpoints are matched by their *ID*, which is
//! the server's name plus the resolved address, if any.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use pontoon_upstream::resolver::{Name, Resolution, Target};
use tokio::time::Instant;

use super::endpoint::{AddressSource, Endpoint};
use super::paths::is_local;
use super::picker::Picker;
use super::{Policy, Server, SharedConfig, Strategy, Upstream, gauges};
use crate::balancer::configured_weight;
use crate::health::Health;
use crate::load_balancer::SessionTable;
use crate::state::AdminState;

/// Weights are multiplied by this, so that they can be divided among addresses. It is divisible by 1 to 8.
const WEIGHT_SCALE: u64 = 840;

/// The endpoints of a load balancer at one moment.
pub struct EndpointSnapshot<U> {
    pub(super) config: Arc<SharedConfig<U>>,
    /// The endpoints, grouped by server. Each server has at least one.
    all: Box<[Endpoint<U>]>,
    /// Applies the load balancing strategy to the endpoints.
    pub(super) picker: Picker,
    /// Each host name, with the version of the DNS result that this snapshot was built from.
    pub(super) dns_versions: Vec<(Name, u64)>,
    /// Present while a DNS lookup is pending. The first request that waits for the lookup sets the deadline.
    pub(super) lookup_deadline: Option<OnceLock<Instant>>,
    /// The session table, which an HTTP load balancer with sticky sessions builds on first use.
    pub(crate) sessions: OnceLock<Option<Box<SessionTable>>>,
}

impl<U: Upstream> EndpointSnapshot<U> {
    /// `resolutions` has the DNS result of each server, or `None` for a server that needs no lookup.
    pub(super) fn new(
        config: &Arc<SharedConfig<U>>,
        resolutions: &[Option<Resolution>],
        previous: Option<&Self>,
    ) -> Self {
        let mut builder = Builder::new(config, previous);
        let mut dns_versions = Vec::new();
        for (index, ((server, admin), resolution)) in
            config.servers.iter().zip(resolutions).enumerate()
        {
            builder.add_server(index, server, admin, resolution.as_ref());
            let version = resolution.as_ref().map(|resolution| resolution.version);
            dns_versions.extend(server.upstream.name().cloned().zip(version));
        }
        gauges::register(&config.service, &builder.all);
        let is_pending = resolutions.iter().flatten().any(|resolution| resolution.is_pending);
        Self {
            config: config.clone(),
            picker: Picker::new(config, &builder.all, previous.map(|previous| &previous.picker)),
            all: builder.all.into(),
            dns_versions,
            lookup_deadline: is_pending.then(OnceLock::new),
            sessions: OnceLock::new(),
        }
    }

    pub fn all(&self) -> &[Endpoint<U>] {
        &self.all
    }

    /// Whether a DNS lookup is pending, so that [`super::EndpointSet::current_after_lookups`] may return a more
    /// complete snapshot.
    pub fn is_resolving(&self) -> bool {
        self.lookup_deadline.is_some()
    }

    /// Whether all host names still resolve to the addresses of this snapshot.
    pub(super) fn is_current(&self) -> bool {
        self.dns_versions.iter().all(|(name, version)| name.version() == *version)
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.config.policy
    }

    /// Iterates over the servers, and yields the endpoints of each.
    pub(crate) fn by_server(&self) -> impl Iterator<Item = &[Endpoint<U>]> {
        self.all.chunk_by(|one, next| one.server_index == next.server_index)
    }

    /// All endpoints of the server of `endpoint`.
    pub(crate) fn siblings(&self, endpoint: &Endpoint<U>) -> &[Endpoint<U>] {
        self.all.get(self.picker.endpoint_range(endpoint.server_index)).unwrap_or_default()
    }
}

struct Builder<'a, U> {
    policy: &'a Policy,
    /// The endpoints of the previous snapshot, by ID.
    previous: HashMap<&'a str, &'a Endpoint<U>>,
    /// Only DNS results have changed since the previous snapshot.
    is_same_config: bool,
    /// Endpoints inherit their health from the previous snapshot.
    keeps_health: bool,
    all: Vec<Endpoint<U>>,
    /// The first index in `all` of each ID, so that servers that are configured twice share their state.
    indexes: HashMap<Arc<str>, usize>,
    now: Instant,
}

impl<'a, U: Upstream> Builder<'a, U> {
    fn new(config: &'a Arc<SharedConfig<U>>, previous: Option<&'a EndpointSnapshot<U>>) -> Self {
        let policy = &config.policy;

        // An endpoint that a check has taken out of use can only be brought back by a check. So health is reset if the
        // new policy has no active check (`schedule`), and the old one had a check that the new one lacks.
        let loses_check = |old: &Policy| {
            old.schedule.is_some() || (old.passive.is_some() && policy.passive.is_none())
        };
        let known = previous.map_or_default(EndpointSnapshot::all);
        Self {
            policy,
            previous: known.iter().map(|endpoint| (&*endpoint.id, endpoint)).collect(),
            is_same_config: previous.is_some_and(|previous| Arc::ptr_eq(&previous.config, config)),
            keeps_health: policy.schedule.is_some()
                || !previous.map(EndpointSnapshot::policy).is_some_and(loses_check),
            all: Vec::with_capacity(config.servers.len()),
            indexes: HashMap::new(),
            now: Instant::now(),
        }
    }

    /// Adds an endpoint for each address of `server`, or a single one if it has no resolved addresses.
    fn add_server(
        &mut self,
        server_index: usize,
        server: &Server<U>,
        admin: &Arc<AdminState>,
        resolution: Option<&Resolution>,
    ) {
        // As in Traefik, `p2c` ignores weights, even 0.
        let is_p2c = self.policy.strategy == Strategy::P2c;
        let weight = configured_weight(if is_p2c { None } else { server.weight });
        let targets = resolution.map_or(&[][..], |resolution| &resolution.targets);
        let source_without_target =
            if resolution.is_some() { AddressSource::Unresolved } else { AddressSource::Literal };
        // A server without resolved addresses passes through the loop once, with `None`.
        for target in targets.iter().map(Some).chain(targets.is_empty().then_some(None)) {
            let id = |target: &Target| format!("{}#{}", server.name, target.address).into();
            let upstream = target
                .map_or_else(|| server.upstream.clone(), |target| server.upstream.bind(target));
            self.push_with_inherited_state(Endpoint {
                is_preferred_local: self.policy.prefers_local && is_local(&upstream),
                relayed_path: upstream
                    .path()
                    .filter(|path| !path.remote_owners().is_empty())
                    .cloned(),
                upstream,
                server: server.name.clone(),
                id: target.map_or_else(|| server.name.clone(), id),
                address_source: target
                    .copied()
                    .map_or(source_without_target, AddressSource::Resolved),
                index: self.all.len(),
                server_index,
                weight: weight_of_target(weight, target, targets),
                is_srv_backup: target.is_some_and(|target| {
                    targets.iter().any(|other| other.priority < target.priority)
                }),
                is_terminating: server.is_terminating,
                is_standby: server.is_standby,
                is_secondary: server.is_secondary,
                first_seen_at: self.now,
                admin: admin.clone(),
                health: Arc::default(),
                load: Arc::default(),
                cooldown: Arc::default(),
                outcomes: Arc::default(),
            });
        }
    }

    /// Adds `endpoint`. It shares the state of an earlier endpoint with the same ID: a duplicate in this snapshot, or
    /// else its predecessor in the previous one.
    fn push_with_inherited_state(&mut self, mut endpoint: Endpoint<U>) {
        let first = *self.indexes.entry(endpoint.id.clone()).or_insert(endpoint.index);
        // For the first endpoint with this ID, `first` is its own index, which is not in `all` yet.
        let duplicate = self.all.get(first);
        if let Some(known) = duplicate.or_else(|| self.previous.get(&*endpoint.id).copied()) {
            endpoint.load = known.load.clone();
            endpoint.first_seen_at = known.first_seen_at;
            if duplicate.is_some() || self.keeps_health {
                endpoint.health = known.health.clone();
            }
            endpoint.cooldown = known.cooldown.clone();

            // A new configuration forgets reported failures, because its options, such as TLS, may have removed the
            // cause.
            if duplicate.is_some() || self.is_same_config {
                endpoint.outcomes = known.outcomes.clone();
            }
        } else if self.is_joining(&endpoint.server) {
            endpoint.health = Arc::new(Health::joining(self.policy.schedule.is_some(), self.now));
        }
        self.all.push(endpoint);
    }

    /// Whether a new endpoint of `server` joins a running service. It then has to pass a health probe, and gets its
    /// share of requests gradually (slow start). The first endpoints of a service are not joining, because usually it
    /// is the proxy that has just started, and not the servers.
    fn is_joining(&self, server: &str) -> bool {
        match self.previous.get(server) {
            // An ID that is only the server's name belongs to a placeholder, so the host name has just been resolved.
            // The new endpoints are joining if the placeholder was joining, or was down.
            Some(placeholder) => {
                let was_joining = placeholder.health.slow_start_began.get().is_some();
                was_joining || placeholder.health.is_down()
            }
            None => !self.previous.is_empty(),
        }
    }
}

/// The part of a server's `weight` that `target` gets. It is divided among the targets of equal SRV priority.
fn weight_of_target(weight: u32, target: Option<&Target>, targets: &[Target]) -> u32 {
    let whole = u64::from(weight) * WEIGHT_SCALE;
    let part = target.map_or(whole, |target| {
        let equals = targets.iter().filter(|other| other.priority == target.priority);
        let sum: u64 = equals.map(|other| u64::from(other.weight)).sum();
        // The sum is 0 if all these targets have the weight 0, and `max` avoids dividing by that.
        (whole * u64::from(target.weight)).div_ceil(sum.max(1))
    });
    u32::try_from(part).unwrap_or(u32::MAX)
}
