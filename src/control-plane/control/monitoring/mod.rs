//! What operators see of all peers: metrics, traffic, requests and failures.

pub(crate) mod data_size;
pub mod failing;
pub mod metrics;
pub mod record_limits;
pub mod requests;
pub mod traffic;
