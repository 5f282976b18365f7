//! The endpoints of an HTTP, TCP or UDP load balancer: one for each address of each configured server.
//!
//! [`Endpoints`] is an immutable snapshot, which is replaced when a name resolves differently. An endpoint's state carries
//! over to the next snapshot and to the next configuration. Building a set leaves its predecessor unchanged, because a
//! plan may be compiled only for validation.

mod choose;
mod endpoint;
mod gauges;
mod outcome;
mod paths;
mod picker;
mod queue;
mod share;
mod snapshot;
#[cfg(test)]
mod tests;
mod untested;

use std::collections::HashSet;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::{BoxFuture, join_all, pending, select_all};
use parking_lot::Mutex;
use pontoon_base::core_local::Local;
use pontoon_http::Failure;
use pontoon_http::outcomes::Subject;
use pontoon_upstream::gauge::Gauge;
use pontoon_upstream::peer::{Path, without_owner};
use pontoon_upstream::resolver::{Name, Resolution, Target};
use tokio::time::{Instant, timeout_at};

use crate::health::{Checker, Passive, Probe, Probed, Schedule, Source};
use crate::state::{AdminState, ServerStatus, State};
use crate::timestamp::Timestamp;

pub use crate::balancer::Strategy;
pub(crate) use choose::Keeps;
pub use choose::{Affinity, Choice, Ticket, Tried, Unavailable, Wait};
pub use endpoint::Endpoint;
pub use gauges::{ConnectedServer, connected_servers};
pub use paths::{Paths, ServerPath};
pub use queue::{Limit, Permit, QueueStatus, queue_statuses};
pub use snapshot::Endpoints;
pub use untested::UncheckedServer;

/// How long a pending lookup delays a service's requests, which then go to the servers that have addresses.
const LOOKUP_WAIT: Duration = Duration::from_millis(500);

/// Opens a connection, and closes it again.
pub type ConnectionTest<U> = fn(&U) -> BoxFuture<'_, Result<(), Failure>>;

/// What a protocol connects to.
pub trait Upstream: Clone + Send + Sync + 'static {
    /// `None` for a protocol without connections, where only a session can show that a server is back.
    const TEST: Option<ConnectionTest<Self>> = None;

    /// `None` for a literal address or a socket.
    fn name(&self) -> Option<&Name>;

    /// This upstream at one address of its name.
    #[must_use]
    fn bind(&self, target: &Target) -> Self;

    /// `None` if it is always dialed directly.
    fn path(&self) -> Option<&Path> {
        None
    }

    /// `None` for a Unix socket, or a name without an address.
    fn socket_address(&self) -> Option<SocketAddr> {
        None
    }

    /// Observes its open requests and connections.
    fn gauge(&self) -> Option<Gauge> {
        None
    }

    /// How the list of problems names a server.
    fn subject(service: Arc<str>, server: Arc<str>) -> Subject;
}

/// A configured server.
pub struct Server<U> {
    /// Its URL or address.
    pub name: Arc<str>,
    pub upstream: U,
    pub weight: Option<i64>,
    /// It is about to end, so no session starts on it.
    pub fenced: bool,
    /// It gets requests without a session only while no other server is available.
    pub is_standby: bool,
    /// It only fills in for the other servers, also under `hrw`, but comes before a standby.
    pub is_secondary: bool,
    pub probe: Option<Arc<dyn Probe>>,
}

impl<U> Server<U> {
    pub fn new(name: Arc<str>, upstream: U) -> Self {
        Self {
            name,
            upstream,
            weight: None,
            fenced: false,
            is_standby: false,
            is_secondary: false,
            probe: None,
        }
    }
}

/// How endpoints are chosen, checked and protected.
#[derive(Default)]
pub struct Policy {
    pub strategy: Strategy,
    pub schedule: Option<Schedule>,
    pub passive: Option<Passive>,
    pub limit: Option<Limit>,
    pub slow_start: Option<Duration>,
    pub prefers_local: bool,
}

impl Policy {
    /// Whether requests in flight affect the choice. Failures then do too, since an endpoint that fails quickly looks idle.
    #[inline]
    fn tracks_load(&self) -> bool {
        self.limit.is_some() || self.strategy.uses_load()
    }
}

