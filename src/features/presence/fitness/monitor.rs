//! Gathers the signals for `decision.rs`, and publishes its verdicts. Each source that can be slow has a loop of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::Cluster;
use pontoon_entrypoint::probe::{Acceptors, Responder};
use pontoon_settings as settings;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::decision::{Check, Judge, Settings, Signals, Workers};
use super::interfaces;
use super::prober::{Prober, probe};
use super::upstreams::{Comparison, Upstreams};
use crate::Shared;
use crate::helper::program;
use crate::peers::Peers;

/// A short interval must not fail distant or busy peers.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// A worker with this scheduling delay may miss a probe's timeout.
const WORKER_SLOW: Duration = Duration::from_millis(250);
const WORKER_STALLED: Duration = Duration::from_secs(2);
const CONNECTIONS_PERCENT_MAX: usize = 95;
/// The entry point of the API, which clients do not use.
const ADMINISTRATION: &str = "traefik";

pub(crate) struct Monitor {
    shared: Arc<Shared>,
    options: settings::Fitness,
    settings: Settings,
    cluster: Cluster,
    upstreams: Box<dyn Upstreams>,
    responder: Option<&'static Responder>,
    signals: Mutex<Signals>,
}

impl Monitor {
    /// Call it before the entry points accept, or they would take the first probes for clients.
    pub(crate) fn new(
        shared: Arc<Shared>,
        configured: &settings::Cluster,
        cluster: Cluster,
        upstreams: Box<dyn Upstreams>,
    ) -> Self {
        let options = configured.fitness.clone().unwrap_or_default();
        let public = configured.public_ips().into_iter().map(|address| (address, None));
        let floating = shared.floating.iter().map(|it| (it.ip, Some(it.interface.clone())));
        let addresses: BTreeMap<_, _> = public.chain(floating).collect();
        let is_probed = options.probes && !addresses.is_empty();
        let responder = is_probed.then(|| Responder::enable(addresses.keys().copied()));
        let settings = Settings {
            interval: options.interval.into(),
            is_probed,
            is_standby: configured.standby,
            addresses,
        };
        Self { shared, options, settings, cluster, upstreams, responder, signals: Mutex::default() }
    }

    /// Makes the first decision at once, so that no heartbeat lacks one.
    pub(crate) fn start(self, tasks: &Group) {
        let (inherited, is_successor) = {
            let own = &self.shared.state.lock().peers.own;
            (own.fitness.clone(), own.ready)
        };
        let monitor = Arc::new(self);
        if !monitor.options.check.is_empty() {
            if !is_successor {
                monitor.signals.lock().check = Check::Pending;
            }
            tasks.spawn_until_stopped(
                monitor.cluster.replica().until_released(monitor.clone().run_check()),
            );
        }
        let mut judge = Judge::new(monitor.settings.clone(), &inherited, Instant::now());
        if !monitor.settings.addresses.is_empty() {
            monitor.read_interfaces();
        }
        monitor.decide(&mut judge);
        tasks.spawn_until_stopped(monitor.clone().run_probes(Prober::new(&inherited)));
        tasks.spawn_until_stopped(monitor.clone().watch_workers());
        tasks.spawn_until_stopped(monitor.clone().compare_upstreams());
        tasks.spawn_until_stopped(monitor.run_decisions(judge));
    }

    async fn run_decisions(self: Arc<Self>, mut judge: Judge) {
        loop {
            if self.settings.addresses.is_empty() {
                sleep_until(self.cluster.next_tick(self.settings.interval / 2)).await;
            } else {
                sleep(self.settings.interval / 4).await;
                let monitor = self.clone();
                drop(tokio::task::spawn_blocking(move || monitor.read_interfaces()).await);
            }
            self.decide(&mut judge);
        }
    }

    /// After a failure the last reading stands; a lack of descriptors is a signal of its own.
    fn read_interfaces(&self) {
        if let Ok(interfaces) = interfaces::read() {
            self.signals.lock().interfaces = interfaces;
        }
    }

    fn decide(&self, judge: &mut Judge) {
        let acceptors = Acceptors::current();
        let mut signals = self.signals.lock();
        signals.listeners = client_listeners(&acceptors);
        signals.is_at_connection_limit =
            100 * acceptors.connections > CONNECTIONS_PERCENT_MAX * acceptors.connections_max;
        signals.needs_quorum = self.shared.needs_quorum.get().is_some_and(|holds| holds());
        signals.exhaustion = exhaustion();
        let addresses = self.settings.addresses.keys().copied();
        signals.visited =
            addresses.filter(|ip| self.responder.is_some_and(|it| it.take_visit(*ip))).collect();
        self.publish(|peers| {
            peers.own.fitness = judge.decide(&signals, peers, Instant::now());
            if let Some(responder) = self.responder {
                responder.set_serving(peers.can_serve());
            }
        });
    }

