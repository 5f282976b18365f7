//! Frees what purges have covered. Requests do not rely on it: they check each entry themselves.

use std::sync::Arc;
use std::time::Duration;

use pontoon_peers::lag::Monitored;
use tokio::time::{Instant, sleep};

use crate::Caches;
use crate::purge::Purges;

/// The pause after a sweep, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_millis(200);

impl Caches {
    pub(crate) async fn sweep_after_purges(self: Arc<Self>, node: Arc<Monitored>) {
        let (mut applied, mut swept) = (node.replica.watch(), 0);
        while applied.changed().await.is_ok() {
            let (purges, caches, started) =
                (Purges::of(&node.replica), self.clone(), Instant::now());
            if std::mem::replace(&mut swept, purges.last()) == purges.last() {
                continue;
            }
            let sweep = move || {
                for store in caches.stores() {
                    store.entries.remove_all(|entry| purges.cover(&entry.head.label));
                }
                if let Some(disk) = &caches.disk {
                    disk.sweep(&purges);
                }
            };
            drop(tokio::task::spawn_blocking(sweep).await);
            sleep((started.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN)).await;
        }
    }
}
