//! One address of a server, and what is known about it.

use std::net::SocketAddr;
use std::sync::Arc;

use pontoon_http::outcomes::Outcomes;
use pontoon_upstream::peer::Path;
use pontoon_upstream::resolver::Target;
use tokio::time::Instant;

use super::Upstream;
use crate::balancer::Load;
use crate::cooldown::{BRIEF, Cooldown, EVIDENCE_TTL};
use crate::health::{Health, ProbeResult};
use crate::state::{AddressStatus, AdminState, ServerStatus, State};

/// Whether any endpoint that a session could move to satisfies the argument.
pub(crate) type Alternatives<'a, U> = &'a dyn Fn(&dyn Fn(&Endpoint<U>) -> bool) -> bool;

/// Clones share their state.
#[derive(Clone)]
pub struct Endpoint<U> {
    pub upstream: U,
    pub(super) server: Arc<str>,
    pub(super) id: Arc<str>,
    pub(super) location: Location,
    /// Its position in the snapshot, and its server's in the configuration.
    pub(crate) index: usize,
    pub(crate) server_index: usize,
    /// Its part of the server's weight.
    pub(crate) weight: u32,
    /// Its server has SRV targets that take precedence.
    pub(super) is_backup: bool,
    pub(super) is_fenced: bool,
    pub(super) is_standby: bool,
    pub(super) is_secondary: bool,
    /// It is on this machine, and its service prefers those.
    pub(super) is_preferred: bool,
    /// Its path, if only other peers own it.
    pub(super) remote: Option<Path>,
    pub(crate) added: Instant,
    pub(super) admin: Arc<AdminState>,
    pub(crate) health: Arc<Health>,
    pub(crate) load: Arc<Load>,
    pub(crate) cooldown: Arc<Cooldown>,
    pub(super) outcomes: Arc<Outcomes>,
}

#[derive(Clone, Copy)]
pub(super) enum Location {
    Literal,
    Resolved(Target),
    /// Stands in for a name without addresses. Connecting to it makes a lookup.
    Unresolved,
}

/// How suitable an endpoint is for requests without a session, best first. Only the best available tier gets any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    Healthy,
    Secondary,
    Standby,
    Unverified,
    /// Its owner is about to close its ports.
    Stopping,
    CoolingDown,
    Ejected,
    Withdrawn,
    Unresolved,
}

impl<U> Endpoint<U> {
    /// The URL or address of its server, as configured.
    pub fn server(&self) -> &Arc<str> {
        &self.server
    }

    /// Its server and address. Sessions store its hash, so it must be equal on all peers and in all releases.
    pub fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// What its server's name has resolved to.
    pub fn target(&self) -> Option<&Target> {
        match &self.location {
            Location::Resolved(target) => Some(target),
            Location::Literal | Location::Unresolved => None,
        }
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.target().map(|target| target.address)
    }

    pub fn admin_state(&self) -> State {
        self.admin.state()
    }

    pub(super) fn priority(&self) -> u16 {
        self.target().map_or(0, |target| target.priority)
    }

    /// Whether no peer that could relay to it responds.
    #[inline]
    pub fn has_lost_owner(&self) -> bool {
        self.remote
            .as_ref()
            .is_some_and(|path| path.remote_owners().iter().all(|peer| peer.is_lost()))
    }

    #[inline]
    fn has_stopping_owner(&self) -> bool {
        self.remote.as_ref().is_some_and(|path| {
            path.remote_owners().iter().all(|peer| peer.is_stopping() || peer.is_lost())
        })
    }

    #[inline]
    pub(super) fn is_down(&self) -> bool {
        self.health.is_down() || self.has_lost_owner()
    }

    /// Whether it may get requests without a session, at least as a last resort.
    pub(crate) fn accepts_new_sessions(&self) -> bool {
        self.weight > 0 && !self.is_fenced && self.admin.accepts_new_sessions() && !self.is_down()
    }

    /// Whether it can be relied on to take the requests of another endpoint.
    pub(super) fn is_established(&self) -> bool {
        self.accepts_new_sessions()
            && !self.health.is_unverified()
            && !matches!(self.location, Location::Unresolved)
    }

