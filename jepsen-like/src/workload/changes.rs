//! `changes`: polls the change history of every peer.
//!
//! A register shows only its latest value. The history also proves acknowledged writes that were overwritten right away.

use std::time::Duration;

use tokio::time::sleep;

use super::RunContext;

/// Peers keep about a thousand changes: twice as long is enough for 2,000 writes a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Reads until told to stop. A peer that does not answer is asked again later.
pub(crate) async fn run(setting: RunContext) {
    let mut peer = 0;
    while !setting.stop.is_cancelled() {
        if let Ok(changes) = setting.client.changes(peer).await {
            setting.journal.open().changes.add(peer, &changes);
        }
        peer = (peer + 1) % setting.peers();
        let _stopped = setting.stop.run_until_cancelled(sleep(POLL_INTERVAL)).await;
    }
}
