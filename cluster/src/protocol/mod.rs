//! The values that peers exchange and store, and their encoding.

pub(crate) mod abridging;
pub(crate) mod codec;
pub(crate) mod runtime;
pub(crate) mod snapshot_data;
#[cfg(test)]
mod state_tests;
pub(crate) mod status;
pub(crate) mod types;
