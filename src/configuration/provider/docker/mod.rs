//! `docker`: routers and services from the labels of containers.
//!
//! As in Traefik v3. The engine's events determine which containers to inspect again. All containers are listed at startup,
//! after each disconnection, and once a minute.
//!
//! In a cluster it runs on every peer, and sends an inventory of its containers, which is merged with those of the other peers.
//!
//! Differs: events of pausing, renaming and networks count too, not only `start`, `die` and those of health.

mod check;
pub mod client;
pub(crate) mod container;
pub(crate) mod known;
mod locality;
mod options;
pub mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use http::StatusCode;
use pontoon_async_methods::async_methods;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::follow::{Feed, Source, follow};
use super::labels::extras::Extras;
use super::replicas::inventory::Engine;
use super::{Provider, ProviderError, Updates};
use check::Check;
use client::{Client, Error, Event, Events, Filters};
use container::{Container, Inspected, Listed, Mode};
use known::{Known, Output};

pub use options::{Docker, ENDPOINT, RunsOn};

use rules::Rules;

/// A change without an event is noticed after this time.
const RESYNC_INTERVAL: Duration = Duration::from_mins(1);
/// Events within this time are batched.
const SETTLE: Duration = Duration::from_millis(5);
const SETTLE_MAX: Duration = Duration::from_millis(50);
/// For a larger batch, all containers are listed instead.
const ONE_BY_ONE_MAX: usize = 20;
/// The limit of concurrent inspections.
const INSPECTIONS_MAX: usize = 8;
/// Longest time that a list may be behind the events.
const RESYNC_DELAY: Duration = Duration::from_secs(2);
/// Longest wait for the address of the engine's host, and for its networks.
const LOOKUP_MAX: Duration = Duration::from_secs(2);

/// The events that can change an address or whether a container is used. Runs of health checks are excluded.
const EVENTS: [&str; 12] = [
    "connect",
    "create",
    "destroy",
    "die",
    "disconnect",
    "health_status",
    "pause",
    "rename",
    "start",
    "stop",
    "unpause",
    "update",
];

impl Docker {
    pub(crate) fn rules(&self) -> Result<Rules, String> {
        Ok(Rules {
            exposed_by_default: self.exposed_by_default,
            allow_empty_services: self.allow_empty_services,
            use_bind_port_ip: self.use_bind_port_ip,
            network: self.network.clone(),
            ..Rules::parse(&self.constraints, &self.default_rule)?
        })
    }
}

/// The provider of one engine.
pub struct DockerProvider {
    client: Arc<Client>,
    rules: Rules,
    watch: bool,
    /// Requests wait for recreated containers. A successor often gets the same address, so connections are checked.
    awaits_successors: bool,
    /// Only in a cluster.
    engine: Option<Engine>,
}

impl DockerProvider {
    /// Does not connect yet. The error names the option. `here` is the host by which other peers know this one; `None`
    /// without a cluster.
    pub fn new(options: &Docker, here: Option<&str>) -> Result<Self, ProviderError> {
        let named = |error: String| ProviderError::Source(format!("providers.docker: {error}"));
        let (username, password) = (&options.username, &options.password);
        let limit = options.http_client_timeout.positive();
        let client =
            Client::new(&options.endpoint, options.tls.as_ref(), username, password, limit);
        let rules = options.rules().map_err(named)?;
        let client = Arc::new(client.map_err(named)?);
        let runs_on = options.runs_on;
        let is_local_first = options.local_first && runs_on == RunsOn::EachPeer;
        Ok(Self {
            client,
            rules: Rules {
                here: here.filter(|_| runs_on == RunsOn::EachPeer).map(str::to_owned),
                ..rules
            },
            watch: options.watch,
            awaits_successors: options.successor_timeout.positive().is_some(),
            engine: here.map(|_| Engine { runs_on, is_local_first, ..Engine::default() }),
        })
    }

    /// Inspects each container; `None` if it does not exist.
    async fn inspect(
        &self,
        ids: BTreeSet<String>,
    ) -> Result<Vec<(String, Option<Container>)>, Error> {
        let one = |id: String| async move {
            let container = inspect(&self.client, &id).await;
            container.map(|container| (id, container))
        };
        let inspections = futures_util::stream::iter(ids).map(one).buffered(INSPECTIONS_MAX);
        inspections.try_collect().await
    }

