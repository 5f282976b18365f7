//! The store on disk: sled for log and vote, one file for the state snapshot, all of it sealed.
//!
//! sled 0.34's `flush` only starts write-back. To survive a power cut, each batch is followed by a sync of the files of large pages,
//! and then of the database file that refers to them. Large segments and chunked values make those files rare.

mod blobs;
mod database;
mod keys;
mod rewrite;
mod scrub;
pub(super) mod snapshot;

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use self::database::{BATCHES, OpenStore};
pub(crate) use self::database::{LogDamage, is_locked};
use self::keys::{META, after, check, checked, log_key, meta_key, parse_log_key};
use self::snapshot::SnapshotFile;
use super::lock::StoreLock;
use super::{
    Backend, Batches, Error, LOG_FOLDER, Record, Step, file_error, replace_file, try_writing,
};
use crate::common::secret::Keyring;

const CHUNK_BYTES: usize = 500 << 10;
/// Records that are resealed in one go.
const RESEAL_BYTES: usize = 8 << 20;
/// Purged chunks that one batch deletes, plus two for each key that it writes. sled syncs whenever it reads back a page that it has
/// just changed and evicted: deleting 10,000 records at once takes about 60 syncs, during which nothing is appended.
const PURGE_CHUNKS: usize = 16;

/// What must be free, beside twice what is to be written, before a database is opened again that found no room.
const FREE_BYTES_MIN: u64 = 1 << 20;
/// Wait before a database is looked at again that somebody else still has, or that is being opened.
const OPEN_RETRY_INTERVAL: Duration = Duration::from_millis(50);
const OPEN_ATTEMPTS_MAX: usize = 20;

/// A file that could not be written when the peer started: its path, and what belongs there.
pub(crate) type PendingFile = (PathBuf, Vec<u8>);

/// See the module.
pub(crate) struct Disk {
    directory: PathBuf,
    keyring: Arc<Keyring>,
    open: RwLock<Option<OpenStore>>,
    closed: AtomicBool,
    /// It took nothing the last time, or only a copy is open: the database is reopened before it is written again.
    stale: AtomicBool,
    /// Written before all else.
    pending_file: Mutex<Option<PendingFile>>,
    /// The number of the last batch that was acknowledged.
    written: AtomicU64,
    /// Records up to this index are purged, and not all deleted yet.
    purged: Mutex<Option<u64>>,
}

impl Disk {
    pub(crate) fn open(directory: &Path, keyring: Arc<Keyring>) -> Result<Self, Error> {
        Ok(Self::with_open(directory, keyring, OpenStore::new(directory)?))
    }

    /// Reads a copy of the database of a stopped peer, however damaged that is.
    pub(crate) fn salvage(
        directory: &Path,
        keyring: Arc<Keyring>,
        lock: &StoreLock,
    ) -> Result<(Self, Option<LogDamage>), Error> {
        let (copy, damage) = if lock.has_database() {
            OpenStore::salvage(directory)?
        } else {
            (OpenStore::empty(directory)?, Some(LogDamage::Truncated))
        };
        Ok((Self::with_open(directory, keyring, copy), damage))
    }

    fn with_open(directory: &Path, keyring: Arc<Keyring>, open: OpenStore) -> Self {
        Self {
            directory: directory.to_owned(),
            keyring,
            closed: AtomicBool::new(false),
            stale: AtomicBool::new(open.watermark.is_none()),
            pending_file: Mutex::default(),
            purged: Mutex::default(),
            written: AtomicU64::new(open.batches.load(Ordering::Relaxed)),
            open: RwLock::new(Some(open)),
        }
    }

    /// Opens it although the disk is full, read-only or failing, because the peer can still serve what it holds. Such a disk
    /// may already have rejected `pending_file`.
    pub(crate) fn open_or_copy(
        directory: &Path,
        keyring: Arc<Keyring>,
        pending_file: Option<PendingFile>,
    ) -> Result<Self, Error> {
        if pending_file.is_none() {
            match Self::open(directory, Arc::clone(&keyring)) {
                Err(error)
                    if error.is_transient()
                        && !error.is_damage()
                        && !error.is_locked()
                        && directory.join(LOG_FOLDER).join("db").exists() => {}
                opened => return opened,
            }
        }
        let disk = Self::with_open(directory, keyring, OpenStore::copy(directory)?);
        *disk.pending_file.lock() = pending_file;
        Ok(disk)
    }

