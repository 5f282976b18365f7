//! The control loops: providers to the log, the log to the plan.

pub mod acme;
pub mod admission;
pub mod advice;
pub mod cluster;
pub mod documents;
pub mod failing;
pub mod follow;
pub mod internal;
pub mod lag;
pub mod leader;
pub mod maintenance;
pub mod members;
pub mod metrics;
pub mod ocsp;
pub mod orphaned_documents;
pub mod peer_problems;
pub(crate) mod publish;
pub mod record_limits;
pub mod requests;
pub mod ring;
pub mod servers;
pub mod sessions;
pub mod stale_files;
pub mod tickets;
pub mod traffic;
