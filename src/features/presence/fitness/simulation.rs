//! Runs the decisions of several peers against a model of their machines. A seed sets the phases of all loops and health checks,
//! and which heartbeats are late.

mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::decision::{Judge, Settings, Signals, Workers};
use super::interfaces::Interface;
use super::prober::{Prober, Target};
use super::report::Outcome;
use super::upstreams::{Comparison, Shortfall};
use crate::peers::{Peers, Report};

const STEPS_PER_SECOND: u32 = 8;
const STEP: Duration = Duration::from_millis(125);

/// What can be wrong with a machine.
#[derive(Clone, Default)]
struct Machine {
    /// The signals that the model does not derive.
    signals: Signals,
    no_carrier: bool,
    no_address: bool,
    out_of_vlan: bool,
    blocks_outgoing: bool,
    /// Its firewall admits clients, but not the other peers.
    blocks_probes: bool,
    closed_port: Option<u16>,
    no_private_link: bool,
    /// It reaches them without the private link.
    has_local_servers: bool,
    no_servers: bool,
    /// It does not reach the services with lower numbers.
    lost_services: usize,
}

struct Node {
    machine: Machine,
    peers: Peers,
    settings: Settings,
    judge: Judge,
    prober: Prober,
    /// The passes of a round that waits for its timeout.
    round: Option<BTreeMap<Target, Outcome>>,
    comparison: Comparison,
    impaired: BTreeSet<String>,
    shortfall: Shortfall,
    phases: [u32; 3],
}

struct World {
    nodes: Vec<Node>,
    /// Their names are numbers.
    services: Arc<BTreeMap<String, bool>>,
    /// The services with lower numbers have health checks or requests.
    checked_services: usize,
    measurements: usize,
    has_clients: bool,
    now: Instant,
    steps: u32,
    random: StdRng,
}

fn ip(index: usize) -> IpAddr {
    IpAddr::from([192, 0, 2, u8::try_from(index).unwrap()])
}

fn services(count: usize, have_owners: bool) -> Arc<BTreeMap<String, bool>> {
    Arc::new((0..count).map(|it| (it.to_string(), have_owners)).collect())
}

impl Machine {
    fn is_connected(&self) -> bool {
        !(self.no_carrier || self.no_address || self.out_of_vlan)
    }

    fn accepts(&self) -> bool {
        self.is_connected()
            && self.signals.workers == Workers::Responsive
            && self.signals.exhaustion.is_none()
    }

    fn reaches(&self, service: &str) -> bool {
        service.parse::<usize>().unwrap() >= self.lost_services
            && !self.no_servers
            && (self.has_local_servers || !self.no_private_link)
    }
}

impl World {
    fn new(count: usize, seed: u64) -> Self {
        let (now, mut random) = (Instant::now(), StdRng::seed_from_u64(seed));
        let node = |index: usize| {
            let own = Report { ready: true, addresses: vec![ip(index)], ..Report::default() };
            let mut peers = Peers::new(index.to_string(), own);
            let others = (0..count).filter(|other| *other != index).map(|it| it.to_string());
            peers.set_members(&others.collect::<Vec<_>>());
            let addresses = [(ip(index), None)].into();
            let settings = Settings {
                interval: Duration::from_secs(1),
                is_probed: true,
                is_standby: false,
                addresses,
            };
            let listeners = [80, 443].map(|port| SocketAddr::from(([0, 0, 0, 0], port))).into();
            let signals = Signals { listeners, ..Signals::default() };
            Node {
                machine: Machine { signals, ..Machine::default() },
                judge: Judge::new(settings.clone(), &peers.own.fitness, now),
                prober: Prober::new(&peers.own.fitness),
                peers,
                settings,
                round: None,
                comparison: Comparison::default(),
                impaired: BTreeSet::new(),
                shortfall: Shortfall::default(),
                phases: [(); 3].map(|()| random.random_range(0..2 * STEPS_PER_SECOND)),
            }
        };
        let nodes = (0..count).map(node).collect();
        Self {
            nodes,
            services: services(2, false),
            checked_services: 1,
            measurements: 0,
            has_clients: false,
            now,
            steps: 0,
            random,
        }
    }

    /// A world in which every probe has passed.
    fn settled(count: usize, seed: u64) -> Self {
        let mut world = Self::new(count, seed);
        world.run(2);
        world
    }

    fn machine(&mut self, index: usize) -> &mut Machine {
        &mut self.nodes[index].machine
    }

