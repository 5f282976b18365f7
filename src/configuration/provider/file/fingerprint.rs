//! The metadata of a file, which shows without a read that it is unchanged.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use pontoon_base::clock;

/// A file that was modified this recently may change again without a new modification time.
const MTIME_GRANULARITY: Duration = Duration::from_secs(1);

/// The metadata that changes when a file does. Take it before reading the file, so that a write in between is noticed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    device: u64,
    inode: u64,
    size: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl Fingerprint {
    /// `None` if the metadata is unavailable, or the file has only just changed. Symbolic links are followed.
    pub(super) fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let age = clock::now().checked_sub(modified)?;
        (age > MTIME_GRANULARITY).then(|| Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            size: metadata.size(),
            modified: (metadata.mtime(), metadata.mtime_nsec()),
            changed: (metadata.ctime(), metadata.ctime_nsec()),
        })
    }
}
