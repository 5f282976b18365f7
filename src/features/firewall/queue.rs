//! The queue for inspections that are too costly to run on a core.
//!
//! Each class of sizes has its own workers, so cheap work never waits for costly work, and costly work is never starved.
//! Within a class, a client has only as many requests in line as there are workers, so clients take turns.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::cores::{self, is_sweep_due};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::client::Client;
use super::overload::Overload;

/// Of all firewalls of this peer.
pub(super) static QUEUE: LazyLock<Queue> = LazyLock::new(|| Queue::new(cores::count(), WAIT_MAX));

const SMALL_BYTES_MAX: usize = 32 << 10;
const MEDIUM_BYTES_MAX: usize = 256 << 10;
const WAIT_MAX: Duration = Duration::from_secs(10);
/// In each class.
const WAITING_MAX: usize = 8192;
const WAITING_PER_CLIENT_MAX: usize = WAITING_MAX / 4;

pub(super) struct Queue {
    /// Small, medium and large.
    classes: [Class; 3],
    workers_per_class: usize,
    wait_max: Duration,
}

struct Class {
    workers: Arc<Semaphore>,
    places: Semaphore,
    /// Each request of a client that waits or runs holds that client's semaphore.
    turns: Mutex<HashMap<Client, Weak<Semaphore>>>,
}

/// The right to run one inspection. The work holds it, since that goes on when its client leaves.
pub(super) struct Worker {
    _turn: OwnedSemaphorePermit,
    _worker: OwnedSemaphorePermit,
}

impl Queue {
    fn new(workers_per_class: usize, wait_max: Duration) -> Self {
        let classes = std::array::from_fn(|_| Class {
            workers: Arc::new(Semaphore::new(workers_per_class)),
            places: Semaphore::new(WAITING_MAX),
            turns: Mutex::default(),
        });
        Self { classes, workers_per_class, wait_max }
    }

    /// Waits until an inspection of so many bytes may run.
    pub(super) async fn enter(&self, client: Client, bytes: usize) -> Result<Worker, Overload> {
        let [small, medium, large] = &self.classes;
        let class = match bytes {
            _ if bytes <= SMALL_BYTES_MAX => small,
            _ if bytes <= MEDIUM_BYTES_MAX => medium,
            _ => large,
        };
        let _place = class.places.try_acquire().or(Err(Overload::QueueFull))?;
        let turns = class.turns_of(client, self.workers_per_class);
        if Arc::strong_count(&turns) > WAITING_PER_CLIENT_MAX {
            return Err(Overload::QueueFull);
        }
        let wait = async {
            let turn = turns.acquire_owned().await.ok()?;
            let worker = class.workers.clone().acquire_owned().await.ok()?;
            Some(Worker { _turn: turn, _worker: worker })
        };
        timeout(self.wait_max, wait).await.ok().flatten().ok_or(Overload::Timeout)
    }
}

impl Class {
    fn turns_of(&self, client: Client, permits: usize) -> Arc<Semaphore> {
        let mut all = self.turns.lock();
        if let Some(turns) = all.get(&client).and_then(Weak::upgrade) {
            return turns;
        }
        if is_sweep_due(all.len()) {
            all.retain(|_, turns| turns.strong_count() > 0);
        }
        let turns = Arc::new(Semaphore::new(permits));
        all.insert(client, Arc::downgrade(&turns));
        turns
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::pin::Pin;

    use futures_util::FutureExt as _;
    use tokio::task::unconstrained;
    use tokio::time::Instant;

    use super::*;

    const LARGE: usize = 1 << 20;

    type Waiting<'a> = Pin<Box<dyn Future<Output = Result<Worker, Overload>> + 'a>>;

    fn enter(queue: &Queue, client: u32, bytes: usize) -> Waiting<'_> {
        Box::pin(unconstrained(queue.enter(IpAddr::from(Ipv4Addr::from(client)).into(), bytes)))
    }

    /// A request that has had to line up.
    fn waiting(queue: &Queue, client: u32, bytes: usize) -> Waiting<'_> {
        let mut request = enter(queue, client, bytes);
        assert!((&mut request).now_or_never().is_none());
        request
    }

    #[tokio::test]
    async fn no_class_waits_for_another() {
        let sizes = [5000, 100_000, LARGE];
        for busy in sizes {
            let queue = Queue::new(1, WAIT_MAX);
            let _running = enter(&queue, 1, busy).await.unwrap();
            let _next = waiting(&queue, 1, busy);
            for bytes in sizes.into_iter().filter(|&bytes| bytes != busy) {
                assert!(enter(&queue, 1, bytes).now_or_never().unwrap().is_ok());
            }
        }
    }

    #[tokio::test]
    async fn a_client_passes_the_backlog_of_another() {
        let queue = Queue::new(1, WAIT_MAX);
        let running = enter(&queue, 1, LARGE).await.unwrap();
        let mut backlog: Vec<_> = (0..10).map(|_| waiting(&queue, 1, LARGE)).collect();
        let other = waiting(&queue, 2, LARGE);
        drop(running);
        assert!((&mut backlog[0]).now_or_never().is_none());
        assert!(other.now_or_never().unwrap().is_ok());
        assert!((&mut backlog[0]).now_or_never().unwrap().is_ok());
    }

    #[tokio::test]
    async fn the_wait_ends() {
        let queue = Queue::new(1, Duration::from_millis(20));
        let (_running, start) = (enter(&queue, 1, LARGE).await.unwrap(), Instant::now());
        assert_eq!(enter(&queue, 2, LARGE).await.err(), Some(Overload::Timeout));
        assert!(start.elapsed() >= queue.wait_max);
    }

    #[tokio::test]
    async fn the_line_is_bounded_and_one_client_cannot_fill_it() {
        let queue = Queue::new(1, WAIT_MAX);
        let _running = enter(&queue, 0, LARGE).await.unwrap();
        let mut line = Vec::new();
        for client in 1..=4 {
            line.extend((0..WAITING_PER_CLIENT_MAX).map(|_| waiting(&queue, client, LARGE)));
            assert_eq!(enter(&queue, client, LARGE).await.err(), Some(Overload::QueueFull));
        }
        assert_eq!(enter(&queue, 5, LARGE).await.err(), Some(Overload::QueueFull));
        line.clear();
        drop(waiting(&queue, 1, LARGE));
    }
}
