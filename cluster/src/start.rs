//! Puts a peer together and starts it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use crate::base::Base;
use crate::contacts::Contacts;
use crate::lead::Lead;
use crate::membership::{self, Acquaintances, Identity};
use crate::metrics::Counters;
use crate::peer::Core;
use crate::raft::Raft;
use crate::raft::log::LogStore;
use crate::raft::network::Network;
use crate::raft::state_machine::StateMachine;
use crate::secret::{self, Keyring};
use crate::store::disk::Disk;
use crate::store::writer::Writer;
use crate::store::{self, Backend};
use crate::timing::Timing;
use crate::transport::client::Links;
use crate::transport::server::serve;
use crate::transport::tls::{self, Tls};
use crate::{Inner, Options};

const THREADS: usize = 2;
/// Entries kept in the log after a state snapshot, for followers that are a little behind.
const KEPT_ENTRIES_MAX: u64 = 1000;
const CHUNK_BYTES: u64 = 1 << 20;
const INSTALL_TIMEOUT_MS: u64 = 30_000;

/// Why a peer did not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A secret cannot be used.
    #[error(transparent)]
    Secret(#[from] secret::Error),
    /// This peer cannot be what it is configured to be.
    #[error(transparent)]
    Membership(#[from] membership::Error),
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] store::Error),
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
    #[error("heartbeat and election timeouts do not go together: {0}")]
    Timing(String),
    /// Raft failed, most likely because of the store.
    #[error("raft did not start: {0}")]
    Raft(String),
}

fn config(options: &Options) -> Result<Config, Error> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let heartbeat = ms(options.heartbeat_interval);
    if heartbeat.saturating_add(2) > ms(options.election_timeout) {
        return Err(Error::Timing("an election must wait for longer than a heartbeat".to_owned()));
    }
    // A follower waits for the leader's lease, which is as long as the longest timeout, and then for a timeout of its
    // own: together our option's time and three to five fifths of it.
    let longest = ms(options.election_timeout);
    let shortest = (longest / 5 * 3).clamp(heartbeat + 1, longest - 1);
    let config = Config {
        cluster_name: "pontoon".to_owned(),
        heartbeat_interval: heartbeat,
        election_timeout_min: shortest,
        election_timeout_max: longest,
        install_snapshot_timeout: INSTALL_TIMEOUT_MS,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshot_threshold),
        snapshot_max_chunk_size: CHUNK_BYTES,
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
pub(crate) async fn start(options: Options) -> Result<Inner, Error> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(THREADS)
        .thread_name("cluster")
        .enable_all()
        .build()
        .map_err(Error::Threads)?;
    let handle = runtime.handle().clone();
    let mut threads = Threads(Some(runtime));
    let stop = CancellationToken::new();
    let running = handle.spawn(run(options, stop.clone())).await;
    let started = running.unwrap_or_else(|error| Err(Error::Raft(error.to_string())));
    match started {
        Ok((core, backend, keyring)) => {
            let runtime = Mutex::new(threads.0.take());
            Ok(Inner { core, backend, keyring, runtime, handle, stop })
        }
        Err(error) => {
            stop.cancel();
            Err(error)
        }
    }
}

type Started = (Arc<Core>, Arc<dyn Backend>, Arc<Keyring>);

async fn run(options: Options, stop: CancellationToken) -> Result<Started, Error> {
    let secrets = secret::parse(&options.secrets)?;
    let config = Arc::new(config(&options)?);
    let tls = Tls::new(&secrets)?;
    let keyring = Arc::new(Keyring::new(secrets)?);
    let address = options.address;
    let listener =
        TcpListener::bind(address).await.map_err(|source| Error::Listen { address, source })?;
    let joins = !options.join.is_empty();
    let (identity, owed) =
        Identity::open(&options.data_dir, &options.name, &options.initial_peers, joins)?;
    let disk = Disk::open_in_any_case(&options.data_dir, Arc::clone(&keyring), owed)?;
    let stale = disk.is_stale();
    if !stale {
        disk.reseal()?;
    }
    let backend: Arc<dyn Backend> = Arc::new(disk);
    let counters = Arc::new(Counters::default());
    let writer = Writer::start(Arc::clone(&backend), Arc::clone(&counters));
    let writer = writer.map_err(Error::Threads)?;
    let mut log = LogStore::open(Arc::clone(&backend), writer.clone())?;
    let (machine, shared) = StateMachine::open(Arc::clone(&backend), Arc::clone(&counters))?;
    let acquaintances =
        Acquaintances::open(&identity, Arc::clone(&shared), backend.as_ref(), writer)?;
    let acquaintances = Arc::new(acquaintances);
    let links = Arc::new(Links::new(tls.clone(), Arc::clone(&acquaintances)));
    let network = Network {
        links: Arc::clone(&links),
        shared: Arc::clone(&shared),
        heartbeat: options.heartbeat_interval,
    };
    log.step_down(identity.id).await.map_err(|error| Error::Raft(error.to_string()))?;
    if stale {
        log.try_disk().await.map_err(|error| Error::Raft(error.to_string()))?;
    }
    let raft = Raft::new(identity.id, config, network, log.clone(), machine)
        .await
        .map_err(|error| Error::Raft(error.to_string()))?;
    let timing = Timing {
        heartbeat: options.heartbeat_interval,
        election: options.election_timeout,
        request: options.request_timeout,
    };
    let contacts = Contacts::new(raft.clone(), Arc::clone(&links), identity.initial.clone());
    let contacts = Arc::new(contacts);
    let lead = Lead::new(raft.clone(), log.clone(), Arc::clone(&contacts), timing);
    let core = Arc::new(Core::new(Base {
        options,
        identity,
        timing,
        raft,
        log,
        shared,
        acquaintances,
        links,
        counters,
        contacts,
        lead: Arc::new(lead),
    }));
    launch(&core, listener, tls, &stop);
    Ok((core, backend, keyring))
}

/// Starts what runs until the peer stops.
fn launch(core: &Arc<Core>, listener: TcpListener, tls: Tls, stop: &CancellationToken) {
    let handle = tokio::runtime::Handle::current();
    handle.spawn(serve(Arc::clone(core), listener, tls, stop.clone()));
    let (stopping, exchanges) = (stop.clone(), Arc::clone(&core.reports).run());
    handle.spawn(async move { stopping.run_until_cancelled(exchanges).await });
    let (stopping, leadership) = (stop.clone(), Arc::clone(&core.base.lead).run());
    handle.spawn(async move {
        let ended = stopping.run_until_cancelled(leadership).await.is_some();
        // Raft also ends when this peer is stopped, and may be noticed first.
        if ended && !stopping.is_cancelled() {
            tracing::error!("raft has ended: no news from here on, until this peer is restarted");
        }
    });
    let (stopping, disk) = (stop.clone(), Arc::clone(&core.catch_up).watch_disk());
    handle.spawn(async move { stopping.run_until_cancelled(disk).await });
    let (stopping, start) = (stop.clone(), Arc::clone(&core.catch_up).run());
    handle.spawn(async move { stopping.run_until_cancelled(start).await });
    let (stopping, upkeep) = (stop.clone(), core.upkeep().run());
    handle.spawn(async move { stopping.run_until_cancelled(upkeep).await });
    let (stopping, arrival) = (stop.clone(), Arc::clone(&core.arrival).run());
    handle.spawn(async move { stopping.run_until_cancelled(arrival).await });
}
