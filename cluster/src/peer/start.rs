//! Opens the store and the peer port, and starts Raft and the background tasks.

use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use pontoon_state::known_fault::{self, KnownFault};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::compaction;
use super::components::Components;
use super::platform::Platform;
use super::server::serve;
use super::succession::{Inheritance, Succession};
use crate::common::host::{Host, System};
use crate::common::metrics::Counters;
use crate::common::options::Options;
use crate::common::peer_clocks::PeerClocks;
use crate::common::secret::{self, Keyring};
use crate::common::timing::Timing;
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::network::Network;
use crate::consensus::raft::Raft;
use crate::consensus::restarts::Restarts;
use crate::health::catch_up;
use crate::protocol::runtime::RaftClock;
use crate::storage;
use crate::storage::Backend;
use crate::storage::disk::{Disk, PendingFile};
use crate::storage::identity::{self, Identity, KnownPeers};
use crate::storage::log::LogStore;
use crate::storage::state_machine::StateMachine;
use crate::storage::writer::{Storage, Writer};
use crate::transport::admission::JoinEndpoint;
use crate::transport::client::Links;
use crate::transport::refusals::Refusals;
use crate::transport::relay::RelayPort;
use crate::transport::sockets;
use crate::transport::tls::{self, Tls};

const THREADS: usize = 2;
/// Entries kept in the log after a state snapshot, for followers that are a little behind.
const KEPT_ENTRIES_MAX: u64 = 1000;
/// For this many election timeouts at a time, a leader without a quorum sends no heartbeats. The followers that it still
/// reaches need two before they campaign, and some time for the election.
const QUIET_ELECTIONS: u64 = 3;
/// A disk that delays Raft for longer must not keep the peer from serving.
const RAFT_START_WAIT: Duration = Duration::from_secs(1);
const LOCK_RETRIES_MAX: u32 = 250;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Why a peer did not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A secret cannot be used.
    #[error(transparent)]
    Secret(#[from] secret::Error),
    /// This peer cannot be what it is configured to be.
    #[error(transparent)]
    Membership(#[from] identity::Error),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] storage::Error),
    /// The certificates cannot be made.
    #[error(transparent)]
    Tls(#[from] tls::Error),
    /// The peer port is not free.
    #[error("cannot listen on the peer port {address}")]
    Listen {
        /// As configured.
        address: SocketAddr,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
    /// The system gave no threads.
    #[error("cannot start the threads of the cluster")]
    Threads(#[source] std::io::Error),
    /// The options do not go together.
    #[error("heartbeat interval and election timeout are incompatible: {0}")]
    Timing(String),
    /// Raft failed, most likely because of the store.
    #[error("raft did not start: {0}")]
    Raft(String),
}

/// The components and threads of a started peer.
pub(crate) struct Inner {
    pub(super) core: Arc<Components>,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) keyring: Arc<Keyring>,
    pub(super) join_endpoint: Arc<JoinEndpoint>,
    pub(super) relay_port: Option<Arc<RelayPort>>,
    pub(super) runtime: Mutex<Option<Runtime>>,
    /// The task that holds the peer port.
    pub(super) acceptor: Mutex<Option<JoinHandle<()>>>,
    /// A duplicate of the peer port's socket, for the next process.
    pub(super) listener: Mutex<Option<OwnedFd>>,
    pub(super) succession: Succession,
    pub(super) handle: Handle,
    pub(super) stop: CancellationToken,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

fn config(options: &Options, timing: &Timing) -> Result<Config, Error> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (heartbeat, election) = (ms(timing.heartbeat), ms(timing.base_election()));
    if heartbeat == 0 || heartbeat.saturating_add(2) > election {
        return Err(Error::Timing(
            "the election timeout must be longer than the heartbeat interval".to_owned(),
        ));
    }
    // A follower waits for the leader's lease, which is as long as the longest timeout, and then for a timeout of its own.
    let shortest = election.div_ceil(2);
    let checks_quorum = !known_fault::has(KnownFault::NoCheckQuorum);
    let config = Config {
        cluster_name: "pontoon".to_owned(),
        // `LeaderState::send_heartbeats` sends the heartbeats. This only sets how often timeouts are checked: about five times as often.
        heartbeat_interval: shortest - 1,
        enable_heartbeat: false,
        election_timeout_min: shortest,
        election_timeout_max: election,
        // `Health` turns them on.
        enable_elect: false,
        enable_pre_vote: Some(!known_fault::has(KnownFault::NoPreVote)),
        quorum_loss_probe_interval: checks_quorum.then(|| election.saturating_mul(QUIET_ELECTIONS)),
        // A restarted leader may have forgotten what is committed, and only an entry of a new term tells it.
        enable_leader_restore: Some(false),
        // A follower whose data is put back to an old copy must not stop its leader.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_threshold),
        max_in_snapshot_log_to_keep: options.snapshot_threshold.min(KEPT_ENTRIES_MAX),
        ..Config::default()
    };
    config.validate().map_err(|error| Error::Timing(error.to_string()))
}

/// The threads of a peer that is about to start. Whoever stops waiting for it drops them where nothing may block.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Starts a peer on threads of its own.
pub(crate) async fn start(
    options: Options,
    inheritance: Option<Inheritance>,
) -> Result<Inner, Error> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name("cluster")
        .enable_all()
        .build()
        .map_err(Error::Threads)?;
    let handle = runtime.handle().clone();
    let mut threads = Threads(Some(runtime));
    let stop = CancellationToken::new();
    let running = handle.spawn(run_on_system(options, inheritance, stop.clone())).await;
    match running.unwrap_or_else(|error| Err(Error::Raft(error.to_string()))) {
        Ok(inner) => {
            *inner.runtime.lock() = threads.0.take();
            Ok(inner)
        }
        Err(error) => {
            stop.cancel();
            Err(error)
        }
    }
}

/// Starts a peer on the current runtime.
pub(crate) async fn start_on(options: Options, platform: Platform) -> Result<Inner, Error> {
    let keyring = Arc::new(Keyring::new(secret::parse(&options.secrets)?)?);
    let (identity, _pending_file) = open_identity(&options, platform.host.as_ref())?;
    let counters = Arc::new(Counters::default());
    let refusals = Arc::new(Refusals::new(Arc::clone(&counters)));
    let stop = CancellationToken::new();
    run(
        options,
        platform,
        Opened {
            identity,
            keyring,
            counters,
            refusals,
            read_only: false,
            predecessor_level: None,
            join_endpoint: Arc::default(),
            stop,
        },
    )
    .await
}

fn open_identity(
    options: &Options,
    host: &dyn Host,
) -> Result<(Identity, Option<PendingFile>), Error> {
    let joins = !options.join.is_empty();
    Ok(Identity::open(&options.data_dir, &options.name, &options.initial_peers, joins, host)?)
}

/// What exists before the platform is complete.
struct Opened {
    identity: Identity,
    keyring: Arc<Keyring>,
    counters: Arc<Counters>,
    refusals: Arc<Refusals>,
    /// The store could only be opened for reading.
    read_only: bool,
    predecessor_level: Option<u32>,
    join_endpoint: Arc<JoinEndpoint>,
    stop: CancellationToken,
}

async fn run_on_system(
    options: Options,
    inheritance: Option<Inheritance>,
    stop: CancellationToken,
) -> Result<Inner, Error> {
    let secrets = secret::parse(&options.secrets)?;
    config(&options, &timing(&options))?;
    let tls = Tls::new(&secrets)?;
    let (keyring, join_endpoint) =
        (Arc::new(Keyring::new(secrets)?), Arc::clone(&tls.join_endpoint));
    let address = options.address;
    let (inherited, predecessor_level) = inheritance.map(|it| (it.listener, it.level)).unzip();
    let failed = |source| Error::Listen { address, source };
    let listener = listen(address, inherited).await.map_err(failed)?;
    let duplicate = listener.as_fd().try_clone_to_owned().map_err(failed)?;
    let (identity, pending_file) = open_identity(&options, &System)?;
    // The predecessor has closed the store, but a thread of sled may hold its lock for a moment longer.
    let mut retries = if predecessor_level.is_some() { LOCK_RETRIES_MAX } else { 0 };
    let disk = loop {
        match Disk::open_or_copy(&options.data_dir, Arc::clone(&keyring), pending_file.clone()) {
            Err(error) if error.is_locked() && retries > 0 => retries -= 1,
            opened => break opened?,
        }
        tokio::time::sleep(LOCK_RETRY_DELAY).await;
    };
    let read_only = disk.is_stale();
    if !read_only {
        disk.reseal()?;
    }
    let counters = Arc::new(Counters::default());
    let refusals = Arc::new(Refusals::new(Arc::clone(&counters)));
    let (incoming, acceptor) =
        sockets::incoming(listener, tls.clone(), Arc::clone(&refusals), stop.clone())
            .map_err(Error::Threads)?;
    let relay_port = Some(Arc::clone(&tls.relay));
    let platform = Platform {
        host: Arc::new(System),
        backend: Arc::new(disk),
        incoming,
        dialer: Arc::new(tls.clone()),
    };
    let opened = Opened {
        identity,
        keyring,
        counters,
        refusals,
        read_only,
        predecessor_level,
        join_endpoint,
        stop,
    };
    let mut inner = run(options, platform, opened).await?;
    inner.relay_port = relay_port;
    inner.succession.tls = Some(tls);
    *inner.acceptor.lock() = Some(acceptor);
    *inner.listener.lock() = Some(duplicate);
    Ok(inner)
}

/// Uses the inherited socket, unless the address has changed.
async fn listen(address: SocketAddr, inherited: Option<OwnedFd>) -> std::io::Result<TcpListener> {
    let inherited = inherited.map(std::net::TcpListener::from);
    match inherited.filter(|it| it.local_addr().is_ok_and(|bound| bound == address)) {
        Some(listener) => TcpListener::from_std(listener),
        None => TcpListener::bind(address).await,
    }
}

fn timing(options: &Options) -> Timing {
    Timing::new(options.heartbeat_interval, options.election_timeout, options.request_timeout)
}

async fn run(options: Options, platform: Platform, opened: Opened) -> Result<Inner, Error> {
    let Platform { host, backend, dialer, incoming } = platform;
    let Opened { identity, keyring, counters, refusals, join_endpoint, stop, .. } = opened;
    let timing = Arc::new(timing(&options));
    let config = Arc::new(config(&options, &timing)?);
    let storage = Storage { backend, host, counters };
    let writer = Writer::start(storage.clone(), Arc::clone(&timing));
    let log = LogStore::open(storage.clone(), writer.clone())?;
    let (machine, shared) = StateMachine::open(storage.clone(), writer.durable())?;
    let Storage { backend, host, counters } = storage;
    let known_peers = KnownPeers::open(&identity, Arc::clone(&shared), backend.as_ref(), writer)?;
    let known_peers = Arc::new(known_peers);
    let links = Arc::new(Links::new(dialer, Arc::clone(&known_peers)));
    let restarts = Arc::new(Restarts::new(log.vote().is_some()));
    let network = Network {
        links: Arc::clone(&links),
        shared: Arc::clone(&shared),
        restarts: Arc::clone(&restarts),
        host: Arc::clone(&host),
    };
    if opened.read_only {
        log.try_disk().await.map_err(|error| Error::Raft(error.to_string()))?;
    }
    let clock = RaftClock::new(Arc::clone(&timing), Arc::clone(&host));
    let raft = Box::pin(Raft::new(identity.id, config, network, log.clone(), machine));
    let raft =
        Arc::clone(&clock).scope(raft).await.map_err(|error| Error::Raft(error.to_string()))?;
    // Raft shows no members until its loop runs, and the relay would reject them as strangers.
    drop(timeout(RAFT_START_WAIT, raft.with_raft_state(|_| ())).await);
    let initial = identity.initial.clone();
    let contacts = Contacts::new(raft.clone(), Arc::clone(&links), Arc::clone(&timing), initial);
    let contacts = Arc::new(contacts);
    let lead =
        LeaderState::new(raft.clone(), log.clone(), Arc::clone(&contacts), Arc::clone(&timing));
    let core = Arc::new(Components::new(PeerContext {
        clocks: Arc::new(PeerClocks::new(identity.id, Arc::clone(&host))),
        options,
        identity,
        timing,
        host,
        restarts,
        raft,
        log,
        shared,
        known_peers,
        links,
        counters,
        contacts,
        lead: Arc::new(lead),
    }));
    if let Some(level) = opened.predecessor_level {
        core.reports.change_predecessor(|it| it.level = Some(level));
    }
    let serving = serve(Arc::clone(&core), incoming, refusals, stop.clone()).boxed();
    for task in tasks(&core, clock, &stop).into_iter().chain([serving]) {
        Handle::current().spawn(stop.clone().run_until_cancelled_owned(task));
    }
    Ok(Inner {
        listener: Mutex::default(),
        succession: Succession::default(),
        core,
        backend,
        keyring,
        join_endpoint,
        relay_port: None,
        runtime: Mutex::default(),
        acceptor: Mutex::default(),
        handle: Handle::current(),
        stop,
    })
}

/// What runs until the peer stops.
fn tasks(
    core: &Arc<Components>,
    clock: Arc<RaftClock>,
    stop: &CancellationToken,
) -> [BoxFuture<'static, ()>; 11] {
    let (lead, compacting, stop) = (Arc::clone(&core.base.lead), Arc::clone(core), stop.clone());
    let restarts = Arc::clone(&core.base.restarts);
    let leadership = async move {
        lead.run(&restarts).await;
        // Raft also ends when this peer is stopped, and may be noticed first.
        if !stop.is_cancelled() {
            tracing::error!(
                "raft has stopped: this peer receives no updates until it is restarted"
            );
        }
    };
    [
        leadership.boxed(),
        Arc::clone(&core.base.lead).send_heartbeats(clock).boxed(),
        Arc::clone(&core.reports).run().boxed(),
        Arc::clone(&core.reports).watch_status().boxed(),
        Arc::clone(&core.base.contacts).keep_connected().boxed(),
        core.monitor().run().boxed(),
        Arc::clone(&core.catch_up).run().boxed(),
        catch_up::await_new_entry(
            Arc::clone(&core.base.restarts),
            Arc::clone(&core.reads),
            Arc::clone(&core.base.shared),
        )
        .boxed(),
        core.maintenance().run().boxed(),
        Arc::clone(&core.joiner).run().boxed(),
        async move { compaction::run(&compacting).await }.boxed(),
    ]
}
