//! Copies the membership into a document, so that its changes appear in the history with everything else.

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_cluster::{Cluster, Command, Expected, MEMBERS, PutDocument};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::documents::Store;
use crate::leadership::leader::Duty;

/// The author of the first copy, which is no change of the membership.
pub const FIRST_COPY: &str = "first copy";
/// Lets the steps of one change pass, and paces retries.
const DELAY: Duration = Duration::from_millis(500);

/// The leader's duty.
pub struct Members(pub Store);

#[async_methods]
impl Duty for Members {
    fn name(&self) -> &'static str {
        "membership history"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        let Some(cluster) = self.0.cluster() else { return };
        let (mut changes, mut applied) = (cluster.status_changes(), self.0.watch());
        let work = async {
            loop {
                if self.copy(cluster, term).await {
                    tokio::select! {
                        _ = changes.changed() => {}
                        // A restore may replace the document.
                        _ = applied.changed() => {}
                    }
                }
                tokio::time::sleep(DELAY).await;
            }
        };
        stop.run_until_cancelled(work).await;
    }
}

impl Members {
    /// Returns whether the document was current already.
    async fn copy(&self, cluster: &Cluster, term: u64) -> bool {
        let peers = cluster.status().peers.into_iter();
        let wanted: BTreeMap<String, Vec<u8>> = peers
            .map(|peer| {
                (
                    peer.name,
                    json!({ "address": peer.address, "role": peer.role }).to_string().into(),
                )
            })
            .collect();
        let stored = self.0.document(MEMBERS);
        let is_current = stored.as_ref().is_some_and(|stored| {
            let stored = stored.entries.iter().map(|(name, entry)| (&**name, &*entry.bytes));
            stored.eq(wanted.iter().map(|(name, bytes)| (name.as_str(), bytes.as_slice())))
        });
        if !is_current {
            let entries = wanted.into_iter().map(|(name, bytes)| (name, bytes.into())).collect();
            let put = PutDocument {
                provider: MEMBERS.to_owned(),
                entries,
                expected: Expected::Any,
                fence: Some(term),
            };
            let author = if stored.is_some() { "leader" } else { FIRST_COPY };
            if let Err(error) = self.0.replica().propose(Command::put(put, author)).await {
                debug!(%error, "the membership is not in the history yet");
            }
        }
        is_current
    }
}