    /// Resolves the address of the engine's host, if a container uses the host network.
    async fn find_host(
        &self,
        known: &mut Known<'_>,
        mut containers: impl Iterator<Item = &Container>,
    ) {
        if self.rules.here.is_some() || !containers.any(|container| container.mode == Mode::Host) {
            return;
        }
        for name in ["host.docker.internal", "host.containers.internal"] {
            let found = timeout(LOOKUP_MAX, pontoon_upstream::resolver::lookup(name, 0)).await;
            if let Ok(Ok(found)) = found
                && let Some(address) = found.first()
            {
                known.host = address.ip().to_string();
                return;
            }
        }
    }
}

/// `None` if there is no such container.
async fn inspect(client: &Client, id: &str) -> Result<Option<Container>, Error> {
    match client.get::<Inspected>(&format!("/containers/{id}/json"), &Filters::new()).await {
        Ok(container) => Ok(Some(container.into())),
        Err(Error::Status { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A watched engine and its cached state.
struct Following<'a> {
    provider: &'a DockerProvider,
    known: Known<'a>,
    /// Only in a cluster, or with `successorTimeout`.
    check: Option<Arc<Check>>,
    /// The names and IDs of the networks that containers had when the networks were last requested.
    attached: BTreeSet<(String, String)>,
    /// That request has failed.
    lacks_networks: bool,
}

#[async_methods]
impl Source for Following<'_> {
    type Error = Error;

    /// Without `watch`, it lists the containers once.
    async fn follow(&mut self, feed: &mut Feed) -> Result<(), Error> {
        let (provider, check) = (self.provider, self.check.clone());
        // Events first, so that nothing happens between the list and them.
        let events =
            if provider.watch { Some(provider.client.events(&filters()).await) } else { None };
        self.list().await?;
        self.send(feed);
        let Some(events) = events else { return Ok(()) };
        let events = events?;
        feed.works();
        let _watching = check.as_ref().map(|check| check.begin_watching());
        let read_settings = async {
            if let Some(check) = &check {
                check.read_settings().await;
            }
            Ok(())
        };
        let watch = Box::pin(provider.client.while_alive(self.watch(events, feed)));
        let result = tokio::try_join!(watch, read_settings);
        if let (Err(Error::Events(_)), Some(check)) = (&result, &check) {
            check.note_closed_events();
        }
        result.map(drop)
    }
}

impl Following<'_> {
    /// Refreshes all containers.
    async fn list(&mut self) -> Result<(), Error> {
        let all: Vec<Listed> =
            self.provider.client.get("/containers/json?all=1", &Filters::new()).await?;
        let (whole, parts): (Vec<_>, Vec<_>) = all.into_iter().partition(Listed::is_whole);
        let whole = whole.into_iter().map(|mut one| (std::mem::take(&mut one.id), one.into()));
        let mut all: BTreeMap<String, Container> = whole.collect();
        let parts = parts.into_iter().map(|one| one.id).filter(|id| is_id(id)).collect();
        all.extend(
            self.provider
                .inspect(parts)
                .await?
                .into_iter()
                .filter_map(|(id, one)| Some((id, one?))),
        );
        self.provider.find_host(&mut self.known, all.values()).await;
        self.known.replace(all).await;
        self.read_networks(self.lacks_networks).await;
        Ok(())
    }

    /// Refreshes these containers individually.
    async fn refresh(&mut self, ids: BTreeSet<String>) -> Result<(), Error> {
        let found = self.provider.inspect(ids).await?;
        self.provider
            .find_host(
                &mut self.known,
                found.iter().filter_map(|(_, container)| container.as_ref()),
            )
            .await;
        self.known.update(found, Vec::new()).await;
        self.read_networks(false).await;
        Ok(())
    }

    /// Requests the networks if a container has joined an unknown one. A proxy in front of the socket may deny that.
    async fn read_networks(&mut self, is_retry: bool) {
        if self.provider.engine.is_none() {
            return;
        }
        let attached: BTreeSet<_> =
            self.known.containers.values().flat_map(|it| it.network_ids.clone()).collect();
        if attached.is_subset(&self.attached) && !is_retry {
            return;
        }
        self.attached = attached;
        let response =
            timeout(LOOKUP_MAX, self.provider.client.get("/networks", &Filters::new())).await;
        let networks = response.ok().and_then(Result::ok);
        if networks.is_none() && !self.lacks_networks {
            warn!(
                "cannot list the engine's networks, so the addresses of all containers count as host-local; allow GET on /networks"
            );
        }
        self.lacks_networks = networks.is_none();
        self.known.set_networks(networks.unwrap_or_default()).await;
    }

    fn send(&self, feed: &mut Feed) {
        if let Some(check) = &self.check {
            check.update(&self.known.containers);
        }
        feed.send(self.known.entries());
    }

    async fn watch(&mut self, mut events: Events, feed: &mut Feed) -> Result<(), Error> {
        // A list may lag behind the events, so it is fetched again after them.
        let mut due = Instant::now() + RESYNC_DELAY;
        let mut quiet_since = Instant::now();
        loop {
            match timeout_at(due, events.next()).await {
                Err(_elapsed) => {
                    self.list().await?;
                    let quiet = quiet_since.elapsed() >= RESYNC_DELAY;
                    due = Instant::now() + if quiet { RESYNC_INTERVAL } else { RESYNC_DELAY };
                }
                Ok(first) => {
                    quiet_since = Instant::now();
                    let changed = Changed::gather(first?, &mut events).await?;
                    self.known.ended(&changed.ended).await;
                    self.send(feed);
                    if changed.ids.len() > ONE_BY_ONE_MAX {
                        self.list().await?;
                        due = due.min(Instant::now() + RESYNC_DELAY);
                    } else {
                        self.refresh(changed.ids).await?;
                    }
                }
            }
            self.send(feed);
        }
    }
}

fn filters() -> Filters<'static> {
    [("type", vec!["container", "network"]), ("event", EVENTS.to_vec())].into()
}

