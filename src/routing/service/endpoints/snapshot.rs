//! Expands servers to endpoints, which inherit the state of their predecessors.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use pontoon_upstream::resolver::{Name, Resolution, Target};
use tokio::time::Instant;

use super::endpoint::{Endpoint, Location};
use super::paths::is_local;
use super::picker::Picker;
use super::{Config, Policy, Server, Strategy, Upstream, gauges};
use crate::balancer::configured_weight;
use crate::health::Health;
use crate::load_balancer::SessionTable;
use crate::state::AdminState;

/// Weights are multiplied by this, so that they can be divided among addresses.
const WEIGHT_SCALE: u64 = 840;

/// The endpoints of a load balancer at one moment.
pub struct Endpoints<U> {
    pub(super) config: Arc<Config<U>>,
    /// Grouped by server. Each server has at least one.
    all: Box<[Endpoint<U>]>,
    pub(super) picker: Picker,
    /// The resolutions that it was built from.
    pub(super) versions: Vec<(Name, u64)>,
    /// Present while a lookup is pending. The first request that waits sets it.
    pub(super) lookup_deadline: Option<OnceLock<Instant>>,
    /// Built on first use by an HTTP load balancer with sticky sessions.
    pub(crate) sessions: OnceLock<Option<Box<SessionTable>>>,
}

impl<U: Upstream> Endpoints<U> {
    /// `resolutions` has an entry for each server, which is `None` for a literal address.
    pub(super) fn new(
        config: &Arc<Config<U>>,
        resolutions: &[Option<Resolution>],
        previous: Option<&Self>,
    ) -> Self {
        let mut builder = Builder::new(config, previous);
        let mut versions = Vec::new();
        for (index, ((server, admin), resolution)) in
            config.servers.iter().zip(resolutions).enumerate()
        {
            builder.add_server(index, server, admin, resolution.as_ref());
            let version = resolution.as_ref().map(|resolution| resolution.version);
            versions.extend(server.upstream.name().cloned().zip(version));
        }
        gauges::register(&config.service, &builder.all);
        let is_pending = resolutions.iter().flatten().any(|resolution| resolution.is_pending);
        Self {
            config: config.clone(),
            picker: Picker::new(config, &builder.all, previous.map(|previous| &previous.picker)),
            all: builder.all.into(),
            versions,
            lookup_deadline: is_pending.then(OnceLock::new),
            sessions: OnceLock::new(),
        }
    }

    pub fn all(&self) -> &[Endpoint<U>] {
        &self.all
    }

    /// Whether [`super::EndpointSet::resolved`] may give better ones.
    pub fn is_resolving(&self) -> bool {
        self.lookup_deadline.is_some()
    }

    /// Whether its names still resolve to the same addresses.
    pub(super) fn is_current(&self) -> bool {
        self.versions.iter().all(|(name, version)| name.version() == *version)
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.config.policy
    }

    pub(crate) fn by_server(&self) -> impl Iterator<Item = &[Endpoint<U>]> {
        self.all.chunk_by(|one, next| one.server_index == next.server_index)
    }

    /// All endpoints of the server of `endpoint`.
    pub(crate) fn siblings(&self, endpoint: &Endpoint<U>) -> &[Endpoint<U>] {
        self.all.get(self.picker.range(endpoint.server_index)).unwrap_or_default()
    }
}

struct Builder<'a, U> {
    policy: &'a Policy,
    previous: HashMap<&'a str, &'a Endpoint<U>>,
    is_same_config: bool,
    keeps_health: bool,
    all: Vec<Endpoint<U>>,
    /// Indexes in `all` by ID: servers that are configured twice share their state.
    indexes: HashMap<Arc<str>, usize>,
    now: Instant,
}

