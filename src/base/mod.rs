//! What all other crates build on: runtimes, tasks, time, and small helpers.

pub(crate) mod backoff;
pub(crate) mod clock;
pub(crate) mod cores;
pub(crate) mod hashed;
pub(crate) mod hex;
pub(crate) mod log_throttle;
pub(crate) mod parent_domains;
pub(crate) mod percent;
pub(crate) mod task;
pub(crate) mod timer;
pub(crate) mod wildcard;
