//! Serializes challenges for providers that store a single TXT value.
//!
//! The next value waits until the previous one has been removed, and then for a pause in which caches expire. Otherwise the CA
//! could read the wrong one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep_until};

/// When the last value was taken away.
type Last = Option<Instant>;

/// Places for one value each.
pub(super) struct Places {
    /// Between two values at one place.
    pause: Duration,
    all: Mutex<HashMap<String, Arc<tokio::sync::Mutex<Last>>>>,
    /// The held locks, by published value.
    taken: Mutex<HashMap<String, OwnedMutexGuard<Last>>>,
}

impl Places {
    pub(super) fn new(pause: Duration) -> Self {
        Self { pause, all: Mutex::default(), taken: Mutex::default() }
    }

    fn taken(&self) -> MutexGuard<'_, HashMap<String, OwnedMutexGuard<Last>>> {
        self.taken.lock()
    }

    /// Waits until `value` may be published at `place`, and locks that place.
    pub(super) async fn take(&self, place: &str, value: &str) {
        if self.taken().contains_key(value) {
            // The CA has given one token to a name and its wildcard.
            return;
        }
        let turn = {
            let mut all = self.all.lock();
            // Drops the locks that have no waiters and whose value has expired from caches.
            all.retain(|_, last| {
                let unused = last.try_lock().is_ok_and(|last| self.until(*last) <= Instant::now());
                Arc::strong_count(last) > 1 || !unused
            });
            all.entry(place.to_owned()).or_default().clone()
        };
        let last = turn.lock_owned().await;
        sleep_until(self.until(*last)).await;
        self.taken().insert(value.to_owned(), last);
    }

    fn until(&self, last: Last) -> Instant {
        last.map_or_else(Instant::now, |last| last + self.pause)
    }

    /// `value` has gone: the place is free for the next.
    pub(super) fn free(&self, value: &str) {
        let last = self.taken().remove(value);
        if let Some(mut last) = last {
            *last = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn the_second_value_of_a_place_waits_for_the_end_of_the_first() {
        let (places, start) = (Places::new(PAUSE), Instant::now());
        places.take("x", "one").await;
        places.take("x", "one").await;
        places.take("y", "other").await;
        let second = async {
            places.take("x", "two").await;
            start.elapsed()
        };
        let first = async {
            tokio::time::sleep(PAUSE * 3).await;
            places.free("one");
        };
        assert!(tokio::join!(second, first).0 >= PAUSE * 4);
        places.free("two");
        tokio::time::sleep(PAUSE * 2).await;
        places.take("z", "three").await;
        assert!(!places.all.lock().contains_key("x"), "it is forgotten");
    }
}
