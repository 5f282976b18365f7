//! What the checkpoints of quotas and of rate limits have in common: changed entries go to an internal document at intervals.

use std::sync::Arc;
use std::time::Duration;

use pontoon_base::log_throttle;
use pontoon_cluster::{Command, Document, Entry, PatchDocument, Replica, Reply};
use tracing::warn;

/// A peer's wall clock: the time since the Unix epoch.
pub type WallClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Between two writes. A crash loses the changes of this time.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);

/// Whether the log has the patch now. An empty one is not proposed.
pub(crate) async fn commit(replica: &Replica, patch: PatchDocument, author: &str) -> bool {
    if patch.set.is_empty() && patch.delete.is_empty() {
        return true;
    }
    let outcome = replica.propose(Command::patch(patch, author)).await.map(|applied| applied.reply);
    let is_stored = matches!(outcome, Ok(Reply::Stored { .. } | Reply::Unchanged));
    if !is_stored && log_throttle::due(author, "unwritten").is_some() {
        warn!(?outcome, of = author, "checkpoints are not written to the log");
    }
    is_stored
}

/// The entries that were written between two versions of a document.
pub(crate) fn written<'a>(
    old: &'a Document,
    new: &'a Document,
) -> impl Iterator<Item = (&'a Arc<str>, &'a Entry)> {
    let changes = old.entries.differences(&new.entries, |old, new| old.bytes == new.bytes);
    changes.into_iter().filter_map(|change| Some((change.key, change.new?)))
}
