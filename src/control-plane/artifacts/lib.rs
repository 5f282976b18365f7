//! Files that are too large for the Raft log, such as plugins, rule sets and databases. The log names them by their SHA-256, and
//! peers copy them from each other.

pub mod archive;
pub mod backup;
mod error;
mod installed;
mod store;

use std::time::Duration;

use pontoon_base::backoff::Backoff;

pub use error::Error;
pub use installed::{Slot, Upload};
pub use store::{Artifacts, BYTES_MAX, Digest, Source, read, read_within};

/// Between two attempts to load an artifact: each may download megabytes.
pub const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));

/// Runs hashing, unpacking or compiling on a blocking thread.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await?
}
