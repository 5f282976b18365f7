//! The types with which openraft is instantiated.

use std::fmt;

use bytes::Bytes;
use openraft::type_config::alias;
use pontoon_state::command::Outcome;
use serde::{Deserialize, Serialize};

use super::{runtime, snapshot_data};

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
