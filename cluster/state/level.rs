//! The feature level: what peers of two releases may use while they are in one cluster.
//!
//! Each peer reports the level that its release understands. Once all members have reported a higher one than the
//! cluster's, the leader raises that through the log; it never falls. A kind of command, or a call between peers, that
//! came with a level is used only from there on, so that a rolling upgrade never gives a peer what it cannot read.

use super::command::Operation;

/// What this release understands.
///
/// | level | release | adds |
/// |---|---|---|
/// | 1 | 0.1 | documents |
/// | 2 | format 1 | levels, joining and leaving, learned sessions |
/// | 3 | format 2 | what people wrote has a history of its own, with the time of the wall clock; idempotency keys outlast a leap of that clock |
/// | 4 | format 3 | the cluster id, the running hash, revisions that differ between histories; a history of drained servers and of the membership; records |
///
/// What a release adds has one level, however many things it is; name them here.
pub const OWN: u32 = 4;

/// From this level on people's changes and those of providers are remembered apart, each with the time that the leader's wall
/// clock showed. Before, all peers have to keep what older releases keep.
pub(crate) const APART: u32 = 3;

/// From this level on idempotency keys age only by time that a leader has seen pass.
pub const LEAPS: u32 = 3;

/// From this level on a cluster has a [`crate::Lineage`] and a running hash.
pub const LINEAGE: u32 = 4;

/// From this level on the history has drained servers and the membership.
pub(crate) const OPERATIONS: u32 = 4;

/// A peer whose release understands this level serves pre-votes, leadership transfers and paced streams.
pub const STREAMS: u32 = 4;

/// From this level on there are [`crate::records`].
pub const RECORDS: u32 = 4;

/// The level from which on an operation may be proposed.
pub fn needed(operation: &Operation) -> u32 {
    match operation {
        Operation::Put(_) | Operation::Patch(_) | Operation::Restore(_) => 1,
        Operation::RaiseLevel(_) | Operation::Learn(_) => 2,
        Operation::Records(_) => RECORDS,
    }
}
