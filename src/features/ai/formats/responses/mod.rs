//! The Responses API, without the state that its provider keeps.

pub(crate) mod answer;
pub(crate) mod request;