/// The containers that some events are about.
#[derive(Default)]
struct Changed {
    ids: BTreeSet<String>,
    /// The stopped containers, which the engine may still report as running for a while.
    ended: BTreeSet<String>,
}

impl Changed {
    /// Batches an event with those that follow immediately.
    async fn gather(first: Event, events: &mut Events) -> Result<Self, Error> {
        let latest = Instant::now() + SETTLE_MAX;
        let mut changed = Self::default();
        let mut next = Some(first);
        while let Some(event) = next {
            changed.add(event);
            let wait = latest.min(Instant::now() + SETTLE);
            next = match timeout_at(wait, events.next()).await {
                Ok(event) => Some(event?),
                Err(_elapsed) => None,
            };
        }
        Ok(changed)
    }

    fn add(&mut self, mut event: Event) {
        let id = match event.kind.as_str() {
            "network" => event.actor.attributes.remove("container").unwrap_or_default(),
            _ => event.actor.id,
        };
        if !is_id(&id) {
            return;
        }
        match event.action.as_str() {
            "die" | "pause" => drop(self.ended.insert(id.clone())),
            "start" | "unpause" => drop(self.ended.remove(&id)),
            _ => {}
        }
        self.ids.insert(id);
    }
}

/// Whether this can be a part of a path.
fn is_id(id: &str) -> bool {
    !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[async_methods]
impl Provider for DockerProvider {
    fn name(&self) -> &'static str {
        "docker"
    }

    fn is_local(&self) -> bool {
        self.engine.is_some()
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let needs_check = self.engine.is_some() || self.awaits_successors;
        let check = needs_check.then(|| Arc::new(Check::new(self.client.clone())));
        if let Some(check) = check.clone() {
            pontoon_upstream::peer::set_container_check(check);
        }
        let output =
            self.engine.clone().map_or_else(|| Output::configuration("docker"), Output::Inventory);
        let mut known = Known::new(&self.rules, Extras::of_docker, output);
        known.checks_http_servers = self.awaits_successors;
        if let Some(here) = &self.rules.here {
            known.host.clone_from(here);
        }
        let source = Following {
            provider: self,
            known,
            check,
            attached: BTreeSet::new(),
            lacks_networks: false,
        };
        follow("docker", source, updates, stop).await
    }

    /// Peers may share an engine or have one each, so there is nothing to compare.
    async fn digest(&self) -> Option<String> {
        None
    }
}