    /// Nothing can be written as it is.
    pub(crate) fn is_stale(&self) -> bool {
        self.stale.load(Ordering::Acquire)
    }

    /// Reopens the database, once there is room for `bytes`. Until then what is open goes on being read.
    fn reopen(&self, bytes: usize) -> Result<(), Error> {
        let (directory, path) = (&self.directory, self.directory.join(LOG_FOLDER));
        // A new one would be made in its place.
        if !path.join("db").exists() {
            return Err(Error::Damaged { path });
        }
        let release_bytes = self.open.read().as_ref().map_or(0, OpenStore::release_bytes);
        let wanted = FREE_BYTES_MIN + 2 * bytes as u64 + release_bytes;
        let system = rustix::fs::statvfs(directory.as_path()).map_err(io::Error::from);
        let system = system.map_err(file_error("check the free space of", directory))?;
        if system.f_bavail.saturating_mul(system.f_frsize) < wanted {
            return Err(file_error("write", directory)(io::ErrorKind::StorageFull.into()));
        }
        try_writing(directory)?;
        let mut pending_file = self.pending_file.lock();
        if let Some((path, bytes)) = &*pending_file {
            replace_file(path, &[bytes])?;
            *pending_file = None;
        }
        self.replace_open(&mut self.open.write())
    }

    /// Closes the database, and opens its files again. They must hold every batch that was acknowledged.
    fn replace_open(&self, open: &mut Option<OpenStore>) -> Result<(), Error> {
        let directory = &self.directory;
        let path = directory.join(LOG_FOLDER);
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        if let Some(old) = &*open {
            old.release_file(directory)?;
        }
        drop(open.take());
        let mut opened = OpenStore::new(directory);
        for _ in 0..OPEN_ATTEMPTS_MAX {
            // A thread of the old one may hold it for a moment.
            if !opened.as_ref().is_err_and(Error::is_locked) {
                break;
            }
            std::thread::park_timeout(OPEN_RETRY_INTERVAL);
            opened = OpenStore::new(directory);
        }
        match opened {
            Ok(new)
                if new.batches.load(Ordering::Relaxed) < self.written.load(Ordering::Relaxed) =>
            {
                Err(Error::Damaged { path })
            }
            Ok(new) => {
                *open = Some(new);
                self.stale.store(false, Ordering::Release);
                Ok(())
            }
            Err(error) => {
                // Whoever reads meanwhile waits where there is no copy, either.
                *open = OpenStore::copy(directory).ok();
                Err(error)
            }
        }
    }

