//! The control loops: providers to the log, the log to the plan.

pub mod acme;
pub mod cluster;
pub mod documents;
pub mod follow;
pub mod internal;
pub mod leader;
mod limit_shares;
pub mod limit_sync;
pub mod metrics;
pub mod ocsp;
pub mod orphaned_documents;
pub(crate) mod publish;
pub mod servers;
pub mod sessions;
pub mod tickets;
pub mod traffic;
