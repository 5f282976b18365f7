//! Relays a service through another peer while this one reaches none of its servers.
//!
//! A connection that fails or stalls opens a case. The case makes its own connection attempts until the direct path works again,
//! or until neither requests nor health checks need the service.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use pontoon_base::waits;
use pontoon_upstream::descriptors;
use pontoon_upstream::peer::{Detour, Network as _, Path, Peer, Protocol, ServerKey};
use rand::seq::SliceRandom as _;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{info, warn};

use crate::Relay;
use crate::index::{Index, Service};

/// The pause between two rounds of a case.
const INTERVAL: Duration = Duration::from_secs(1);
/// It allows for one lost SYN.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1250);
/// A probe through a peer may need the handshakes with that peer first.
const RELAYED_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Between the starts of probes, so that the first success usually saves the others.
const STAGGER: Duration = Duration::from_millis(25);
/// How long a connection attempt that has failed waits for the first round.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a case outlives the last request that needed it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Servers that a round tries, except for the first direct one, which tries all.
const SAMPLE: usize = 8;
/// Other peers are probed in this many rounds, and then in one of so many.
const PEER_ROUNDS: u32 = 4;
/// Successful rounds in a row that end a detour.
const RETURN_ROUNDS: u32 = 2;

/// Concurrent probes of all cases.
static PROBES: Semaphore = Semaphore::const_new(128);

/// By the key of the service.
#[derive(Default)]
pub(crate) struct Cases(Mutex<BTreeMap<String, Case>>);

#[derive(Default)]
struct Case {
    /// Canceled after the first round.
    decided: CancellationToken,
    verdict: Verdict,
    detours: Vec<Detour>,
    /// Those of the service when the verdict was last applied.
    servers: HashSet<ServerKey>,
    /// Ends its rounds.
    _running: Option<DropGuard>,
}

#[derive(Clone, Default)]
enum Verdict {
    #[default]
    Direct,
    Via(Arc<Peer>),
    Unreachable,
}

impl Verdict {
    fn via(&self) -> Option<&Arc<Peer>> {
        match self {
            Self::Via(peer) => Some(peer),
            Self::Direct | Self::Unreachable => None,
        }
    }
}

impl Case {
    fn apply(&mut self, service: Option<&Service>) {
        let servers = service.map_or_default(|service| service.paths.servers());
        let paths: Vec<Path> = servers.into_iter().filter_map(|server| server.path).collect();
        self.servers = paths.iter().map(|path| path.server().clone()).collect();
        self.detours = paths.iter().filter_map(|path| path.detour(self.verdict.via()?)).collect();
    }
}

impl Cases {
    /// Extends the detours to the servers of a new plan, and forgets that a service was unreachable if it has a new server.
    pub(crate) fn follow(&self, plan: &Index) {
        self.0.lock().retain(|key, case| {
            let previous = std::mem::take(&mut case.servers);
            case.apply(plan.get(key));
            !matches!(case.verdict, Verdict::Unreachable) || case.servers.is_subset(&previous)
        });
    }

    pub(crate) fn unreachable(&self) -> Vec<String> {
        let cases = self.0.lock();
        let lost = cases.iter().filter(|(_, case)| matches!(case.verdict, Verdict::Unreachable));
        lost.map(|(key, _)| key.clone()).collect()
    }

    /// The services with a detour, and the peer that each goes through.
    pub(crate) fn detours(&self) -> BTreeMap<String, Arc<str>> {
        let cases = self.0.lock();
        cases
            .iter()
            .filter_map(|(key, case)| Some((key.clone(), case.verdict.via()?.name().clone())))
            .collect()
    }
}