    /// The peers whose `/ready/fit` returns 200.
    fn in_traffic(&self) -> Vec<usize> {
        let is_in = |index: &usize| {
            let peers = &self.nodes[*index].peers;
            peers.is_in_traffic(&peers.name, None, self.now)
        };
        (0..self.nodes.len()).filter(is_in).collect()
    }

    /// Returns each new value of [`Self::in_traffic`].
    fn run(&mut self, seconds: u32) -> Vec<Vec<usize>> {
        let mut states = vec![self.in_traffic()];
        for _ in 0..seconds * STEPS_PER_SECOND {
            (self.now, self.steps) = (self.now + STEP, self.steps + 1);
            for index in 0..self.nodes.len() {
                self.step(index);
            }
            states.push(self.in_traffic());
        }
        states.dedup();
        states.split_off(1)
    }

    fn step(&mut self, index: usize) {
        let [probes, checks, loops] = self.nodes[index].phases.map(|phase| self.steps + phase);
        if probes.is_multiple_of(STEPS_PER_SECOND) {
            self.probe(index);
        }
        let node = &mut self.nodes[index];
        if checks.is_multiple_of(2 * STEPS_PER_SECOND) {
            let checked = (0..self.checked_services).map(|it| it.to_string());
            node.impaired = checked.filter(|it| !node.machine.reaches(it)).collect();
        }
        if loops.is_multiple_of(STEPS_PER_SECOND / 2) {
            let (services, impaired) = (self.services.clone(), node.impaired.clone());
            let mut wanted = node.comparison.begin(services, impaired, &mut node.peers, self.now);
            self.measurements += wanted.len();
            wanted.retain(|it| node.machine.reaches(it));
            node.shortfall = node.comparison.finish(&wanted, &mut node.peers.own.fitness);
        }
        let is_tick = loops.is_multiple_of(STEPS_PER_SECOND / 4);
        if is_tick {
            let signals = node.signals(ip(index), self.has_clients);
            node.peers.own.fitness = node.judge.decide(&signals, &node.peers, self.now);
        }
        if !node.machine.no_private_link && (is_tick || self.random.random_bool(0.5)) {
            let (name, report) = (node.peers.name.clone(), node.peers.own.clone());
            for other in self.nodes.iter_mut().filter(|other| !other.machine.no_private_link) {
                other.peers.hear(&name, report.clone(), self.now);
            }
        }
    }

    fn probe(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.finish_round();
        let targets = node.prober.begin(&node.peers, self.now);
        let can_send = node.machine.is_connected() && !node.machine.blocks_outgoing;
        let reply = |target: &Target| {
            let Node { machine, peers, .. } = &self.nodes[target.peer.parse::<usize>().unwrap()];
            let is_open =
                !machine.blocks_probes && machine.closed_port != Some(target.address.port());
            let outcome = if peers.can_serve() { Outcome::Serving } else { Outcome::NotServing };
            (can_send && is_open && machine.accepts()).then(|| (target.clone(), outcome))
        };
        let passed: BTreeMap<_, _> = targets.iter().filter_map(reply).collect();
        let is_complete = passed.len() == targets.len();
        self.nodes[index].round = Some(passed);
        if is_complete {
            self.nodes[index].finish_round();
        }
    }
}

impl Node {
    fn finish_round(&mut self) {
        if let Some(passed) = self.round.take() {
            self.peers.own.fitness.probes = self.prober.finish(&passed);
        }
    }

    fn signals(&self, address: IpAddr, has_clients: bool) -> Signals {
        let machine = &self.machine;
        let addresses = (!machine.no_address).then_some(address).into_iter().collect();
        let interface =
            Interface { has_carrier: !machine.no_carrier, addresses, networks: Vec::new() };
        let held = self.peers.own.floating.holds.keys().chain(&self.peers.own.addresses);
        Signals {
            interfaces: [("eth0".to_owned(), interface)].into(),
            visited: held.copied().filter(|_| has_clients && machine.accepts()).collect(),
            shortfall: self.shortfall.clone(),
            ..machine.signals.clone()
        }
    }

    /// Starts a new process from the report, as an upgrade does.
    fn replace_process(&mut self, now: Instant) {
        let json = serde_json::to_string(&self.peers.own.fitness).unwrap();
        let inherited: super::Report = serde_json::from_str(&json).unwrap();
        self.judge = Judge::new(self.settings.clone(), &inherited, now);
        (self.prober, self.round) = (Prober::new(&inherited), None);
        self.comparison = Comparison::default();
        self.impaired.clear();
        self.shortfall = Shortfall::default();
    }
}
