//! Results of calls to a server, by client: bounded, expiring, and fetched once for all who wait.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::recent::Recent;
use tokio::sync::OnceCell;
use tokio::time::Instant;

type Cell<V> = Arc<OnceCell<(V, Instant)>>;

pub(crate) struct Lookups<V>(Mutex<Recent<IpAddr, Cell<V>>>);

impl<V: Clone> Lookups<V> {
    pub(crate) fn new(entries_max: usize) -> Self {
        Self(Mutex::new(Recent::new(entries_max)))
    }

    /// `fetch` gives the value, and how long it is valid.
    pub(crate) async fn get(
        &self,
        client: IpAddr,
        fetch: impl Future<Output = (V, Duration)>,
    ) -> V {
        let cell = {
            let mut all = self.0.lock();
            let known = all
                .get(&client)
                .filter(|cell| cell.get().is_none_or(|(_, until)| Instant::now() < *until))
                .cloned();
            known.unwrap_or_else(|| all.insert(client, Cell::default(), 1).clone())
        };
        let fetched = || async {
            let (value, lifetime) = fetch.await;
            (value, Instant::now() + lifetime)
        };
        cell.get_or_init(fetched).await.0.clone()
    }
}
