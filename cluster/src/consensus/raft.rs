//! The handle of openraft, and the calls on it that several components make.

use std::sync::Arc;

use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use pontoon_state::command::Outcome;

use crate::protocol::types::{Encoded, RaftMetrics, StoredMembership, Types};
use crate::storage::state_machine::StateMachine;

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

/// Reads from what Raft has published last.
pub(crate) fn observe<T>(raft: &Raft, read: impl FnOnce(&RaftMetrics) -> T) -> T {
    read(&raft.metrics().borrow_watched())
}

/// The newest membership in this peer's log, committed or not.
pub(crate) fn membership(raft: &Raft) -> Arc<StoredMembership> {
    observe(raft, |metrics| Arc::clone(&metrics.membership_config))
}

/// Waits until `holds` is true of what Raft publishes; false if Raft ends first.
pub(crate) async fn wait_until(raft: &Raft, holds: impl Fn() -> bool) -> bool {
    let mut changes = raft.metrics();
    while !holds() {
        if changes.changed().await.is_err() {
            return false;
        }
    }
    true
}

/// The index that a linearizable read must see, once a quorum has confirmed this leader. The reader waits until it has
/// applied that itself, so a follower does not wait for the leader's disk.
pub(crate) async fn read_index(raft: &Raft) -> Option<u64> {
    let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.ok()?;
    Some(linearizer.read_log_id().index())
}

/// This peer does not lead, and has appended nothing.
pub(crate) struct NotLeader;

/// Appends a proposal, and waits until it is applied. None: its outcome is unknown.
pub(crate) async fn write(raft: &Raft, proposal: Encoded) -> Result<Option<Outcome>, NotLeader> {
    match raft.client_write(proposal).await {
        Ok(response) => Ok(response.data),
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => Err(NotLeader),
        Err(_) => Ok(None),
    }
}
