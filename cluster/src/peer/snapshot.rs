//! Takes the state of a running peer for a backup, unless that state is not the cluster's.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::handle::Cluster;
use crate::protocol::status::Standing;
use crate::recovery::backup::{Snapshot, SnapshotError};

impl Cluster {
    /// The cluster's current state; without a quorum, this member's.
    pub fn snapshot(&self) -> BoxFuture<'_, Result<Snapshot, SnapshotError>> {
        Box::pin(async move {
            let is_current = self.linearizable().await.is_ok();
            let problem = match self.standing().borrow().clone() {
                Standing::Outside(reason) if !is_current => {
                    Some(format!("it has not joined: {reason}"))
                }
                Standing::Removed | Standing::Returning(_) => Some("it was removed".to_owned()),
                Standing::Member | Standing::Outside(_) => self.0.core.health.second_cluster(),
            };
            if let Some(problem) = problem {
                return Err(SnapshotError(problem));
            }
            let mut snapshot = self.local_snapshot();
            snapshot.backup.origin.is_possibly_stale = !is_current;
            Ok(snapshot)
        })
    }

    /// What this peer has applied, whatever it is to the cluster.
    pub fn local_snapshot(&self) -> Snapshot {
        let (base, keyring) = (&self.0.core.base, Arc::clone(&self.0.keyring));
        let now_ms = base.clocks.times().wall_ms;
        Snapshot::new(keyring, &base.shared.read(), &base.identity.name, now_ms)
    }
}
