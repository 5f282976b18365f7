//! What the service `ai` and the middlewares of the AI gateway share. Formats are the business of `pontoon-ai`.

pub(crate) mod accounts;
pub(crate) mod body;
pub(crate) mod budget;
pub(crate) mod cache;
pub(crate) mod cache_shard;
pub(crate) mod caller;
pub(crate) mod credentials;
pub(crate) mod gateway;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod meter;
pub(crate) mod middleware;
pub(crate) mod peers;
pub(crate) mod price;
pub(crate) mod provider;
pub(crate) mod service;
pub(crate) mod statistics;
pub(crate) mod stream_filter;
pub(crate) mod targets;
pub(crate) mod telemetry;
