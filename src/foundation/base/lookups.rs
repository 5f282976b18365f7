//! Results of calls to a server, by key: bounded, expiring, and fetched once for all who wait.
//!
//! All middlewares of one kind share a [`Table`], so that its bound holds for the process. None sees the results of another.

use std::hash::Hash;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use crate::recent::Recent;

const INSERTS_PER_SWEEP_MIN: usize = 64;
/// After a flood, few inserts may follow.
const SWEEP_INTERVAL_MAX: Duration = Duration::from_mins(1);

type Cell<V> = Arc<OnceCell<(V, Instant)>>;

/// The memory of all [`Lookups`] of one kind.
pub struct Table<K, V>(LazyLock<Mutex<Entries<K, V>>>);

struct Entries<K, V> {
    cells: Recent<(u64, K), Cell<V>>,
    last_scope: u64,
    /// At least as many as the last sweep has kept, so that an insert takes constant time on average.
    inserts_until_sweep: usize,
    swept: Instant,
}

impl<K: Hash + Eq, V> Table<K, V> {
    pub const fn empty() -> Self {
        Self(LazyLock::new(|| {
            let (cells, swept) = (Recent::new(0), Instant::now());
            Mutex::new(Entries { cells, last_scope: 0, inserts_until_sweep: 0, swept })
        }))
    }
}

impl<K: Hash + Eq, V> Entries<K, V> {
    fn cell(&mut self, scope: u64, key: K, now: Instant) -> Cell<V> {
        let key = (scope, key);
        // An empty cell is of use only while somebody fetches its value.
        let is_live = |cell: &Cell<V>| {
            let is_held = Arc::strong_count(cell) > 1;
            cell.get().map_or(is_held, |(_, until)| now < *until)
        };
        if let Some(known) = self.cells.get(&key).filter(|cell| is_live(cell)) {
            return known.clone();
        }
        if self.inserts_until_sweep == 0 || now >= self.swept + SWEEP_INTERVAL_MAX {
            self.cells.retain(|_, cell| is_live(cell));
            self.inserts_until_sweep = self.cells.iter().count().max(INSERTS_PER_SWEEP_MIN);
            self.swept = now;
        }
        self.inserts_until_sweep -= 1;
        self.cells.insert(key, Cell::default(), 1).clone()
    }
}

pub struct Lookups<K: 'static, V: 'static> {
    table: &'static Table<K, V>,
    scope: u64,
}

impl<K: Hash + Eq, V: Clone> Lookups<K, V> {
    /// The bound of `table` is the highest `entries_max` that it was given.
    pub fn new(table: &'static Table<K, V>, entries_max: usize) -> Self {
        let mut entries = table.0.lock();
        entries.cells.grow_to(entries_max);
        entries.last_scope += 1;
        Self { table, scope: entries.last_scope }
    }

    /// `fetch` gives the value, and how long it is valid.
    pub async fn get(&self, key: K, fetch: impl Future<Output = (V, Duration)>) -> V {
        let cell = self.table.0.lock().cell(self.scope, key, Instant::now());
        let fetched = || async {
            let (value, lifetime) = fetch.await;
            (value, Instant::now() + lifetime)
        };
        cell.get_or_init(fetched).await.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    #[tokio::test]
    async fn users_of_a_table_share_its_bound_but_not_their_results() {
        static TABLE: Table<u32, u32> = Table::empty();
        for user in 0..50 {
            let lookups = Lookups::new(&TABLE, 100);
            for key in 0..10 {
                assert_eq!(lookups.get(key, ready((user, HOUR))).await, user);
                assert_eq!(lookups.get(key, ready((99, HOUR))).await, user);
            }
            assert!(TABLE.0.lock().cells.iter().count() <= 100);
        }
    }

    #[tokio::test]
    async fn expired_results_leave_long_before_the_table_is_full() {
        static TABLE: Table<u32, u32> = Table::empty();
        let (lookups, count) =
            (Lookups::new(&TABLE, 100_000), || TABLE.0.lock().cells.iter().count());
        for key in 0..1000 {
            lookups.get(key, ready((0, Duration::ZERO))).await;
            assert!(count() <= INSERTS_PER_SWEEP_MIN);
        }
        for key in 0..1000 {
            lookups.get(key, ready((0, HOUR))).await;
        }
        assert_eq!(count(), 1000);
        TABLE.0.lock().cell(0, 0, Instant::now() + HOUR);
        assert_eq!(count(), 1);
    }
}
