//! This peer as a member of the cluster: its start, join tokens, and problems between peers.

pub mod admission;
pub mod cluster;
pub mod members;
pub mod peer_problems;
