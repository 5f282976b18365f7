//! What only the leader runs, and when it hands over to another voter.

pub mod handover;
pub mod leader;