/// What the snapshots of one configuration share.
struct Config<U> {
    service: Arc<str>,
    servers: Box<[(Server<U>, Arc<AdminState>)]>,
    policy: Policy,
    queue: Option<Arc<queue::Queue>>,
    /// How many configurations of the service came before it.
    generation: u64,
    /// When an endpoint last returned from an outage, while that is recent.
    recovered: Timestamp,
    /// For tests, which outlive the request that starts them.
    latest: OnceLock<Weak<Latest<U>>>,
}

impl<U: Upstream> Config<U> {
    fn resolutions(&self, read: fn(&Name) -> Resolution) -> Vec<Option<Resolution>> {
        self.servers.iter().map(|(server, _)| server.upstream.name().map(read)).collect()
    }
}

/// The servers of a load balancer, with their current endpoints.
pub struct EndpointSet<U> {
    latest: Arc<Latest<U>>,
    /// The only snapshot, if no server has a name.
    fixed: Option<Arc<Endpoints<U>>>,
    checker: Option<Arc<Checker>>,
}

/// The snapshot that a request uses.
pub enum Current<'a, U> {
    Fixed(&'a Endpoints<U>),
    Resolved(Local<Endpoints<U>>),
}

impl<U> Deref for Current<'_, U> {
    type Target = Endpoints<U>;

    fn deref(&self) -> &Endpoints<U> {
        match self {
            Self::Fixed(endpoints) => endpoints,
            Self::Resolved(endpoints) => endpoints,
        }
    }
}

impl<U: Upstream> EndpointSet<U> {
    pub fn new(
        service: &str,
        servers: Vec<Server<U>>,
        policy: Policy,
        previous: Option<&Self>,
    ) -> Self {
        let service: Arc<str> = service.into();
        let previous = previous.map(Self::peek);
        let queue = policy.limit.map(|_| {
            let inherited = previous.as_ref().and_then(|previous| previous.config.queue.clone());
            inherited.unwrap_or_else(|| queue::Queue::new(service.clone()))
        });
        let servers = servers.into_iter().map(|server| (server, Arc::default())).collect();
        let generation = previous.as_ref().map_or(0, |previous| previous.config.generation + 1);
        let config = Arc::new(Config {
            service,
            servers,
            policy,
            queue,
            generation,
            recovered: Timestamp::default(),
            latest: OnceLock::new(),
        });
        let resolutions = config.resolutions(Name::peek);
        let endpoints = Arc::new(Endpoints::new(&config, &resolutions, previous.as_deref()));
        let fixed = endpoints.versions.is_empty().then(|| endpoints.clone());
        let latest = Arc::new(Latest { snapshot: ArcSwap::new(endpoints), update: Mutex::new(()) });
        config.latest.get_or_init(|| Arc::downgrade(&latest));
        let checker = config.policy.schedule.map(|schedule| {
            Arc::new(Checker::new(config.service.clone(), schedule, latest.clone()))
        });
        Self { latest, fixed, checker }
    }

