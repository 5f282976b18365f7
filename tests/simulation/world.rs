//! The simulated peers, and the means to start, stop and wait for them.

use std::cell::RefCell;
use std::path::{Path as FilePath, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use pontoon_cluster::platform::Platform;
use pontoon_cluster::{Cluster, Options, Revision};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use turmoil::Sim;

use crate::clients::Client;
use crate::environment::Environment;
use crate::interpose;
use crate::ledger::{Failure, Ledger, Verdict};
use crate::machine::Machine;
use crate::network::{self, Cut, Interface, Network, Path, Presence, address, name};
use crate::time::{Dice, ms, now, seconds};

/// The defaults of `cluster.heartbeatInterval` and `cluster.requestTimeout`.
const HEARTBEAT: Duration = ms(100);
pub(crate) const REQUEST_TIMEOUT: Duration = seconds(5);
/// How often a condition is evaluated.
const POLL: Duration = ms(50);

/// A running peer.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) client: Client,
    runtime: Handle,
}

type Workload = Box<dyn Fn(Client) -> BoxFuture<'static, ()>>;

struct Peer {
    machine: Machine,
    options: Rc<RefCell<Options>>,
    /// Set once the cluster has started.
    process: Rc<RefCell<Option<Process>>>,
    is_up: bool,
}

pub(crate) struct World {
    pub(crate) environment: Environment,
    pub(crate) dice: Dice,
    pub(crate) network: network::Shared,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    peers: Vec<Peer>,
    /// The paths without faults.
    paths: Vec<Vec<Path>>,
    workload: Rc<RefCell<Option<Workload>>>,
    sim: Sim<'static>,
}

fn options(peer: usize, environment: &Environment, directory: &FilePath) -> Options {
    Options {
        name: name(peer),
        address: ([0, 0, 0, 0], 0).into(),
        advertise: address(peer),
        data_dir: directory.join(name(peer)),
        secrets: vec!["the-secret-of-a-simulated-cluster-0123456789".to_owned()],
        initial_peers: (0..environment.peers).map(|peer| (name(peer), address(peer))).collect(),
        join: Vec::new(),
        heartbeat_interval: HEARTBEAT,
        election_timeout: environment.election_timeout,
        request_timeout: REQUEST_TIMEOUT,
        learner: false,
        is_orchestrated: false,
        hold_level: None,
        snapshot_threshold: environment.snapshot_threshold,
        scrub_interval: seconds(30),
        release: "simulation".to_owned(),
    }
}

impl World {
    /// No peer runs yet. `directory` takes their identity files.
    pub(crate) fn new(environment: Environment, dice: Dice, directory: &FilePath) -> Self {
        let sim = turmoil::Builder::new()
            .rng_seed(dice.number())
            .tick_duration(environment.tick())
            .simulation_duration(Duration::MAX)
            .min_message_latency(Duration::ZERO)
            .max_message_latency(Duration::ZERO)
            .tcp_capacity(1 << 20)
            .enable_random_order()
            .build();
        let paths = environment.paths(&dice);
        let network = Arc::new(Mutex::new(Network::new(paths.clone(), dice.fork())));
        let (ledger, peers, workload) = Default::default();
        let mut world = Self { environment, dice, network, ledger, peers, paths, workload, sim };
        for peer in world.all() {
            world.add(peer, directory);
        }
        world
    }

