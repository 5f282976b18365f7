//! Steers clients to fit peers (`fitness/`), with a DNS responder (`dns/`), with floating addresses (`floating/`) and with address
//! records at a DNS provider (`records/`).
//!
//! All rest on heartbeats that each peer sends to every other one (`heartbeat.rs`), so none needs the Raft log.
//! They have a runtime of their own, because a busy control plane must not make a peer look dead.

mod dns;
mod feature;
mod fitness;
mod floating;
pub mod fuzzing;
mod handover;
mod heartbeat;
pub mod helper;
mod peers;
mod records;
pub mod status;

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::Cluster;
use pontoon_settings as settings;
use tokio::runtime::Runtime;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

pub use dns::TxtSource;
pub use feature::{Steering, SteeringStatus};
pub use fitness::networks::is_on_network;
pub use fitness::report::{Grade, Reason};
pub use fitness::status::AddressFitness;
pub use fitness::upstreams::Upstreams;
pub use handover::Upgrading;
pub use records::provider as record_provider;
pub use records::status::{NameStatus, list as list_addresses};

use fitness::monitor::Monitor;
use floating::election::Election;
use handover::Readiness;
use helper::Helper;
use peers::{Peers, Report};
use records::Records;

/// One thread stays free for heartbeats during a flood of DNS queries.
const THREADS: usize = 2;
/// Time for the other peers to learn that this one is draining.
const PROPAGATION: Duration = Duration::from_millis(500);
/// Longest wait for other peers to take over the floating addresses.
const HANDOVER_MAX: Duration = Duration::from_secs(3);

/// Why the DNS responder or the floating addresses cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot start the runtime for DNS and floating addresses")]
    Runtime(#[source] io::Error),
    #[error(
        "cluster.dns.address: cannot listen on `{address}` (port 53 needs CAP_NET_BIND_SERVICE; if a \
         local resolver has the port, list this machine's IP addresses)"
    )]
    Listen { address: String, source: io::Error },
    #[error("cluster.dns: `{0}` is not a domain name")]
    Name(String),
    #[error("cluster.dns.records: the value of a TXT record is too long")]
    TextTooLong,
    #[error(
        "cluster.floatingAddresses: needs CAP_NET_ADMIN and CAP_NET_RAW: install \
         deploy/systemd/floating-addresses.conf, or add both capabilities to the container and \
         run it as root: set `user: \"0\"`"
    )]
    Unprivileged,
    #[error("cluster.floatingAddresses: cannot change the capabilities of the process")]
    Capabilities(#[source] caps::errors::CapsError),
    #[error("cluster.floatingAddresses: cannot run the helper process")]
    Helper(#[source] io::Error),
    #[error("cluster.floatingAddresses: has changed, which needs a restart")]
    FloatingChanged,
}

/// What [`Presence::start`] needs.
pub struct Inputs<'a> {
    pub options: &'a settings::Cluster,
    pub cluster: Cluster,
    /// Whether this peer may receive traffic.
    pub is_ready: Box<dyn Fn() -> bool + Send + Sync>,
    pub txt: TxtSource,
    /// Present if there are floating addresses.
    pub helper: Option<Helper>,
    pub upstreams: Box<dyn Upstreams>,
    /// Present if there are address records.
    pub provider: Option<Box<dyn record_provider::Provider>>,
}

