//! What all other crates build on: runtimes, tasks, time, and small helpers.

pub mod backoff;
pub mod clock;
pub mod core_local;
pub mod cores;
pub mod date;
pub mod hashed;
pub mod hex;
pub mod host;
pub mod html;
pub mod log_throttle;
pub mod lookups;
pub mod memory;
pub mod parent_domains;
pub mod percent;
pub mod prefetch;
pub mod recent;
pub mod sequence;
pub mod state_file;
pub mod task;
pub mod timer;
pub mod waits;
pub mod wildcard;
pub mod words;