impl<'a, U: Upstream> Builder<'a, U> {
    fn new(config: &'a Arc<Config<U>>, previous: Option<&'a Endpoints<U>>) -> Self {
        let policy = &config.policy;
        // A check's verdict must not outlive the check that could revise it.
        let loses_check = |old: &Policy| {
            old.schedule.is_some() || (old.passive.is_some() && policy.passive.is_none())
        };
        let known = previous.map(Endpoints::all).unwrap_or_default();
        Self {
            policy,
            previous: known.iter().map(|endpoint| (&*endpoint.id, endpoint)).collect(),
            is_same_config: previous.is_some_and(|previous| Arc::ptr_eq(&previous.config, config)),
            keeps_health: policy.schedule.is_some()
                || !previous.map(Endpoints::policy).is_some_and(loses_check),
            all: Vec::with_capacity(config.servers.len()),
            indexes: HashMap::new(),
            now: Instant::now(),
        }
    }

    fn add_server(
        &mut self,
        server_index: usize,
        server: &Server<U>,
        admin: &Arc<AdminState>,
        resolution: Option<&Resolution>,
    ) {
        // As in Traefik, `p2c` ignores weights, even 0.
        let weight =
            configured_weight(server.weight.filter(|_| self.policy.strategy != Strategy::P2c));
        let targets = resolution.map_or(&[][..], |resolution| &resolution.targets);
        let unbound = if resolution.is_some() { Location::Unresolved } else { Location::Literal };
        for target in targets.iter().map(Some).chain(targets.is_empty().then_some(None)) {
            let id = |target: &Target| format!("{}#{}", server.name, target.address).into();
            let upstream = target
                .map_or_else(|| server.upstream.clone(), |target| server.upstream.bind(target));
            self.push(Endpoint {
                is_preferred: self.policy.prefers_local && is_local(&upstream),
                remote: upstream.path().filter(|path| !path.remote_owners().is_empty()).cloned(),
                upstream,
                server: server.name.clone(),
                id: target.map_or_else(|| server.name.clone(), id),
                location: target.copied().map_or(unbound, Location::Resolved),
                index: self.all.len(),
                server_index,
                weight: share(weight, target, targets),
                is_backup: target
                    .is_some_and(|own| targets.iter().any(|other| other.priority < own.priority)),
                is_fenced: server.fenced,
                is_standby: server.is_standby,
                is_secondary: server.is_secondary,
                added: self.now,
                admin: admin.clone(),
                health: Arc::default(),
                load: Arc::default(),
                cooldown: Arc::default(),
                outcomes: Arc::default(),
            });
        }
    }

    fn push(&mut self, mut endpoint: Endpoint<U>) {
        let first = *self.indexes.entry(endpoint.id.clone()).or_insert(endpoint.index);
        let twin = self.all.get(first);
        if let Some(known) = twin.or_else(|| self.previous.get(&*endpoint.id).copied()) {
            (endpoint.load, endpoint.added) = (known.load.clone(), known.added);
            if twin.is_some() || self.keeps_health {
                endpoint.health = known.health.clone();
            }
            endpoint.cooldown = known.cooldown.clone();
            // Other options, such as those of TLS, may have removed the cause of the failures.
            if twin.is_some() || self.is_same_config {
                endpoint.outcomes = known.outcomes.clone();
            }
        } else if self.is_joining(&endpoint.server) {
            endpoint.health = Arc::new(Health::joining(self.policy.schedule.is_some(), self.now));
        }
        self.all.push(endpoint);
    }

    /// The first endpoints of a service are not new servers: usually it is the proxy that has started.
    fn is_joining(&self, server: &str) -> bool {
        match self.previous.get(server) {
            Some(unresolved) => {
                unresolved.health.started.get().is_some() || unresolved.health.is_down()
            }
            None => !self.previous.is_empty(),
        }
    }
}

/// The part of a server's `weight` that falls to one of its `targets`.
fn share(weight: u32, target: Option<&Target>, targets: &[Target]) -> u32 {
    let whole = u64::from(weight) * WEIGHT_SCALE;
    let part = target.map_or(whole, |target| {
        let equals = targets.iter().filter(|other| other.priority == target.priority);
        let sum: u64 = equals.map(|other| u64::from(other.weight)).sum();
        (whole * u64::from(target.weight)).div_ceil(sum.max(1))
    });
    u32::try_from(part).unwrap_or(u32::MAX)
}
