//! Google's Gemini API.

pub(crate) mod adapt;
pub(crate) mod answer;
pub(crate) mod client_request;
pub(crate) mod embeddings;
pub(crate) mod request;
