//! Confirms with the engine that a host-local address still leads to its container. Docker reuses addresses, and the plan may
//! be outdated, or frozen without a quorum.
//!
//! While the engine is down, the last known state counts: its containers may be running (`live-restore`), and it starts no others.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_upstream::peer::ContainerCheck;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::client::{Client, Filters};
use super::container::Container;
use super::{inspect, is_id};

/// How long an inspection counts, unless an event comes first.
const CACHE_TTL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a busy engine may delay a connection whose container the event stream confirms.
const CONFIRMED_WAIT: Duration = Duration::from_millis(20);
/// After a timeout, connections to known containers do not wait for the engine for this long.
const BACKOFF: Duration = Duration::from_secs(10);

/// What must hold of a container, which is given by its ID. As text, it is `owner.container` of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim<'a> {
    /// It runs, and has the server's IP address.
    Address(&'a str),
    /// It runs, and publishes this port.
    Port(&'a str, u16),
    Running(&'a str),
}

impl<'a> Claim<'a> {
    fn parse(text: &'a str) -> Self {
        match text.split_once('/') {
            None => Self::Address(text),
            Some((id, rest)) => rest.parse().map_or(Self::Running(id), |port| Self::Port(id, port)),
        }
    }

    fn id(self) -> &'a str {
        let (Self::Address(id) | Self::Port(id, _) | Self::Running(id)) = self;
        id
    }
}

impl fmt::Display for Claim<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(id) => formatter.write_str(id),
            Self::Port(id, port) => write!(formatter, "{id}/{port}"),
            Self::Running(id) => write!(formatter, "{id}/running"),
        }
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Error {
    #[error("is not running on this peer's Docker engine")]
    Stopped,
    #[error("no longer has this address")]
    Moved,
    #[error("cannot be checked: this peer's Docker engine does not respond")]
    Unknown,
}

pub(super) struct Check {
    client: Arc<Client>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    containers: HashMap<String, Entry>,
    watching: Weak<()>,
    /// When an inspection has last timed out.
    timed_out: Option<Instant>,
    /// The engine has closed its event stream, and has not responded since.
    has_restarted: bool,
    /// The engine has no `live-restore`: at its start it assigns new addresses, while its socket accepts but does not respond.
    restarts_containers: bool,
}

#[derive(Default)]
struct Entry {
    facts: Option<Facts>,
    inspected: Option<Instant>,
    /// The one in progress, which connections share: a token that is cancelled at its end, and its start.
    inspection: Option<(CancellationToken, Instant)>,
}

#[derive(Default, PartialEq)]
struct Facts {
    runs: bool,
    addresses: Vec<String>,
    published_ports: Vec<u16>,
}

impl Facts {
    fn of(container: &Container) -> Self {
        Self {
            runs: container.runs,
            addresses: container.networks.values().cloned().collect(),
            published_ports: container.ports.iter().map(|port| port.outside).collect(),
        }
    }
}

impl Check {
    pub(super) fn new(client: Arc<Client>) -> Self {
        Self { client, state: Arc::default() }
    }

    /// Takes all containers that the provider has just read.
    pub(super) fn update(&self, containers: &BTreeMap<String, Container>) {
        self.state.lock().update(containers);
    }

    pub(super) fn note_closed_events(&self) {
        self.state.lock().has_restarted = true;
    }

    /// An engine that denies `/info` is assumed to have `live-restore`.
    pub(super) async fn read_settings(&self) {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Info {
            live_restore_enabled: bool,
        }
        if let Ok(info) = self.client.get::<Info>("/info", &Filters::new()).await {
            self.state.lock().restarts_containers = !info.live_restore_enabled;
        }
    }

    /// Events are assumed to arrive for as long as the result is held.
    pub(super) fn begin_watching(&self) -> Arc<()> {
        let watching = Arc::new(());
        self.state.lock().watching = Arc::downgrade(&watching);
        watching
    }

    /// Starts or joins an inspection if one is due. Returns it, and until when the connection waits for it.
    fn refresh(&self, claim: Claim<'_>, host: &str) -> Option<(CancellationToken, Instant)> {
        let (id, mut state) = (claim.id(), self.state.lock());
        if state.is_current(id) || !is_id(id) {
            return None;
        }
        let is_confirmed = state.watching.strong_count() > 0 && state.verify(claim, host).is_ok();
        let entry = state.containers.entry(id.to_owned()).or_default();
        let (done, started) = entry.inspection.get_or_insert_with(|| self.spawn_inspection(id));
        Some((done.clone(), *started + if is_confirmed { CONFIRMED_WAIT } else { 2 * TIMEOUT }))
    }