    fn add(&mut self, index: usize, directory: &FilePath) {
        let peer = Peer {
            machine: Machine::new(self.environment.syncs[index], self.dice.fork()),
            options: Rc::new(RefCell::new(options(index, &self.environment, directory))),
            process: Rc::default(),
            is_up: false,
        };
        let interface = Interface { network: Arc::clone(&self.network), peer: index };
        let (options, process) = (Rc::clone(&peer.options), Rc::clone(&peer.process));
        let (machine, ledger, dice) =
            (peer.machine.clone(), Arc::clone(&self.ledger), self.dice.fork());
        let workload = Rc::clone(&self.workload);
        let software = move || {
            let workload = Rc::clone(&workload);
            let (options, process) = (options.borrow().clone(), Rc::clone(&process));
            let (machine, interface) = (machine.clone(), interface.clone());
            let (ledger, dice) = (Arc::clone(&ledger), dice.fork());
            async move {
                // turmoil may poll new software when it registers it, outside of any host.
                tokio::time::sleep(ms(1)).await;
                let disk = machine.clone();
                let platform = Platform {
                    create_backend: Box::new(move || Ok(disk.create_store())),
                    backend: machine.open_store(),
                    host: Arc::new(machine.clone()),
                    incoming: interface.clone().listen().await?,
                    dialer: Arc::new(interface),
                };
                let cluster = Cluster::start_simulated(options, platform).await?;
                let client = Client { peer: index, cluster, ledger, machine, dice };
                process
                    .replace(Some(Process { client: client.clone(), runtime: Handle::current() }));
                if let Some(workload) = &*workload.borrow() {
                    Handle::current().spawn(workload(client.clone()));
                }
                client.run().await;
                Ok(())
            }
        };
        self.sim.host(name(index), software);
        self.sim.crash(name(index));
        self.peers.push(peer);
    }

    pub(crate) fn all(&self) -> Vec<usize> {
        (0..self.environment.peers).collect()
    }

    pub(crate) fn all_but(&self, left_out: &[usize]) -> Vec<usize> {
        self.all().into_iter().filter(|peer| !left_out.contains(peer)).collect()
    }

    /// The most peers that may fail.
    pub(crate) fn tolerated(&self) -> usize {
        self.environment.peers / 2
    }

    pub(crate) fn machine(&self, peer: usize) -> &Machine {
        &self.peers[peer].machine
    }

    pub(crate) fn directory(&self, peer: usize) -> PathBuf {
        self.peers[peer].options.borrow().data_dir.clone()
    }

    pub(crate) fn process(&self, peer: usize) -> Option<Process> {
        self.peers[peer].process.borrow().clone()
    }

    pub(crate) fn cluster(&self, peer: usize) -> Option<Cluster> {
        Some(self.peers[peer].process.borrow().as_ref()?.client.cluster.clone())
    }

    pub(crate) fn revision(&self, peer: usize) -> Revision {
        self.cluster(peer).map_or_default(|cluster| cluster.replica().documents().revision)
    }

    /// The peer that runs the leader's duties in the newest term.
    pub(crate) fn leader(&self) -> Option<usize> {
        let term_of = |peer| {
            let leadership = self.cluster(peer)?.leadership().borrow().clone();
            leadership.me.then_some((leadership.term, peer))
        };
        self.all().into_iter().filter_map(term_of).max().map(|(_, peer)| peer)
    }

    pub(crate) fn term(&self) -> u64 {
        self.ledger.lock().term
    }

    /// Starts a peer, unless it runs.
    pub(crate) fn start(&mut self, peer: usize) {
        if !std::mem::replace(&mut self.peers[peer].is_up, true) {
            tracing::info!(peer, "start");
            self.sim.bounce(name(peer));
        }
    }

    /// Ends a peer at once: its process, or with [`Presence::Off`] its machine.
    pub(crate) fn crash(&mut self, peer: usize, presence: Presence) {
        tracing::info!(peer, ?presence, "crash");
        self.network.lock().presence[peer] = presence;
        self.sim.crash(name(peer));
        self.peers[peer].is_up = false;
        self.peers[peer].process.take();
    }

    /// Shuts a peer down as a signal does.
    pub(crate) fn stop(&mut self, peer: usize) -> Verdict {
        tracing::info!(peer, "graceful stop");
        if self.process(peer).is_some() {
            self.call(peer, seconds(10), async |client| client.cluster.shutdown().await)?;
        }
        self.crash(peer, Presence::Closed);
        Ok(())
    }