/// A handle for status and shutdown. Clones are cheap.
#[derive(Clone)]
pub struct Presence(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    readiness: Mutex<Readiness>,
    /// Sends the next heartbeat at once.
    beat: Notify,
    /// Runs the next step of the election at once.
    step: Notify,
    /// This peer's readiness or fitness has changed.
    own_changed: Notify,
    dns: Option<dns::Summary>,
    floating: Vec<helper::Address>,
    records: Option<Arc<Records>>,
    needs_quorum: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

struct State {
    peers: Peers,
    election: Election,
    /// Why the helper process cannot be used.
    helper_error: Option<String>,
}

/// The parts that wait for the entry points to accept connections. Dropping it stops everything.
pub struct Service {
    _runtime: OwnedRuntime,
    shared: Arc<Shared>,
    tasks: Group,
    election_task: Group,
    helper_socket: Option<OwnedFd>,
    pending: Option<Pending>,
}

struct OwnedRuntime(Option<Runtime>);

struct Pending {
    monitor: Monitor,
    heartbeats: heartbeat::Heartbeats,
    responder: Option<dns::Responder>,
    helper: Option<Helper>,
}

impl Presence {
    /// Binds the DNS port.
    pub fn start(inputs: Inputs<'_>) -> Result<(Self, Service), Error> {
        let Inputs { options, cluster, is_ready, txt, helper, upstreams, provider } = inputs;
        let has_addresses =
            !options.public_addresses.is_empty() || !options.floating_addresses.is_empty();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        runtime
            .worker_threads(if has_addresses { THREADS } else { 1 })
            .thread_name("presence")
            .enable_all();
        let runtime = runtime.build().map_err(Error::Runtime)?;
        let handle = runtime.handle().clone();
        let runtime = OwnedRuntime(Some(runtime));
        let _entered = handle.enter();
        let data_dir = Path::new(&options.data_dir);
        let responder = options.dns.as_ref().map(|dns| dns::Responder::bind(dns, data_dir, txt));
        let responder = responder.transpose()?;
        let dns = responder.as_ref().map(dns::Responder::summary);
        let own = Report {
            run: rand::random(),
            addresses: options.public_ips(),
            ttl_seconds: dns.as_ref().map_or(0, |dns| dns.ttl_seconds),
            ..Report::default()
        };
        let floating = helper::Address::all(options);
        let records = options.address_records.as_ref().zip(provider);
        let state = State {
            peers: Peers::new(cluster.status().name, own),
            election: Election::new(&floating, Instant::now(), rand::random()),
            helper_error: None,
        };
        let (beat, step) = (Notify::new(), Notify::new());
        let (state, readiness) = (Mutex::new(state), Mutex::new(Readiness::Measured));
        let shared = Arc::new(Shared {
            state,
            readiness,
            beat,
            step,
            own_changed: Notify::new(),
            dns,
            floating,
            records: records.map(|(it, provider)| Arc::new(Records::new(it, data_dir, provider))),
            needs_quorum: OnceLock::new(),
        });
        let monitor = Monitor::new(shared.clone(), options, cluster.clone(), upstreams);
        let heartbeats = heartbeat::Heartbeats { shared: shared.clone(), cluster, is_ready };
        let service = Service {
            shared: shared.clone(),
            tasks: Group::new(handle.clone()),
            election_task: Group::new(handle.clone()),
            helper_socket: helper.as_ref().map(Helper::duplicate_socket).transpose()?,
            pending: Some(Pending { monitor, heartbeats, responder, helper }),
            _runtime: runtime,
        };
        Ok((Self(shared), service))
    }

    /// While `condition` holds, some routes fail without a quorum, so clients should avoid this peer if it is cut off.
    pub fn require_quorum_while(&self, condition: impl Fn() -> bool + Send + Sync + 'static) {
        self.0.needs_quorum.get_or_init(|| Box::new(condition));
    }

    /// Whether the calls for the address records fail in a way that another leader might avoid; `None` without records.
    pub fn fails_to_keep_records(&self) -> Option<bool> {
        Some(self.0.records.as_ref()?.is_failing())
    }

    /// Asks the DNS provider whether this peer could keep the address records.
    pub async fn can_keep_records(&self) -> bool {
        let Some(records) = &self.0.records else { return false };
        records.probe().await
    }

    /// Waits until new clients go to other peers. Call it once this peer is no longer ready, before its ports close.
    pub async fn withdraw(&self) {
        *self.0.readiness.lock() = Readiness::Measured;
        self.0.beat.notify_one();
        let ttl = self.0.state.lock().peers.withdrawal_time(Instant::now());
        let expiry = async {
            if let Some(ttl) = ttl {
                info!(ttl_seconds = ttl.as_secs(), "waiting for cached DNS answers to expire");
                sleep(ttl + PROPAGATION).await;
            }
        };
        let handover = async {
            let claimed = timeout(HANDOVER_MAX, self.wait_while(Election::awaits_successor)).await;
            let attached =
                timeout(helper::hook::TIMEOUT, self.wait_while(Election::awaits_hook)).await;
            claimed.and(attached)
        };
        if tokio::join!(expiry, handover).1.is_err() {
            warn!("no other peer has taken over a floating address in time");
        }
    }

    /// Notes that the entry points no longer accept connections, so that DNS answers omit this peer even as the last resort.
    pub fn mark_ports_closed(&self) {
        self.0.state.lock().peers.has_closed_ports = true;
    }

    async fn wait_while(&self, condition: fn(&Election, &Peers, Instant) -> bool) {
        let holds = || {
            let state = self.0.state.lock();
            condition(&state.election, &state.peers, Instant::now())
        };
        while holds() {
            sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Service {
    /// Starts heartbeats, DNS responses and the election. Call it once the entry points accept connections.
    pub fn serve(&mut self) {
        let Some(Pending { monitor, heartbeats, responder, helper }) = self.pending.take() else {
            return;
        };
        let (shared, tasks) = (heartbeats.shared.clone(), &self.tasks);
        monitor.start(tasks);
        tasks.spawn_until_stopped(heartbeats.run(tasks.clone()));
        if let Some(responder) = responder {
            tasks.spawn_until_stopped(responder.run(shared.clone(), tasks.clone()));
        }
        if let Some(helper) = helper {
            self.election_task.spawn_until_stopped(floating::run(shared.clone(), helper));
        }
        tasks.spawn_until_stopped(Presence(shared).log_problems());
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        // A plain drop would block, which panics inside another runtime.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
