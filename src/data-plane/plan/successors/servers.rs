//! Whether the containers of a service accept connections. While they do not, one probe asks on behalf of all waiting requests,
//! so that those do not pass their middlewares again and again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_base::task::Group;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

/// The pause between two probes while requests wait.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// The pause once they no longer do. These probes only prepare for the next gap.
const LATE_PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The servers of a load balancer. A plan knows nothing else about the crate `service`.
#[async_methods]
pub trait Containers: Send + Sync {
    /// It is equal in two plans exactly if the service is unchanged.
    fn identity(&self) -> usize;

    /// Whether any server that may get requests accepts a connection now.
    async fn accept_connection(&self) -> bool;
}

/// The load balancer of a service.
pub struct Balancer {
    pub containers: Box<dyn Containers>,
    /// Its option `automaticRetries`.
    pub allows_repeat: bool,
}

/// It lasts across plans for as long as its service is unchanged.
pub struct Servers {
    balancer: Balancer,
    /// Whether the state is [`Status::Refusing`], so that ordinary requests take no lock.
    is_refusing: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    status: Status,
    is_probing: bool,
    probed: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
enum Status {
    #[default]
    Untested,
    Accepting,
    /// Since then.
    Refusing(Instant),
}

impl Servers {
    pub(super) fn new(balancer: Balancer, previous: Option<&Arc<Self>>) -> Arc<Self> {
        let is_same =
            |it: &&Arc<Self>| it.balancer.containers.identity() == balancer.containers.identity();
        match previous.filter(is_same) {
            Some(previous) => previous.clone(),
            None => Arc::new(Self { balancer, is_refusing: false.into(), state: Mutex::default() }),
        }
    }

    /// Whether a request that a server may have received can be sent again.
    pub fn allows_repeat(&self) -> bool {
        self.balancer.allows_repeat
    }

    /// Whether a request should wait for them; if so, it starts a probe when one is due. A request that `has_waited` expects a
    /// successor that may not listen yet, so it also waits for their first probe.
    pub fn are_awaited(self: &Arc<Self>, has_waited: bool, limit: Duration) -> bool {
        if !has_waited && !self.is_refusing.load(Relaxed) {
            return false;
        }
        let mut state = self.state.lock();
        let are_awaited = match state.status {
            Status::Accepting => return false,
            Status::Untested => true,
            Status::Refusing(since) => since.elapsed() < limit,
        };
        let interval = if are_awaited { PROBE_INTERVAL } else { LATE_PROBE_INTERVAL };
        if !state.is_probing && state.probed.is_none_or(|at| at.elapsed() >= interval) {
            state.is_probing = true;
            // It is a task of its own, because the request that starts it may be abandoned.
            Group::new(Handle::current()).spawn(self.clone().probe());
        }
        are_awaited
    }

    /// Records that they have accepted no connection, and returns for how long that has been so.
    pub fn note_refusal(&self) -> Duration {
        let mut state = self.state.lock();
        if let Status::Refusing(since) = state.status {
            return since.elapsed();
        }
        state.status = Status::Refusing(Instant::now());
        self.is_refusing.store(true, Relaxed);
        Duration::ZERO
    }

    /// Opens a connection, and closes it again.
    pub async fn accept_connection(&self) -> bool {
        timeout(PROBE_TIMEOUT, self.balancer.containers.accept_connection()).await.unwrap_or(false)
    }

    async fn probe(self: Arc<Self>) {
        let is_accepted = self.accept_connection().await;
        if !is_accepted {
            self.note_refusal();
        }
        let mut state = self.state.lock();
        if is_accepted {
            state.status = Status::Accepting;
            self.is_refusing.store(false, Relaxed);
        }
        state.is_probing = false;
        state.probed = Some(Instant::now());
    }
}