    /// Ends a peer, and replaces its disk with an empty one.
    pub(crate) fn wipe(&mut self, peer: usize) -> Verdict {
        self.crash(peer, Presence::Off);
        tracing::info!(peer, "disk lost");
        self.machine(peer).create_store();
        match std::fs::remove_dir_all(self.directory(peer)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Failure::new("harness", error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Ends a peer, and makes its store unreadable.
    pub(crate) fn damage(&mut self, peer: usize) {
        self.crash(peer, Presence::Off);
        tracing::info!(peer, "store damaged");
        self.machine(peer).hardware.lock().is_damaged = true;
    }

    pub(crate) fn cut(&self, from: &[usize], to: &[usize], cut: Cut) {
        tracing::info!(?from, ?to, ?cut, "cut");
        for (one, other) in self.environment.pairs() {
            if from.contains(&one) && to.contains(&other) {
                self.network.lock().cut(one, other, cut);
            }
        }
    }

    /// Cuts both directions between `group` and all other peers.
    pub(crate) fn isolate(&self, group: &[usize], cut: Cut) {
        let others = self.all_but(group);
        self.cut(group, &others, cut);
        self.cut(&others, group, cut);
    }

    pub(crate) fn repair_network(&self) {
        tracing::info!("network repaired");
        self.network.lock().paths.clone_from(&self.paths);
    }

    /// Runs `workload` on each peer that starts from now on.
    pub(crate) fn run_everywhere<F: Future<Output = ()> + Send + 'static>(
        &self,
        workload: impl Fn(Client) -> F + 'static,
    ) {
        self.workload.replace(Some(Box::new(move |client| workload(client).boxed())));
    }

    /// Starts a task on a peer, if that runs.
    pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        peer: usize,
        task: impl FnOnce(Client) -> F,
    ) -> Option<JoinHandle<F::Output>> {
        let Process { client, runtime } = self.process(peer)?;
        Some(runtime.spawn(task(client)))
    }

    /// Runs a task on a peer, and waits for its result.
    pub(crate) fn call<F: Future<Output: Send> + Send + 'static>(
        &mut self,
        peer: usize,
        limit: Duration,
        task: impl FnOnce(Client) -> F,
    ) -> Verdict<F::Output> {
        let failure = || Failure::new("returns", format!("a call to p{peer} took over {limit:?}"));
        let running = self.spawn(peer, task).ok_or_else(failure)?;
        self.until(limit, |_| running.is_finished())?;
        running.now_or_never().and_then(Result::ok).ok_or_else(failure)
    }

    pub(crate) fn advance(&mut self, duration: Duration) -> Verdict {
        let end = now() + duration;
        while now() < end {
            let stepped = self.sim.step();
            interpose::set_elapsed(self.sim.elapsed());
            stepped.map_err(|error| Failure::new("starts", error.to_string()))?;
            if let Some(failure) = self.ledger.lock().failure.take() {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Advances until `holds` does, but for at most `limit`. Returns whether it does.
    pub(crate) fn until(
        &mut self,
        limit: Duration,
        mut holds: impl FnMut(&Self) -> bool,
    ) -> Verdict<bool> {
        let end = now() + limit;
        while !holds(self) {
            if now() >= end {
                return Ok(false);
            }
            self.advance(POLL)?;
        }
        Ok(true)
    }

    /// Each peer's state, for the message of a failure.
    pub(crate) fn describe(&self) -> String {
        let line = |peer| {
            let Some(cluster) = self.cluster(peer) else { return format!("p{peer}: down") };
            let status = cluster.status();
            let roles: Vec<_> = status.peers.iter().map(|peer| peer.role).collect();
            format!(
                "p{peer}: term {}, leader {:?}, revision {}, {:?}, {roles:?}, trouble {:?}",
                status.term,
                status.leader,
                status.revision,
                *cluster.watch_membership_state().borrow(),
                cluster.no_updates_reason()
            )
        };
        self.all().into_iter().map(line).collect::<Vec<_>>().join("; ")
    }
}
