//! `swarm`: routers and services from the labels of a swarm's services.
//!
//! As in Traefik v3. Swarm sends events for services but not for tasks, so it is also polled every `refreshSeconds`, and more
//! often while tasks are in transition.
//!
//! Differs: events count, not only the interval. Of several networks the one for published ports (`ingress`) comes last.

mod options;
mod tasks;

use std::time::Duration;

use pontoon_async_methods::async_methods;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::docker::client::{Client, Error, Event, Events, Filters};
use super::docker::known::{Known, Output};
use super::docker::rules::Rules;
use super::follow::{Feed, Source, follow};
use super::labels::extras::Extras;
use super::{Provider, ProviderError, Updates};

pub use options::Swarm;

use tasks::{Network, Node, Service, Task, View};

/// Exponential backoff while tasks start or end: the first wait, up to `refreshSeconds`.
const SOON: Duration = Duration::from_millis(200);
/// The minimum interval between refreshes, however many events arrive.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// `refreshSeconds` where it is 0 or less.
const REFRESH: Duration = Duration::from_secs(15);

/// The events that can change services or tasks. `kill` precedes a task's end, so that it gets no more requests.
const EVENTS: [&str; 8] =
    ["create", "die", "health_status", "kill", "remove", "start", "stop", "update"];

impl Swarm {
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

/// The provider of one swarm. Its engine must be a manager.
pub struct SwarmProvider {
    client: Client,
    rules: Rules,
    watch: bool,
    refresh: Duration,
}

impl SwarmProvider {
    /// Does not connect yet. The error names the option.
    pub fn new(options: &Swarm) -> Result<Self, ProviderError> {
        let named = |error: String| ProviderError::Source(format!("providers.swarm: {error}"));
        let (username, password) = (options.username.as_str(), &options.password);
        let limit = options.http_client_timeout.positive();
        let client =
            Client::new(&options.endpoint, options.tls.as_ref(), username, password, limit);
        let rules = options.rules().map_err(named)?;
        Ok(Self {
            client: client.map_err(named)?,
            rules,
            watch: options.watch,
            refresh: options.refresh_seconds.positive().unwrap_or(REFRESH),
        })
    }

    /// Refreshes all services and tasks. Returns true if no task is in transition.
    async fn resync(&self, known: &mut Known<'_>, feed: &mut Feed) -> Result<bool, Error> {
        let running = [("desired-state", vec!["running"])].into();
        let services: Vec<Service> = self.client.get("/services", &Filters::new()).await?;
        let tasks: Vec<Task> = self.client.get("/tasks", &running).await?;
        // Requested only if needed, so that a socket proxy may deny them.
        let balanced = services.iter().any(Service::balances);
        let networks: Vec<Network> = if balanced {
            self.client.get("/networks", &[("scope", vec!["swarm"])].into()).await?
        } else {
            Vec::new()
        };
        let nodes: Vec<Node> = if self.rules.use_bind_port_ip {
            self.client.get("/nodes", &Filters::new()).await?
        } else {
            Vec::new()
        };
        let settled = tasks.iter().all(Task::is_settled);
        let view = View { services, tasks, networks, nodes };
        known.replace(view.containers()).await;
        feed.send(known.entries());
        Ok(settled)
    }
}

/// A watched swarm and its cached state.
struct Following<'a> {
    provider: &'a SwarmProvider,
    known: Known<'a>,
}

#[async_methods]
impl Source for Following<'_> {
    type Error = Error;

    /// Without `watch`, it reads the swarm once.
    async fn follow(&mut self, feed: &mut Feed) -> Result<(), Error> {
        let Self { provider, known } = self;
        let events =
            if provider.watch { Some(provider.client.events(&filters()).await) } else { None };
        let settled = provider.resync(known, feed).await?;
        let Some(events) = events else { return Ok(()) };
        let events = events?;
        feed.works();
        self.provider.client.while_alive(self.watch(events, feed, settled)).await
    }
}

impl Following<'_> {
    async fn watch(
        &mut self,
        mut events: Events,
        feed: &mut Feed,
        mut settled: bool,
    ) -> Result<(), Error> {
        let Self { provider, known } = self;
        let mut pause = SOON;
        loop {
            let refreshed_at = Instant::now();
            let wait = if settled { provider.refresh } else { pause.min(provider.refresh) };
            pause =
                if happened(&mut events, refreshed_at + wait).await? { SOON } else { pause * 2 };
            tokio::time::sleep_until(refreshed_at + REFRESH_INTERVAL_MIN).await;
            settled = provider.resync(known, feed).await?;
            if settled {
                pause = SOON;
            }
        }
    }
}

fn filters() -> Filters<'static> {
    [("type", vec!["container", "node", "service"]), ("event", EVENTS.to_vec())].into()
}

/// Waits for an event that matters; false if none came in time.
async fn happened(events: &mut Events, until: Instant) -> Result<bool, Error> {
    while let Ok(event) = timeout_at(until, events.next()).await {
        if matters(&event?) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Containers that are no tasks are not ours.
fn matters(event: &Event) -> bool {
    event.kind != "container" || event.actor.attributes.contains_key("com.docker.swarm.task.id")
}

#[async_methods]
impl Provider for SwarmProvider {
    fn name(&self) -> &'static str {
        "swarm"
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let known = Known::new(&self.rules, Extras::of_swarm, Output::configuration("swarm"));
        follow("swarm", Following { provider: self, known }, updates, stop).await
    }

    /// All peers see the same swarm.
    async fn digest(&self) -> Option<String> {
        None
    }
}
