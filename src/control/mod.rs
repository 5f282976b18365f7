//! The control loops: providers to the log, the log to the plan.

pub(crate) mod acme;
pub(crate) mod cluster;
pub(crate) mod documents;
pub(crate) mod follow;
pub(crate) mod internal;
pub(crate) mod leader;
mod limit_shares;
pub(crate) mod limit_sync;
pub(crate) mod metrics;
pub(crate) mod ocsp;
pub(crate) mod orphaned_documents;
pub(crate) mod publish;
pub(crate) mod servers;
pub(crate) mod sessions;
pub(crate) mod tickets;
pub(crate) mod traffic;
