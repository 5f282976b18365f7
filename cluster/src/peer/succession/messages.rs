//! The messages between two processes of one peer: protobuf, each after its length. The processes are of different releases, so
//! fields are only added.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use crate::protocol::codec::proto;

/// From the old process. A call that is neither a proposal nor a wait is a linearizable read.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    /// Of a call; 0 if this only reports `revision`.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    /// In the first request that of its state, and then that of its plan.
    #[prost(uint64, tag = "2")]
    pub(super) revision: u64,
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(super) proposal: Option<Bytes>,
    #[prost(message, optional, tag = "4")]
    pub(super) wait: Option<Wait>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Wait {
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    #[prost(uint64, tag = "2")]
    pub(super) timeout_ms: u64,
    #[prost(bool, tag = "3")]
    pub(super) skip_troubled: bool,
}

/// From the successor.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Response {
    /// Of the call; 0 if this only carries `update`.
    #[prost(uint64, tag = "1")]
    pub(super) id: u64,
    /// Includes the effect of the call.
    #[prost(message, optional, tag = "2")]
    pub(super) update: Option<Update>,
    #[prost(message, optional, tag = "3")]
    pub(super) outcome: Option<proto::Outcome>,
    /// The call has failed without an effect.
    #[prost(bool, tag = "4")]
    pub(super) is_rejected: bool,
    /// Whether each peer has applied the revision of a [`Wait`].
    #[prost(btree_map = "string, bool", tag = "5")]
    pub(super) peers: BTreeMap<String, bool>,
}

/// The changes since the previous update.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Update {
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    /// It lists all that exists, and the mirror deletes the rest.
    #[prost(bool, tag = "2")]
    pub(super) is_complete: bool,
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) documents: BTreeMap<String, Changes>,
    #[prost(string, repeated, tag = "4")]
    pub(super) deleted_documents: Vec<String>,
    /// By the number of their kind.
    #[prost(btree_map = "uint32, message", tag = "5")]
    pub(super) records: BTreeMap<u32, Changes>,
    /// Why the successor must not take traffic.
    #[prost(string, optional, tag = "6")]
    pub(super) trouble: Option<String>,
    /// A peer that is removed from these loses its relayed connections. Empty if they are unknown.
    #[prost(string, repeated, tag = "7")]
    pub(super) members: Vec<String>,
}

/// Of one document, or one kind of records.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Changes {
    /// Of a document.
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    #[prost(message, repeated, tag = "2")]
    pub(super) written: Vec<proto::StoredRecord>,
    #[prost(string, repeated, tag = "3")]
    pub(super) deleted: Vec<String>,
    /// In a complete update: the keys whose values the mirror already has, in order.
    #[prost(string, repeated, tag = "4")]
    pub(super) unchanged: Vec<String>,
}

/// The state of a standalone proxy, in the encoding of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Export {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) head: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) batches: Vec<Bytes>,
}

pub(super) async fn write(writer: &mut OwnedWriteHalf, message: impl Message) -> io::Result<()> {
    let bytes = message.encode_to_vec();
    writer.write_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?).await?;
    writer.write_all(&bytes).await
}

pub(super) async fn read<M: Message + Default>(reader: &mut OwnedReadHalf) -> io::Result<M> {
    let mut bytes = vec![0; reader.read_u32().await? as usize];
    reader.read_exact(&mut bytes).await?;
    M::decode(bytes.as_slice()).map_err(io::Error::other)
}