impl Relay {
    /// See [`pontoon_upstream::peer::Network::investigate`].
    pub(crate) fn open_cases(&self, path: &Path) -> BoxFuture<'static, ()> {
        if self.0.members.is_empty() {
            return Box::pin(async {});
        }
        let mut verdicts = Vec::new();
        for service in self.plan().users(path) {
            let paths = doubtful_paths(service);
            if paths.is_empty() {
                continue;
            }
            let mut cases = self.0.cases.0.lock();
            let case = cases.entry(service.key()).or_insert_with_key(|key| {
                let stop = CancellationToken::new();
                let rounds =
                    stop.clone().run_until_cancelled_owned(self.clone().run_case(key.clone()));
                self.0.tasks.spawn(async move {
                    rounds.await;
                });
                Case { _running: Some(stop.drop_guard()), ..Case::default() }
            });
            if self.0.allows_fallback && path.allows_detour() && paths.iter().all(Path::is_failing)
            {
                verdicts.push(case.decided.clone().cancelled_owned());
            }
        }
        Box::pin(async move { drop(timeout(VERDICT_TIMEOUT, join_all(verdicts)).await) })
    }

    /// Ends when the direct path works, or the service is gone or idle.
    async fn run_case(self, key: String) {
        let current_paths = || self.plan().get(&key).map_or_default(doubtful_paths);
        let (mut verdict, mut successes) = (Verdict::Direct, 0);
        for round in 0..=u32::MAX {
            let (mut paths, is_new) = (current_paths(), matches!(verdict, Verdict::Direct));
            let is_failing = paths.iter().all(Path::is_failing);
            paths.shuffle(&mut rand::rng());
            paths.sort_by_cached_key(Path::is_failing);
            if !is_new {
                paths.truncate(SAMPLE);
            }
            let probes = paths.iter().map(|path| probe(path.clone(), None)).collect();
            let works = first_success(probes).await.and_then(|index| paths.get(index));
            successes = if works.is_some() { successes + 1 } else { 0 };
            let is_detour_broken = verdict.via().is_some_and(|peer| peer.is_lost() || is_failing);
            if paths.is_empty()
                || successes >= if verdict.via().is_some() { RETURN_ROUNDS } else { 1 }
            {
                verdict = Verdict::Direct;
                if let Some(path) = works {
                    path.set_failing(false);
                }
            } else if is_new
                || is_detour_broken
                || round < PEER_ROUNDS
                || round.is_multiple_of(PEER_ROUNDS)
            {
                verdict = self
                    .find_relay(paths, verdict.via())
                    .await
                    .map_or(Verdict::Unreachable, Verdict::Via);
            }
            self.record(&key, &verdict);
            // A closed case lingers too, which limits the probes of a service with one bad server.
            sleep(INTERVAL).await;
            let paths = current_paths();
            let is_solved =
                matches!(verdict, Verdict::Direct) && !paths.iter().all(Path::is_failing);
            // A health check needs its detour however long its interval is.
            let is_needed =
                paths.iter().any(|it| it.was_needed_within(waits::capped(IDLE_TIMEOUT)))
                    || (verdict.via().is_some()
                        && self.plan().get(&key).is_some_and(|it| it.paths.is_probed()));
            if is_solved || !is_needed {
                break;
            }
        }
        self.record(&key, &Verdict::Direct);
        self.0.cases.0.lock().remove(&key);
    }

    /// A peer that reaches one of `paths`, preferably the `current` one.
    async fn find_relay(
        &self,
        mut paths: Vec<Path>,
        current: Option<&Arc<Peer>>,
    ) -> Option<Arc<Peer>> {
        paths.retain(|path| self.0.allows_fallback && path.allows_detour());
        paths.truncate(SAMPLE);
        if paths.is_empty() {
            return None;
        }
        if let Some(peer) = current
            && probe_through(peer, &paths).await
        {
            return Some(peer.clone());
        }
        let mut peers: Vec<_> =
            self.0.members.relays().iter().map(|name| self.peer(name)).collect();
        peers.shuffle(&mut rand::rng());
        let probes = peers.iter().map(|peer| probe_through(peer, &paths)).collect();
        let index = first_success(probes).await?;
        peers.get(index).cloned()
    }

    fn record(&self, key: &str, verdict: &Verdict) {
        let mut cases = self.0.cases.0.lock();
        let (Some(case), plan) = (cases.get_mut(key), self.plan()) else { return };
        let before = std::mem::replace(&mut case.verdict, verdict.clone());
        case.apply(plan.get(key));
        if before.via().map(Arc::as_ptr) != verdict.via().map(Arc::as_ptr) {
            match verdict {
                Verdict::Via(peer) => {
                    warn!(service = key, peer = %peer.name(), "no server is reachable: relaying through a peer");
                }
                Verdict::Direct => {
                    info!(service = key, "relaying has ended: connections are direct again");
                }
                Verdict::Unreachable => {
                    warn!(service = key, "relaying has ended: no peer reaches a server");
                }
            }
            if let Some(service) = plan.get(key) {
                service.paths.recheck(&Path::allows_detour);
            }
        }
        case.decided.cancel();
    }
}

/// The servers whose address means the same on all peers. Empty while the service has a working server of another kind.
fn doubtful_paths(service: &Service) -> Vec<Path> {
    let mut paths = Vec::new();
    for server in service.paths.servers().into_iter().filter(|server| server.is_enabled) {
        match server.path {
            Some(path) if !path.has_owner() && !path.is_host_local() => paths.push(path),
            Some(_) | None if server.is_working => return Vec::new(),
            Some(_) | None => {}
        }
    }
    paths
}

fn probe_through(peer: &Arc<Peer>, paths: &[Path]) -> BoxFuture<'static, bool> {
    let probes = paths.iter().map(|path| probe(path.clone(), Some(peer.clone()))).collect();
    Box::pin(async move { first_success(probes).await.is_some() })
}

fn probe(path: Path, via: Option<Arc<Peer>>) -> BoxFuture<'static, bool> {
    Box::pin(async move {
        let _permit = PROBES.acquire().await;
        let is_in_use = via.is_some() == path.via().is_some();
        let limit = if via.is_some() { RELAYED_PROBE_TIMEOUT } else { PROBE_TIMEOUT };
        match timeout(limit, connect(&path, via)).await {
            Ok(Ok(())) => true,
            // A shortage on this machine is no reason to change the path.
            Ok(Err(error)) => is_in_use && descriptors::is_local(&error),
            Err(_elapsed) => false,
        }
    })
}

pub(crate) async fn connect(path: &Path, via: Option<Arc<Peer>>) -> std::io::Result<()> {
    let server = path.server();
    match (via, server.protocol) {
        (Some(peer), _) => path.connect_via(peer, server.port, None).await.map(drop),
        (None, Protocol::Tcp) => path.connect_directly(server.port, None, false).await.map(drop),
        (None, Protocol::Udp) => path.udp_socket(None).await.map(drop),
    }
}

/// Runs the probes concurrently, and returns the index of the first that passes.
pub(crate) async fn first_success(probes: Vec<BoxFuture<'static, bool>>) -> Option<usize> {
    let (mut running, mut delay) = (FuturesUnordered::new(), Duration::ZERO);
    for (index, probe) in probes.into_iter().enumerate() {
        running.push(async move {
            sleep(delay).await;
            probe.await.then_some(index)
        });
        if index < SAMPLE {
            delay += STAGGER;
        }
    }
    while let Some(passed) = running.next().await {
        if passed.is_some() {
            return passed;
        }
    }
    None
}
