//! Failure detection, readiness, and the transfer of leadership to a healthy peer.

pub(crate) mod catch_up;
pub(crate) mod condition;
pub(crate) mod divergence;
pub(crate) mod monitor;
pub(crate) mod reports;
pub(crate) mod transfer;