    /// What is open; waits while it is reopened.
    fn opened(&self) -> Result<RwLockReadGuard<'_, Option<OpenStore>>, Error> {
        loop {
            let guard = self.open.read();
            if self.closed.load(Ordering::Acquire) {
                return Err(Error::Closed);
            }
            if guard.is_some() {
                return Ok(guard);
            }
            drop(guard);
            std::thread::park_timeout(OPEN_RETRY_INTERVAL);
        }
    }

    /// Calls the database; a panic inside of it is an error, as it is one of the files.
    fn with<T>(
        &self,
        action: &'static str,
        call: impl FnOnce(&OpenStore) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let guard = self.opened()?;
        let open = guard.as_ref().ok_or(Error::Closed)?;
        self.guarded(action, || call(open))
    }

    fn guarded<T>(
        &self,
        action: &'static str,
        call: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let path = self.directory.join(LOG_FOLDER);
        match catch_unwind(AssertUnwindSafe(call)) {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(Failure::Sled(source))) => Err(Error::Database { action, path, source }),
            Ok(Err(Failure::Io(source))) => Err(Error::File { action, path, source }),
            Ok(Err(Failure::Ours(error))) => Err(error),
            Err(_panic) => Err(Error::Damaged { path }),
        }
    }

    fn seal(&self, what: &str, purpose: &[u8], plain: &[u8]) -> Result<Vec<u8>, Error> {
        let sealed = self.keyring.seal(purpose, plain);
        sealed.map_err(|source| Error::Sealed { what: what.to_owned(), source })
    }

    fn append(&self, edits: &mut Edits, index: u64, record: &[u8]) -> Result<(), Error> {
        let purpose = log_key(index, 0);
        let sealed = self.seal(&format!("log record {index}"), &purpose, record)?;
        let count = u32::try_from(sealed.len().div_ceil(CHUNK_BYTES)).unwrap_or(u32::MAX);
        for (chunk, data) in (0..).zip(sealed.chunks(CHUNK_BYTES)) {
            let key = log_key(index, chunk);
            let value = checked(&key, count, data);
            edits.insert(key, Some(value));
        }
        Ok(())
    }

    /// Reseals what was sealed with another secret than the first, so that the others can be given up once all peers
    /// have been started with this one in front.
    pub(crate) fn reseal(&self) -> Result<(), Error> {
        self.snapshot().reseal()?;
        let Some(mut next) = self.first_old()? else { return Ok(()) };
        tracing::info!("re-encrypting the log with the first secret");
        loop {
            let records = self.read(next, u64::MAX, RESEAL_BYTES)?;
            let Some((last, _)) = records.last() else { return Ok(()) };
            next = last.saturating_add(1);
            let append = |(index, record)| Step::Append { index, record };
            self.write(&records.into_iter().map(append).collect::<Vec<_>>())?;
        }
    }

    /// The first record that is not sealed with the first secret.
    fn first_old(&self) -> Result<Option<u64>, Error> {
        self.with("read", |open| {
            for item in open.database.range(log_key(0, 0)..vec![META]) {
                let (key, value) = item?;
                if let Some((index, 0)) = parse_log_key(&key)
                    && !self.keyring.is_current(check(&key, &value)?.1)
                {
                    return Ok(Some(index));
                }
            }
            Ok(None)
        })
    }

    fn snapshot(&self) -> SnapshotFile {
        SnapshotFile { path: self.directory.join("state"), keyring: Arc::clone(&self.keyring) }
    }
}

enum Failure {
    Sled(sled::Error),
    Io(io::Error),
    Ours(Error),
}