    /// It is a task of its own, because the connection that starts it may be abandoned.
    fn spawn_inspection(&self, id: &str) -> (CancellationToken, Instant) {
        let (client, state, id) = (self.client.clone(), self.state.clone(), id.to_owned());
        let done = CancellationToken::new();
        let inspection = (done.clone(), Instant::now());
        drop(Handle::current().spawn(async move {
            let response = timeout(TIMEOUT, inspect(&client, &id)).await;
            let mut state = state.lock();
            // An event may have brought newer facts meanwhile.
            if done.is_cancelled() {
                return;
            }
            state.timed_out = response.is_err().then(Instant::now);
            let entry = state.containers.entry(id).or_default();
            (entry.inspected, entry.inspection) = (Some(Instant::now()), None);
            if let Ok(Ok(container)) = response {
                entry.facts = Some(container.as_ref().map_or_default(Facts::of));
            }
            done.cancel();
        }));
        inspection
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some((done, _)) = &self.inspection {
            done.cancel();
        }
    }
}

impl State {
    fn update(&mut self, containers: &BTreeMap<String, Container>) {
        (self.has_restarted, self.timed_out) = (false, None);
        self.containers.retain(|id, _| containers.contains_key(id));
        for (id, container) in containers {
            let facts = Some(Facts::of(container));
            let entry = self.containers.entry(id.clone()).or_default();
            if entry.facts != facts {
                *entry = Entry { facts, inspected: None, inspection: None };
            }
        }
    }

    fn is_current(&self, id: &str) -> bool {
        let is_within = |time: Option<Instant>, limit| time.is_some_and(|it| it.elapsed() < limit);
        self.containers.get(id).is_some_and(|entry| {
            is_within(entry.inspected, CACHE_TTL)
                || (entry.facts.is_some() && is_within(self.timed_out, BACKOFF))
        })
    }

    fn verify(&self, claim: Claim<'_>, host: &str) -> Result<(), Error> {
        let is_starting =
            self.has_restarted && self.restarts_containers && self.timed_out.is_some();
        let facts = self.containers.get(claim.id()).and_then(|entry| entry.facts.as_ref());
        let facts = facts.filter(|_| !is_starting).ok_or(Error::Unknown)?;
        if !facts.runs {
            return Err(Error::Stopped);
        }
        let holds = match claim {
            Claim::Address(_) => facts.addresses.iter().any(|it| it.eq_ignore_ascii_case(host)),
            Claim::Port(_, port) => facts.published_ports.contains(&port),
            Claim::Running(_) => true,
        };
        holds.then_some(()).ok_or(Error::Moved)
    }
}

impl ContainerCheck for Check {
    fn verify<'a>(
        &'a self,
        container: &'a str,
        host: &'a str,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move {
            let claim = Claim::parse(container);
            if let Some((done, deadline)) = self.refresh(claim, host) {
                drop(timeout_at(deadline, done.cancelled()).await);
            }
            let result = self.state.lock().verify(claim, host);
            result.map_err(|error| format!("the container {:.12} {error}", claim.id()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docker::container::Port;

    fn state() -> State {
        let running = Container {
            runs: true,
            networks: [("bridge".to_owned(), "172.17.0.2".to_owned())].into(),
            ports: vec![Port { inside: 80, outside: 8080, ip: "127.0.0.1".to_owned() }],
            ..Container::default()
        };
        let stopped = Container { runs: false, ..running.clone() };
        let mut state = State::default();
        state.update(&[("a".to_owned(), running), ("b".to_owned(), stopped)].into());
        state
    }

    #[test]
    fn a_claim_holds_only_while_the_container_runs_at_that_address() {
        for (claim, host, expected) in [
            (Claim::Address("a"), "172.17.0.2", Ok(())),
            (Claim::Address("a"), "172.17.0.3", Err(Error::Moved)),
            (Claim::Port("a", 8080), "127.0.0.1", Ok(())),
            (Claim::Port("a", 8081), "127.0.0.1", Err(Error::Moved)),
            (Claim::Running("a"), "localhost", Ok(())),
            (Claim::Running("b"), "localhost", Err(Error::Stopped)),
            (Claim::Address("c"), "172.17.0.2", Err(Error::Unknown)),
        ] {
            assert_eq!(state().verify(Claim::parse(&claim.to_string()), host), expected, "{claim}");
        }
    }

    #[test]
    fn the_last_known_state_counts_unless_the_engine_is_restarting_its_containers() {
        for (has_restarted, restarts_containers, is_silent, is_trusted) in [
            (true, false, true, true),
            (true, true, false, true),
            (false, true, true, true),
            (true, true, true, false),
        ] {
            let timed_out = is_silent.then(Instant::now);
            let state = State { timed_out, has_restarted, restarts_containers, ..state() };
            assert_eq!(state.verify(Claim::Address("a"), "172.17.0.2").is_ok(), is_trusted);
        }
    }
}
