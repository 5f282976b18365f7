//! What the service `ai` and the middlewares of the AI gateway share. Formats are the business of `pontoon-ai-formats`.

pub mod body;
pub mod budget;
pub(crate) mod cache;
pub mod cache_shard;
pub(crate) mod caller;
pub mod credentials;
pub mod gateway;
pub mod keys;
pub(crate) mod meter;
pub mod middleware;
pub mod peers;
pub(crate) mod price;
pub(crate) mod provider;
pub mod service;
pub(crate) mod statistics;
pub(crate) mod stream_filter;
pub(crate) mod targets;
pub(crate) mod telemetry;