impl From<sled::Error> for Failure {
    fn from(error: sled::Error) -> Self {
        Self::Sled(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Ours(error)
    }
}

type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Deletes a range of log keys, of those stored and of those that the batch adds. It stops at the first whole record after
/// `chunks` stored keys. True if none is left.
fn delete(
    database: &sled::Db,
    edits: &mut Edits,
    range: std::ops::Range<Vec<u8>>,
    chunks: usize,
) -> Result<bool, sled::Error> {
    for (count, key) in database.range(range.clone()).keys().enumerate() {
        let key = key?;
        if count >= chunks && matches!(parse_log_key(&key), Some((_, 0))) {
            return Ok(false);
        }
        edits.insert(key.to_vec(), None);
    }
    edits.range_mut(range).for_each(|(_, value)| *value = None);
    Ok(true)
}

impl Disk {
    fn write_batch(&self, steps: &[Step]) -> Result<(), Error> {
        self.with("write", |open| {
            // A write to a copy in memory must never be acknowledged.
            let watermark = open
                .watermark
                .as_ref()
                .ok_or(io::Error::from(io::ErrorKind::ReadOnlyFilesystem))?;
            let mut edits = Edits::new();
            let mut purged = *self.purged.lock();
            for step in steps {
                match step {
                    Step::Append { index, record } => {
                        purged = purged.min(index.checked_sub(1));
                        self.append(&mut edits, *index, record)?;
                    }
                    Step::TruncateFrom(index) => {
                        delete(
                            &open.database,
                            &mut edits,
                            log_key(*index, 0)..vec![META],
                            usize::MAX,
                        )?;
                    }
                    Step::PurgeTo(index) => purged = purged.max(Some(*index)),
                    Step::Meta { name, value } => {
                        let key = meta_key(name);
                        let value = checked(&key, 1, value);
                        edits.insert(key, Some(value));
                    }
                }
            }
            let chunks = PURGE_CHUNKS + 2 * edits.len();
            if let Some(last) = purged
                && delete(&open.database, &mut edits, log_key(0, 0)..after(last), chunks)?
            {
                purged = None;
            }
            let number = open.batches.fetch_add(1, Ordering::Relaxed) + 1;
            let key = meta_key(BATCHES);
            let value = checked(&key, 1, &number.to_be_bytes());
            edits.insert(key, Some(value));
            let mut batch = sled::Batch::default();
            for (key, value) in edits {
                match value {
                    Some(value) => batch.insert(key, value),
                    None => batch.remove(key),
                }
            }
            open.apply(batch)?;
            open.blobs.sync()?;
            open.database.flush()?;
            open.file.sync_data()?;
            watermark.note(number)?;
            self.written.store(number, Ordering::Relaxed);
            *self.purged.lock() = purged;
            Ok(())
        })
    }
}

impl Backend for Disk {
    /// What fails may have been written in part, or whole: it can be repeated.
    fn write(&self, steps: &[Step]) -> Result<(), Error> {
        if self.is_stale() {
            self.reopen(steps.iter().map(Step::bytes).sum())?;
        }
        self.write_batch(steps).map_err(|error| match error {
            Error::Closed => Error::Closed,
            error => {
                self.stale.store(true, Ordering::Release);
                match error {
                    // It gave up while it wrote: what is on disk is seen when it is opened again.
                    Error::Damaged { path } => {
                        file_error("write", &path)(io::Error::other("the storage engine failed"))
                    }
                    error => error,
                }
            }
        })
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Record>, Error> {
        self.with("read", |open| {
            let mut records = Vec::new();
            let mut sealed = Vec::new();
            let mut bytes = 0;
            if from >= to {
                return Ok(records);
            }
            for item in open.database.range(log_key(from, 0)..log_key(to, 0)) {
                let (key, value) = item?;
                let corrupt = || Error::Corrupt { what: format!("log record at {key:02x?}") };
                let (index, chunk) = parse_log_key(&key).ok_or_else(corrupt)?;
                let (count, data) = check(&key, &value)?;
                if sealed.len() != usize::try_from(chunk).unwrap_or(usize::MAX) * CHUNK_BYTES {
                    return Err(corrupt().into());
                }
                sealed.extend_from_slice(data);
                if chunk.saturating_add(1) < count {
                    continue;
                }
                let opened = self.keyring.open(&log_key(index, 0), &sealed);
                let what = format!("log record {index}");
                let record = opened.map_err(|source| Error::Sealed { what, source })?;
                sealed.clear();
                bytes += record.len();
                records.push((index, record));
                if bytes >= bytes_max {
                    break;
                }
            }
            Ok(records)
        })
    }

    fn last(&self) -> Result<Option<u64>, Error> {
        self.with("read", |open| {
            let last = open.database.range(log_key(0, 0)..vec![META]).keys().next_back();
            Ok(last.transpose()?.and_then(|key| parse_log_key(&key)).map(|(index, _)| index))
        })
    }

    fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        self.with("read", |open| {
            let key = meta_key(name);
            let value = open.database.get(&key)?;
            let value = value.map(|value| check(&key, &value).map(|(_, data)| data.to_vec()));
            Ok(value.transpose()?)
        })
    }

    fn save_state(&self, state: &[u8], records: Batches<'_>) -> Result<(), Error> {
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::Closed);
        }
        self.snapshot().save(state, records)
    }

    fn load_state(&self) -> Result<Batches<'static>, Error> {
        self.snapshot().read()
    }

    fn verify_log(&self) -> Result<(), Error> {
        self.verify()
    }

    fn rewrite_log(&self, first: u64) -> Result<(), Error> {
        self.rebuild(first)
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        let Some(open) = self.open.write().take() else { return };
        let file = open.file.try_clone();
        drop(open);
        if !self.is_stale() && file.and_then(|file| file.sync_data()).is_ok() {
            drop(rewrite::note_clean_close(&self.directory));
        }
    }
}

#[cfg(test)]
mod tests;
