//! openraft's traits for our types.

pub(crate) mod changes;
pub(crate) mod log;
pub(crate) mod network;
pub(crate) mod recovery;
pub(crate) mod replicated;
pub(crate) mod running_hash;
pub(crate) mod runtime;
pub(crate) mod snapshot_data;
pub(crate) mod snapshot_transfer;
pub(crate) mod state_machine;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::type_config::alias;
use pontoon_state::command::Outcome;
use serde::{Deserialize, Serialize};

use self::state_machine::StateMachine;

/// A proposal as it stands in the log: encoded once, by the leader.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Encoded(pub(crate) Bytes);

/// openraft logs entries, and proposals hold private keys.
impl fmt::Display for Encoded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes", self.0.len())
    }
}

impl fmt::Debug for Encoded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

/// A peer as the membership knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) name: String,
    /// `host:port` of its peer port.
    pub(crate) address: String,
}

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Encoded,
        R = Option<Outcome>,
        NodeId = u64,
        Node = Peer,
        AsyncRuntime = runtime::Runtime,
);

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<Types>;
pub(crate) type RaftEntry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
pub(crate) type Snapshot = alias::SnapshotOf<Types, snapshot_data::SnapshotData>;

/// The id of the entry that `leader` appended at `index` in `term`.
pub(crate) fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    LogId::new(alias::LeaderIdOf::<Types> { term, node_id: leader }, index)
}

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
