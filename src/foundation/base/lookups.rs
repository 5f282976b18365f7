//! Results of calls to a server, by key: bounded, expiring, and fetched once for all who wait.

use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::recent::Recent;

type Cell<V> = Arc<OnceCell<(V, Instant)>>;

pub struct Lookups<K, V>(Mutex<Recent<K, Cell<V>>>);

impl<K: Hash + Eq, V: Clone> Lookups<K, V> {
    pub fn new(entries_max: usize) -> Self {
        Self(Mutex::new(Recent::new(entries_max)))
    }

    /// `fetch` gives the value, and how long it is valid.
    pub async fn get(&self, key: K, fetch: impl Future<Output = (V, Duration)>) -> V {
        let cell = {
            let mut all = self.0.lock();
            let known = all
                .get(&key)
                .filter(|cell| cell.get().is_none_or(|(_, until)| Instant::now() < *until))
                .cloned();
            known.unwrap_or_else(|| all.insert(key, Cell::default(), 1).clone())
        };
        let fetched = || async {
            let (value, lifetime) = fetch.await;
            (value, Instant::now() + lifetime)
        };
        cell.get_or_init(fetched).await.0.clone()
    }
}
