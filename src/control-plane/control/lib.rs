//! The control loops, grouped by job.

pub mod documents;
pub mod leadership;
pub mod membership;
pub mod monitoring;
pub mod overlay;
pub mod plan;
pub mod providers;
mod sealing;
pub mod sessions;
pub mod tls;
