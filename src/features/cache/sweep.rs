//! Frees what purges have covered. Requests do not rely on it: they check each entry themselves.

use std::sync::Arc;
use std::time::Duration;

use pontoon_peers::lag::Monitored;
use tokio::time::sleep;

use crate::Caches;
use crate::purge::Purges;

/// A sweep checks every URL, so the pause after it grows with their number. Its share of a core then does not.
const PAUSE_MICROS_PER_URL: u64 = 1000;
const PAUSE_MIN: Duration = Duration::from_millis(200);

impl Caches {
    pub(crate) async fn sweep_after_purges(self: Arc<Self>, node: Arc<Monitored>) {
        let (mut applied, mut swept) = (node.replica.watch(), 0);
        while applied.changed().await.is_ok() {
            let (purges, caches) = (Purges::of(&node.replica), self.clone());
            if std::mem::replace(&mut swept, purges.last()) == purges.last() {
                continue;
            }
            let sweep = move || {
                let mut urls = 0;
                for store in caches.stores() {
                    store.entries.remove_all(|entry| purges.cover(&entry.head.label));
                    urls += store.entries.size().0;
                }
                if let Some(disk) = &caches.disk {
                    disk.sweep(&purges);
                    urls += disk.index.size().0;
                }
                urls
            };
            let urls = tokio::task::spawn_blocking(sweep).await.unwrap_or(0);
            sleep(Duration::from_micros(urls * PAUSE_MICROS_PER_URL).max(PAUSE_MIN)).await;
        }
    }
}
