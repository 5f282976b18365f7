//! Anthropic's Messages API.

pub(crate) mod answer;
pub(crate) mod request;
mod schema;
