//! Keeps other processes away from a store whose database this process has not opened.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::{Error, LOG_FOLDER, file_error};

/// This is the lock that sled takes on its file. If that file is lost, the data directory is locked instead.
pub(crate) struct StoreLock {
    file: File,
    has_database: bool,
}

impl StoreLock {
    /// If another process holds the lock, it fails with an error for which [`Error::is_locked`] holds.
    pub(crate) fn acquire(directory: &Path) -> Result<Self, Error> {
        let folder = directory.join(LOG_FOLDER);
        let database = folder.join("db");
        let has_database = !is_lost(&folder) && !is_lost(&database);
        let path = if has_database { database.as_path() } else { directory };
        let file = lock(path).map_err(file_error("lock", path))?;
        Ok(Self { file, has_database })
    }

    pub(crate) fn has_database(&self) -> bool {
        self.has_database
    }
}

impl Drop for StoreLock {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started shares the descriptor.
        drop(self.file.unlock());
    }
}

/// A path that cannot be examined, or that lies behind a link to a missing volume, may still hold an intact log.
fn is_lost(path: &Path) -> bool {
    path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
        && path.parent().is_some_and(Path::is_dir)
}

fn lock(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    file.try_lock()?;
    // A running peer replaces its file after a failed write, and then locks the new one.
    if file.metadata()?.ino() != fs::metadata(path)?.ino() {
        return Err(ErrorKind::WouldBlock.into());
    }
    Ok(file)
}
