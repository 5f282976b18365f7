//! Live requests for those who watch. A request never waits for a watcher: what has no room in the queue is counted.
//!
//! A watch exists as long as it is polled, so a watcher on another peer that dies costs nothing after a few seconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

use super::{Entry, Filter, WORK};
use crate::Summary;

/// Watches at once, of all peers together.
const WATCHES_MAX: usize = 64;
const QUEUE_MAX: usize = 1024;
/// A watch ends this long after its last poll.
const LEASE: Duration = Duration::from_secs(5);

static IS_WATCHED: AtomicBool = AtomicBool::new(false);
static WATCHES: RwLock<Vec<Arc<Watch>>> = RwLock::new(Vec::new());

struct Watch {
    id: u64,
    filter: Filter,
    queue: mpsc::Sender<Arc<Entry>>,
    dropped: AtomicU64,
    reader: Mutex<Reader>,
}

struct Reader {
    queue: mpsc::Receiver<Arc<Entry>>,
    taken: u64,
    polled: Instant,
}

/// The requests since the last poll, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Batch {
    pub requests: Vec<Arc<Entry>>,
    /// Requests of all batches so far, plus those that were dropped. The watcher so also counts batches that it has lost.
    pub total: u64,
}

/// Whether successes are collected too.
#[inline]
pub fn is_watched() -> bool {
    IS_WATCHED.load(Relaxed)
}

/// Queues a request for each watch that it matches. `entry` is made only if one has room.
pub(super) fn offer(summary: &Summary<'_>, entry: &mut Option<Arc<Entry>>) {
    // Writers hold the lock only to add or remove an element.
    for watch in WATCHES.read().iter().filter(|watch| watch.filter.matches_summary(summary)) {
        match watch.queue.try_reserve() {
            Ok(room) => room.send(entry.get_or_insert_with(|| Entry::of(summary).into()).clone()),
            Err(_full) => drop(watch.dropped.fetch_add(1, Relaxed)),
        }
    }
}

/// Takes up to `limit` requests of the watch `id`, which begins with its first poll. `None`: there are too many watches.
pub fn poll(id: u64, filter: &Filter, limit: usize) -> Option<Batch> {
    let known = WATCHES.read().iter().find(|watch| watch.id == id).cloned();
    let watch = known.or_else(|| begin(id, filter))?;
    let mut reader = watch.reader.lock();
    reader.polled = Instant::now();
    let requests: Vec<_> =
        std::iter::from_fn(|| reader.queue.try_recv().ok()).take(limit).collect();
    reader.taken += requests.len() as u64;
    Some(Batch { requests, total: reader.taken + watch.dropped.load(Relaxed) })
}

fn begin(id: u64, filter: &Filter) -> Option<Arc<Watch>> {
    let (queue, queued) = mpsc::channel(QUEUE_MAX);
    let reader = Mutex::new(Reader { queue: queued, taken: 0, polled: Instant::now() });
    let watch =
        Arc::new(Watch { id, filter: filter.clone(), queue, dropped: AtomicU64::new(0), reader });
    let mut watches = WATCHES.write();
    if watches.len() >= WATCHES_MAX {
        return None;
    }
    watches.push(watch.clone());
    IS_WATCHED.store(true, Relaxed);
    drop(watches);
    WORK.notify_one();
    Some(watch)
}

/// Ends the watches that nobody polls. True if none is left.
pub(super) fn expire(now: Instant) -> bool {
    let all = WATCHES.read().clone();
    for watch in all.iter().filter(|watch| watch.reader.lock().polled + LEASE <= now) {
        let mut watches = WATCHES.write();
        watches.retain(|other| !Arc::ptr_eq(other, watch));
        IS_WATCHED.store(!watches.is_empty(), Relaxed);
    }
    !is_watched()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Sample;

    #[test]
    fn a_full_queue_counts_what_it_drops_and_an_unpolled_watch_ends() {
        let filter = Filter::parse(&[("status".to_owned(), "2xx".to_owned())]).unwrap();
        assert_eq!(poll(7, &filter, 10).unwrap().total, 0);
        for status in [200, 502].into_iter().cycle().take(2 * (QUEUE_MAX + 5)) {
            Sample { status, ..Sample::default() }.summary(|summary| offer(summary, &mut None));
        }
        let batch = poll(7, &filter, 10).unwrap();
        assert_eq!((batch.requests.len(), batch.total), (10, 15));
        assert!(!expire(Instant::now()));
        assert!(expire(Instant::now() + LEASE));
    }
}
