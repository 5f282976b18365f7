//! Keeps the log small by size. openraft's own policy counts only entries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::components::Components;
use crate::consensus::raft::observe;
use crate::storage::state_machine::UNSAVED_BYTES_MAX;

const INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(core: &Components) {
    let (raft, log) = (&core.base.raft, &core.base.log);
    loop {
        tokio::time::sleep_until(core.base.timing.next_tick(INTERVAL)).await;
        core.receiver.expire_snapshot();
        if log.has_trouble() {
            continue;
        }
        let (saved, purged) = observe(raft, |metrics| {
            (metrics.snapshot.map_or(0, |id| id.index), metrics.purged.map_or(0, |id| id.index))
        });
        if let Some(last) =
            log.excess().map(|excess| excess.min(saved)).filter(|last| *last > purged)
            && let Err(error) = raft.trigger().purge_log(last).await
        {
            tracing::debug!(%error, "cannot purge the log");
        }
        if core.base.shared.unsaved_bytes.load(Ordering::Relaxed) > UNSAVED_BYTES_MAX
            && let Err(error) = raft.trigger().snapshot().await
        {
            tracing::debug!(%error, "cannot take a snapshot");
        }
    }
}