    /// Changes this peer's report, and announces a difference at once.
    fn publish<T>(&self, change: impl FnOnce(&mut Peers) -> T) -> T {
        let peers = &mut self.shared.state.lock().peers;
        let earlier = peers.own.fitness.clone();
        let result = change(peers);
        if peers.own.fitness != earlier {
            self.shared.beat.notify_one();
            self.shared.step.notify_one();
        }
        result
    }

    /// Idle loops share their wake-ups. Measurements stay a whole period apart, so that one brief fault does not fail two.
    fn next_round(&self, start: Instant, period: Duration, is_idle: bool) -> Instant {
        if is_idle { self.cluster.next_tick(period) } else { start + period }
    }

    async fn run_probes(self: Arc<Self>, mut prober: Prober) {
        let limit = self.settings.interval.max(PROBE_TIMEOUT_MIN);
        loop {
            let start = Instant::now();
            let targets = prober.begin(&self.shared.state.lock().peers, start);
            let mut probes = Vec::new();
            for target in targets {
                probes.push(async move {
                    let outcome = probe(target.address, limit).await?;
                    Some((target, outcome))
                });
            }
            let next = self.next_round(start, self.settings.interval, probes.is_empty());
            let passed = join_all(probes).await.into_iter().flatten().collect();
            // Probes that could not be sent say nothing about their targets.
            let is_exhausted = self.signals.lock().exhaustion.is_some();
            let report = if is_exhausted { BTreeMap::new() } else { prober.finish(&passed) };
            self.publish(|peers| peers.own.fitness.probes = report);
            sleep_until(next).await;
        }
    }

    async fn watch_workers(self: Arc<Self>) {
        loop {
            let (start, next) = (Instant::now(), self.cluster.next_tick(self.settings.interval));
            let mut pings = Vec::new();
            for core in Acceptors::current().cores {
                pings.push(core.spawn(async {}));
            }
            let mut responses = join_all(pings);
            if timeout(WORKER_STALLED, &mut responses).await.is_err() {
                self.signals.lock().workers = Workers::Stalled;
                responses.await;
            }
            self.signals.lock().workers =
                if start.elapsed() > WORKER_SLOW { Workers::Slow } else { Workers::Responsive };
            sleep_until(next).await;
        }
    }

    async fn compare_upstreams(self: Arc<Self>) {
        let (mut comparison, upstreams) = (Comparison::default(), &*self.upstreams);
        loop {
            let (start, services, impaired) =
                (Instant::now(), upstreams.services(), upstreams.impaired());
            let mut measurements = Vec::new();
            for service in self.publish(|peers| comparison.begin(services, impaired, peers, start))
            {
                measurements
                    .push(async move { upstreams.reaches(&service).await.then_some(service) });
            }
            let next = self.next_round(start, self.settings.interval / 2, measurements.is_empty());
            let reached = join_all(measurements).await.into_iter().flatten().collect();
            let shortfall =
                self.publish(|peers| comparison.finish(&reached, &mut peers.own.fitness));
            self.signals.lock().shortfall = shortfall;
            sleep_until(next).await;
        }
    }

    /// One failure after a success is forgiven.
    async fn run_check(self: Arc<Self>) {
        let mut has_passed = self.signals.lock().check == Check::Passing;
        loop {
            let start = Instant::now();
            let command = Command::new(&self.options.check);
            let result = program::run(command, self.options.check_timeout.into()).await;
            let is_forgiven = std::mem::replace(&mut has_passed, result.is_ok());
            self.signals.lock().check = match result {
                Err(failure) if !is_forgiven => Check::Failing(failure.to_string()),
                _ => Check::Passing,
            };
            sleep_until(start + self.settings.interval).await;
        }
    }
}

fn client_listeners(acceptors: &Acceptors) -> Vec<SocketAddr> {
    let is_only = acceptors.listeners.len() == 1;
    let public =
        acceptors.listeners.iter().filter(|(_, name)| is_only || &***name != ADMINISTRATION);
    public.map(|(address, _)| *address).collect()
}

/// The error that `accept` would return for lack of descriptors or memory.
fn exhaustion() -> Option<String> {
    let error = UnixDatagram::unbound().err()?;
    let codes = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM];
    codes.contains(&error.raw_os_error()?).then(|| error.to_string())
}
