//! Amazon Bedrock's Converse API, and the framing of its streams.

pub(crate) mod answer;
mod content;
pub(crate) mod frames;
pub(crate) mod request;
pub(crate) mod rules;
