//! Chat completions: the format of most servers.

pub(crate) mod answer;
pub(crate) mod request;
