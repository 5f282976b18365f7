//! What the service `ai` and the middlewares of the AI gateway share. Formats are the business of `pontoon-ai`.

pub(crate) mod body;
pub(crate) mod budget;
pub(crate) mod cache;
pub(crate) mod caller;
pub(crate) mod credentials;
pub(crate) mod filter;
pub(crate) mod gateway;
pub(crate) mod keys;
pub(crate) mod meter;
pub(crate) mod price;
pub(crate) mod provider;
pub(crate) mod report;
pub(crate) mod shard;
pub(crate) mod statistics;
pub(crate) mod targets;
