//! Fitness: how well a peer serves the clients that arrive at each of its addresses.
//!
//! `monitor.rs` gathers the signals. `decision.rs` turns them and the other peers' reports into this peer's verdicts, without I/O.
//! Heartbeats carry the verdicts, and `ranking.rs` compares them, so peers with the same reports steer clients alike.

mod damping;
mod decision;
pub(crate) mod drain;
pub(crate) mod endpoint;
mod interfaces;
pub(crate) mod monitor;
pub(crate) mod networks;
mod prober;
mod ranking;
mod reachability;
pub(crate) mod report;
#[cfg(test)]
mod simulation;
pub(crate) mod status;
pub(crate) mod upstreams;
mod visitors;

pub(crate) use report::{Grade, Report};
