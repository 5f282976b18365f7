//! openraft's traits for our types.

pub(crate) mod changes;
pub(crate) mod log;
pub(crate) mod network;
pub(crate) mod openings;
pub(crate) mod recovery;
pub(crate) mod reigns;
pub(crate) mod state_machine;
#[cfg(test)]
mod tests;

use std::io::Cursor;

use bytes::Bytes;
use pontoon_state::command::Outcome;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A proposal as it stands in the log: encoded once, by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Encoded(pub(crate) Bytes);

// openraft asks for serde on what it carries; what we store and send is protobuf.
impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<u8>::deserialize(deserializer).map(|bytes| Self(bytes.into()))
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
        Entry = openraft::Entry<Self>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type RaftEntry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<u64>;
/// That of an entry, of whichever leader.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(openraft::CommittedLeaderId::new(term, 0), index)
}

pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type StorageError = openraft::StorageError<u64>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, Peer>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, Peer>;
