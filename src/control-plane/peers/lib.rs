//! What components need to work with other peers outside the Raft log: typed calls, a hash ring, and this peer's lag.

mod codec;
pub mod lag;
mod missing;
pub mod ring;
mod topic;

pub use codec::Codec;
pub use missing::{Gathered, MissingPeers};
pub use topic::{LeaderError, Topic};
