//! Checks the files of an open database, and replaces damaged ones by what can still be read from memory.

use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::database::{OpenStore, open_database};
use super::keys::{check, log_key};
use super::{Disk, Failure};
use crate::storage::memory_copy::MemoryCopy;
use crate::storage::watermark::{self, Watermark};
use crate::storage::{Error, LOG_FOLDER, evict_from_cache, file_error};

/// A larger database is not copied into memory. It also exceeds sled's cache, so reading its records reads its file.
const COPY_BYTES_MAX: u64 = 64 << 20;
/// A write that takes longer postpones the check, because waiting for the lock would block all readers too.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

fn check_values(database: &sled::Db) -> Result<(), Failure> {
    for item in database.iter() {
        let (key, value) = item?;
        check(&key, &value)?;
    }
    Ok(())
}

impl Disk {
    /// Fails if another peer or the next start would find the log damaged.
    pub(super) fn verify(&self) -> Result<(), Error> {
        let folder = self.directory.join(LOG_FOLDER);
        let path = folder.join("db");
        let mut file = File::open(&path).map_err(file_error("open", &path))?;
        evict_from_cache(&file);
        self.with("read", |open| check_values(&open.database))?;
        if file.metadata().is_ok_and(|metadata| metadata.len() > COPY_BYTES_MAX) {
            return Ok(());
        }
        // This fills the cache again, so that writes need not wait for the disk during the copy.
        io::copy(&mut file, &mut io::sink()).map_err(file_error("read", &path))?;
        let Some((copy, written)) = self.consistent_copy(&folder)? else { return Ok(()) };
        let is_whole = match open_database(&copy.folder) {
            Ok((database, batches)) => {
                let checked = catch_unwind(AssertUnwindSafe(|| check_values(&database)));
                batches >= written && matches!(checked, Ok(Ok(())))
            }
            // A lack of room for the copy says nothing about the original.
            Err(error) => !error.is_damage(),
        };
        if is_whole { Ok(()) } else { Err(Error::Damaged { path: folder }) }
    }

    /// A copy of the files, and the batch that it must have. `None` if the disk is busy or there is no room for it.
    fn consistent_copy(&self, folder: &Path) -> Result<Option<(MemoryCopy, u64)>, Error> {
        let Some(_exclusive) = self.open.try_write_for(LOCK_TIMEOUT) else { return Ok(None) };
        if self.is_stale() {
            return Ok(None);
        }
        let written = self.written.load(Ordering::Relaxed);
        Watermark::compare(&self.directory.join(watermark::FILE), written, folder)?;
        Ok(MemoryCopy::of_locked_database(folder).ok().map(|copy| (copy, written)))
    }

    /// Replaces the database by a new one with the records from `first` on, and all other values.
    pub(super) fn rebuild(&self, first: u64) -> Result<(), Error> {
        let folder = self.directory.join(LOG_FOLDER);
        let new = folder.with_extension("new");
        let old = folder.with_extension("old");
        let mut open = self.open.write();
        let source = open.as_ref().ok_or(Error::Closed)?;
        for leftover in [&new, &old] {
            drop(fs::remove_dir_all(leftover));
        }
        if let Err(error) = self.guarded("copy", || copy_values(source, &new, first)) {
            drop(fs::remove_dir_all(&new));
            return Err(error);
        }
        // A crash between the renames leaves no log, which the next start finds to be damage, as it would have before.
        drop(fs::rename(&folder, &old));
        self.stale.store(true, Ordering::Release);
        fs::rename(&new, &folder).map_err(file_error("replace", &folder))?;
        Watermark::reset(&self.directory.join(watermark::FILE))?;
        let reopened = self.replace_open(&mut open);
        drop(fs::remove_dir_all(&old));
        reopened
    }
}

fn copy_values(source: &OpenStore, folder: &Path, first: u64) -> Result<(), Failure> {
    let (database, _) = open_database(folder)?;
    for item in source.database.range(log_key(first, 0)..) {
        let (key, value) = item?;
        check(&key, &value)?;
        database.insert(key, value)?;
    }
    database.flush()?;
    super::blobs::Blobs::of_database(folder).sync()?;
    for name in ["db", "conf", ""] {
        File::open(folder.join(name))?.sync_all()?;
    }
    Ok(())
}
