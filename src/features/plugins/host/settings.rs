//! What the operator gives a guest, and how much it may take.

use std::time::Duration;

use crate::Mount;

/// The bounds of one pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Limits {
    /// How long one call may compute, sleep and wait for files. Waiting for a body or for the core does not count.
    pub call_time: Duration,
    /// Linear memory of one instance.
    pub memory_bytes: usize,
    /// Instances, and so requests in flight.
    pub instances: usize,
    /// Requests that may wait for an instance; more are refused.
    pub queue: usize,
    /// How long a request waits in the queue.
    pub queue_time: Duration,
    /// How much of one body a guest may read, and how much it may write.
    pub body_bytes: usize,
}

/// The configuration of one pool.
pub struct Settings {
    /// Of the middleware, for logs.
    pub name: String,
    /// What `get_config` gives.
    pub config: Vec<u8>,
    /// The guest's whole environment.
    pub envs: Vec<(String, String)>,
    /// The guest's whole file system.
    pub mounts: Vec<Mount>,
    pub limits: Limits,
    /// Whether a failed call leaves the message as it was. Costs a copy of the headers where a guest changes them.
    pub restores: bool,
}

impl Settings {
    /// For a store in which no guest runs.
    pub(crate) fn empty() -> Self {
        Self {
            name: String::new(),
            config: Vec::new(),
            envs: Vec::new(),
            mounts: Vec::new(),
            limits: Limits {
                call_time: Duration::ZERO,
                memory_bytes: 0,
                instances: 0,
                queue: 0,
                queue_time: Duration::ZERO,
                body_bytes: 0,
            },
            restores: false,
        }
    }
}