    #[inline]
    pub fn current(&self) -> Current<'_, U> {
        match &self.fixed {
            Some(endpoints) => Current::Fixed(endpoints),
            None => Current::Resolved(self.latest.local()),
        }
    }

    /// The current endpoints, after a short wait for pending lookups.
    pub async fn resolved(&self) -> Current<'_, U> {
        let current = self.current();
        let Some(deadline) = &current.lookup_deadline else { return current };
        let deadline = *deadline.get_or_init(|| Instant::now() + LOOKUP_WAIT);
        if Instant::now() < deadline {
            let mut lookups = Vec::new();
            for (name, _) in &current.versions {
                lookups.push(name.resolve());
            }
            drop(timeout_at(deadline, join_all(lookups)).await);
        }
        self.current()
    }

    /// The current endpoints, without causing a lookup.
    pub(crate) fn peek(&self) -> Arc<Endpoints<U>> {
        self.fixed.clone().unwrap_or_else(|| self.latest.refresh(Name::peek))
    }

    /// Whether a request without a session would get an endpoint.
    pub fn is_up(&self) -> bool {
        let is_up =
            |endpoints: &Endpoints<U>| endpoints.all().iter().any(Endpoint::accepts_new_sessions);
        self.fixed.as_deref().map_or_else(|| is_up(&self.latest.snapshot.load()), is_up)
    }

    /// Whether all its endpoints fail their passive check, without successes.
    pub(crate) fn is_failing(&self) -> bool {
        let is_failing = |endpoints: &Endpoints<U>| {
            let Policy { passive: Some(passive), schedule, .. } = endpoints.policy() else {
                return false;
            };
            let mut used = endpoints.all().iter().filter(|it| it.accepts_new_sessions());
            used.all(|it| passive.fails_everything(&it.health, schedule.as_ref()))
        };
        self.fixed.as_deref().map_or_else(|| is_failing(&self.latest.snapshot.load()), is_failing)
    }

    pub fn is_probed(&self) -> bool {
        self.checker.is_some()
    }

    pub fn checkers(&self) -> Vec<Arc<Checker>> {
        self.checker.iter().cloned().collect()
    }

    pub fn paths(&self) -> Arc<dyn Paths> {
        self.latest.clone()
    }

    /// One for each configured server.
    pub fn statuses(&self) -> Vec<ServerStatus> {
        self.peek().by_server().filter_map(endpoint::server_status).collect()
    }

    /// How many servers in rotation have had neither a health check nor a connection from this peer.
    pub fn untested_count(&self) -> usize {
        self.peek().untested_count()
    }

    /// Applies an administrative state to all present and future addresses of a server. A name without an owner stands for all owners.
    pub fn set_state(&self, server: &str, state: State) {
        let endpoints = self.latest.snapshot.load();
        let named = || {
            endpoints.all().iter().filter(|endpoint| {
                **endpoint.server() == *server || without_owner(endpoint.server()) == server
            })
        };
        if state == State::Ready {
            let returning = named().filter(|endpoint| endpoint.admin_state() != state);
            returning.for_each(|endpoint| endpoint.health.started.set(Instant::now()));
        }
        named().for_each(|endpoint| endpoint.admin.set(state));
    }
}

struct Latest<U> {
    snapshot: ArcSwap<Endpoints<U>>,
    /// Concurrent updates would each create a state for the same new address.
    update: Mutex<()>,
}

impl<U: Upstream> Latest<U> {
    fn local(&self) -> Local<Endpoints<U>> {
        let snapshot = self.snapshot.load();
        if snapshot.is_current() {
            return Local::of(&*snapshot);
        }
        Local::of(&self.refresh(Name::current))
    }

    #[cold]
    fn refresh(&self, read: fn(&Name) -> Resolution) -> Arc<Endpoints<U>> {
        let _update = self.update.lock();
        let old = self.snapshot.load_full();
        let resolutions = old.config.resolutions(read);
        let versions = resolutions.iter().flatten().map(|resolution| resolution.version);
        if versions.eq(old.versions.iter().map(|(_, version)| *version)) {
            return old;
        }
        let new = Arc::new(Endpoints::new(&old.config, &resolutions, Some(&old)));
        self.snapshot.store(new.clone());
        crate::health::changes::note();
        new
    }
}

impl<U: Upstream> Source for Latest<U> {
    fn watch(&self) -> (Vec<Probed>, BoxFuture<'static, ()>) {
        let endpoints = self.refresh(Name::current);
        let mut seen = HashSet::new();
        let distinct = endpoints.all().iter().filter(|endpoint| seen.insert(endpoint.id().clone()));
        let probed = distinct.filter_map(|endpoint| {
            let (server, _) = endpoints.config.servers.get(endpoint.server_index)?;
            Some(Probed {
                server: server.name.clone(),
                target: endpoint.target().copied(),
                path: endpoint.upstream.path().cloned(),
                probe: server.probe.clone()?,
                health: endpoint.health.clone(),
            })
        });
        let versions = endpoints.versions.clone();
        let changed = async move {
            let mut changes: Vec<BoxFuture<'_, ()>> = vec![Box::pin(pending())];
            for (name, version) in &versions {
                changes.push(name.changed(*version));
            }
            select_all(changes).await;
        };
        (probed.collect(), Box::pin(changed))
    }
}
