//! Options, clocks, timeouts, metrics and encryption, which all other modules use.

pub(crate) mod frames;
pub(crate) mod host;
pub(crate) mod metrics;
pub(crate) mod options;
pub(crate) mod peer_clocks;
pub(crate) mod secret;
pub(crate) mod time_bounds;
pub(crate) mod timestamps;
pub(crate) mod timing;
