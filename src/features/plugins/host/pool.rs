//! The instances of one guest with one configuration, and the queue before them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::request::Parts;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

use crate::instance::Instance;
use crate::state::Host;
use crate::{Body, Failure, Module, Session, Settings, Trap, Verdict};

/// Exponential backoff after a failed start.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_mins(1);

/// Serves all cores. Instances are started when requests need them.
pub struct Pool(Arc<Shared>);

/// What a pool has done, and what it holds now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Requests that were not refused; the call for the response is not counted again.
    pub calls: u64,
    /// Requests that ended in [`Failure::Trap`].
    pub traps: u64,
    /// Requests that ended in [`Failure::Busy`].
    pub refused: u64,
    /// Spent on requests and responses, counted as for [`crate::Limits::call_time`].
    pub time: Duration,
    pub instances: usize,
    /// Linear memory of all instances.
    pub memory_bytes: usize,
}

struct Shared {
    module: Module,
    host: Arc<Host>,
    places: Arc<Semaphore>,
    queue: Semaphore,
    idle: Mutex<Idle>,
    /// Held during a start, so that a burst of requests neither repeats a failure nor starts more than it needs.
    starting: tokio::sync::Mutex<Option<FailedStart>>,
}

#[derive(Default)]
struct Idle {
    /// The one used last is on top.
    #[expect(clippy::vec_box, reason = "an instance moves with each request")]
    stack: Vec<Box<Instance>>,
    /// How many at the bottom nobody has taken since the last trim.
    unused: usize,
}

struct FailedStart {
    trap: Trap,
    at: Instant,
    backoff: Duration,
}

/// An instance and its place in the pool. Dropping it frees the place and throws the instance away.
pub(crate) struct Lease {
    pub(crate) instance: Box<Instance>,
    pool: Arc<Shared>,
    _place: OwnedSemaphorePermit,
}

impl Pool {
    pub fn new(module: &Module, settings: Settings) -> Self {
        let semaphore = |permits: usize| Semaphore::new(permits.min(Semaphore::MAX_PERMITS));
        Self(Arc::new(Shared {
            module: module.clone(),
            places: Arc::new(semaphore(settings.limits.instances)),
            queue: semaphore(settings.limits.queue),
            host: Arc::new(Host::new(settings)),
            idle: Mutex::default(),
            starting: tokio::sync::Mutex::default(),
        }))
    }

    /// Lets the guest read, change or answer a request. `Host` is among its headers, and its URI is path and query.
    pub async fn handle_request(
        &self,
        parts: &mut Parts,
        body: &mut Body,
        source: SocketAddr,
        memory: pontoon_http::held::Lease,
    ) -> Result<Verdict, Failure> {
        // The rare paths are boxed, to keep the future of every request small.
        let place = match Arc::clone(&self.0.places).try_acquire_owned() {
            Ok(place) => place,
            Err(_) => Box::pin(self.queue_up()).await.ok_or_else(|| self.refuse())?,
        };
        self.0.host.counters.calls.fetch_add(1, Relaxed);
        let lease = match self.0.take_idle() {
            Some(instance) => Lease { instance, pool: Arc::clone(&self.0), _place: place },
            None => Box::pin(self.grow(place)).await?,
        };
        Session::begin(lease, parts, body, source, memory).await
    }

    pub fn stats(&self) -> Stats {
        let counters = &self.0.host.counters;
        Stats {
            calls: counters.calls.load(Relaxed),
            traps: counters.traps.load(Relaxed),
            refused: counters.refused.load(Relaxed),
            time: Duration::from_nanos(counters.nanoseconds.load(Relaxed)),
            instances: counters.instances.load(Relaxed),
            memory_bytes: counters.memory_bytes.load(Relaxed),
        }
    }

    /// Drops the instances that were not used since the last call, but keeps one.
    pub fn trim(&self) {
        let mut idle = self.0.idle.lock();
        let surplus = idle.unused.min(idle.stack.len().saturating_sub(1));
        let surplus: Vec<_> = idle.stack.drain(..surplus).collect();
        idle.unused = idle.stack.len();
        // Unmapping memory takes time, in which requests need the lock.
        drop(idle);
        drop(surplus);
    }

    async fn queue_up(&self) -> Option<OwnedSemaphorePermit> {
        let _queued = self.0.queue.try_acquire().ok()?;
        let place = Arc::clone(&self.0.places).acquire_owned();
        timeout(self.0.host.settings.limits.queue_time, place).await.ok()?.ok()
    }

    fn refuse(&self) -> Failure {
        self.0.host.counters.refused.fetch_add(1, Relaxed);
        Failure::Busy
    }

    /// A start outlives its request: else clients that give up early would keep a slow guest from ever starting.
    #[expect(
        clippy::disallowed_methods,
        reason = "the task is bounded, and shutdown need not wait"
    )]
    async fn grow(&self, place: OwnedSemaphorePermit) -> Result<Lease, Failure> {
        let pool = Arc::clone(&self.0);
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(async move {
            let started = pool.start().await;
            let lease = started.map(|instance| Lease { instance, pool, _place: place });
            if let Err(Ok(unwanted)) = sender.send(lease) {
                unwanted.release();
            }
        });
        receiver.await.map_err(|_shutdown| self.refuse())?.map_err(|trap| self.0.host.trapped(trap))
    }
}

impl Shared {
    fn take_idle(&self) -> Option<Box<Instance>> {
        let mut idle = self.idle.lock();
        let instance = idle.stack.pop();
        idle.unused = idle.unused.min(idle.stack.len());
        instance
    }

    async fn start(&self) -> Result<Box<Instance>, Trap> {
        let mut failed = self.starting.lock().await;
        if let Some(instance) = self.take_idle() {
            return Ok(instance);
        }
        let backoff = match &*failed {
            Some(last) if last.at.elapsed() < last.backoff => return Err(last.trap.clone()),
            Some(last) => (last.backoff * 2).min(BACKOFF_MAX),
            None => BACKOFF_MIN,
        };
        let started = Instance::start(&self.module, &self.host).await;
        let trap = started.as_ref().err().cloned();
        *failed = trap.map(|trap| FailedStart { trap, at: Instant::now(), backoff });
        started
    }
}

impl Lease {
    pub(crate) fn reads(&self) -> crate::module::Reads {
        self.pool.module.reads
    }

    /// Gives the instance back for other requests.
    pub(crate) fn release(mut self) {
        self.instance.exchange().clear();
        self.pool.idle.lock().stack.push(self.instance);
    }
}