    /// Whether the session of `client` stays with it. `is_unreachable`: for the session's current request. Failed requests and
    /// connections count only if one of the `alternatives` is better.
    pub(crate) fn keeps_session(
        &self,
        is_unreachable: bool,
        client: u32,
        alternatives: Alternatives<'_, U>,
    ) -> bool {
        let is_gone = self.cooldown.has_outage()
            && if is_unreachable {
                self.has_failed_to_connect()
            } else {
                self.cooldown.is_gone(BRIEF, Instant::now())
            };
        let is_replaced = (is_gone && self.is_alone_unreachable(alternatives))
            || (self.health.is_broken_for(client) && self.is_alone_failing(alternatives));
        self.weight > 0 && self.admin.keeps_sessions() && !self.is_down() && !is_replaced
    }

    /// Whether another endpoint was accepting connections when this one last did not.
    #[cold]
    pub(super) fn is_alone_unreachable(&self, alternatives: Alternatives<'_, U>) -> bool {
        self.cooldown.last_failure().is_some_and(|time| {
            alternatives(&|other| other.is_established() && other.cooldown.has_accepted_since(time))
        })
    }

    /// Whether another endpoint was serving requests when this one last failed.
    #[cold]
    fn is_alone_failing(&self, alternatives: Alternatives<'_, U>) -> bool {
        self.health.last_failure().is_some_and(|time| alternatives(&|it| it.was_serving_at(time)))
    }

    /// Whether it is a better place for a session than an endpoint whose last request failed at `time`.
    pub(crate) fn was_serving_at(&self, time: Instant) -> bool {
        self.is_established() && !self.has_failed_to_connect() && self.health.was_serving_at(time)
    }

    /// Whether its last connection attempt has failed, and is recent.
    pub(crate) fn has_failed_to_connect(&self) -> bool {
        self.cooldown.failing_for(EVIDENCE_TTL, Instant::now()).is_some()
    }
}

impl<U: Upstream> Endpoint<U> {
    #[inline]
    pub(super) fn tier(&self) -> Option<Tier> {
        if !self.accepts_new_sessions() {
            return None;
        }
        Some(if matches!(self.location, Location::Unresolved) {
            Tier::Unresolved
        } else if self.target().is_some_and(|target| target.is_withdrawn) {
            Tier::Withdrawn
        } else if self.health.is_ejected() {
            Tier::Ejected
        } else if self.cooldown.has_outage()
            && (U::TEST.is_some() || self.cooldown.failing_for(BRIEF, Instant::now()).is_some())
        {
            Tier::CoolingDown
        } else if self.has_stopping_owner() {
            Tier::Stopping
        } else if self.health.is_unverified() {
            Tier::Unverified
        } else if self.is_standby {
            Tier::Standby
        } else if self.is_secondary {
            Tier::Secondary
        } else {
            Tier::Healthy
        })
    }
}

/// A server is healthy while one of its `endpoints` is.
pub(super) fn server_status<U: Upstream>(endpoints: &[Endpoint<U>]) -> Option<ServerStatus> {
    let healthy =
        endpoints.iter().find(|endpoint| endpoint.health.is_up() && !endpoint.has_lost_owner());
    let shown = healthy.or(endpoints.first())?;
    let addresses = endpoints.iter().filter_map(|endpoint| {
        let (healthy, checked) = (endpoint.health.is_up(), endpoint.health.checked());
        Some(AddressStatus { address: endpoint.address()?, healthy, checked })
    });
    let via = shown.upstream.path().and_then(Path::via);
    let loss = via.as_ref().and_then(|peer| {
        let since = peer.lost_since()?;
        Some(ProbeResult {
            said: format!("its owner, the peer {}, is unreachable", peer.name()).into(),
            since,
        })
    });
    Some(ServerStatus {
        server: shown.server.clone(),
        healthy: healthy.is_some(),
        state: shown.admin_state(),
        checked: loss.or_else(|| shown.health.checked()),
        via: via.map(|peer| peer.name().clone()),
        addresses: addresses.collect(),
    })
}
