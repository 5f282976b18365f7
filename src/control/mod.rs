//! The control loops: providers to the log, the log to the plan.

pub(crate) mod acme;
pub(crate) mod ai;
pub(crate) mod cluster;
pub(crate) mod documents;
pub(crate) mod follow;
pub(crate) mod internal;
pub(crate) mod leader;
pub(crate) mod leftovers;
pub(crate) mod numbers;
pub(crate) mod ocsp;
pub(crate) mod plugins;
pub(crate) mod publish;
pub(crate) mod servers;
pub(crate) mod sessions;
mod shares;
pub(crate) mod sync;
pub(crate) mod tickets;
pub(crate) mod traffic;
