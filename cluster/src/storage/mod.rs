//! Durable storage of a peer: its identity, Raft log, vote, state machine and snapshot.
//!
//! [`Backend`] has two implementations: on disk ([`disk`]) and, for tests and the simulation, in memory.

pub(crate) mod aside;
pub(crate) mod disk;
#[cfg(test)]
pub(crate) mod full;
pub(crate) mod identity;
pub(crate) mod last_known;
pub(crate) mod lock;
pub(crate) mod log;
pub(crate) mod memory;
mod memory_copy;
pub(crate) mod replacement;
pub(crate) mod replicated;
pub(crate) mod running_hash;
pub(crate) mod salvage;
pub(crate) mod standalone;
pub(crate) mod state_machine;
#[cfg(test)]
mod tests;
pub(crate) mod watermark;
pub(crate) mod writer;

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use crate::common::secret;

/// The folder of the log in a data directory.
pub(crate) const LOG_FOLDER: &str = "log";

/// A large file is synced in steps: one long sync would delay those of the log.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// Parts of a state snapshot, made or read one at a time.
pub type Batches<'a> = Box<dyn Iterator<Item = Result<Vec<u8>, Error>> + 'a>;

/// A record of the log: its index, and its bytes.
pub type Record = (u64, Vec<u8>);

/// One step of a batch. Steps are carried out in order; a batch happens whole or not at all.
#[derive(Debug, Clone)]
pub enum Step {
    Append {
        index: u64,
        record: Vec<u8>,
    },
    /// Deletes this index and all after it.
    TruncateFrom(u64),
    /// Deletes all up to this index, now or with later writes.
    PurgeTo(u64),
    Meta {
        name: String,
        value: Vec<u8>,
    },
}

impl Step {
    /// The size of what it writes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Append { record, .. } => record.len(),
            Self::Meta { value, .. } => value.len(),
            Self::TruncateFrom(_) | Self::PurgeTo(_) => 0,
        }
    }
}

/// Why the store failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file could not be read or written.
    #[error("cannot {action} `{}`", .path.display())]
    File {
        /// What was attempted.
        action: &'static str,
        /// Which file.
        path: PathBuf,
        /// Why it failed.
        #[source]
        source: std::io::Error,
    },
    /// The database could not be opened, read or written.
    #[error("cannot {action} the database in `{}`", .path.display())]
    Database {
        /// What was attempted.
        action: &'static str,
        /// Where it is.
        path: PathBuf,
        /// Why it failed.
        #[source]
        source: sled::Error,
    },
    /// The database is so damaged that its library gave up.
    #[error("the database in `{}` is corrupt", .path.display())]
    Damaged {
        /// Where it is.
        path: PathBuf,
    },
    /// A checksum does not match, or a part is missing.
    #[error("{what} is corrupt")]
    Corrupt {
        /// What does not match.
        what: String,
    },
    /// Written by a release that this one does not understand.
    #[error("{0}")]
    Newer(String),
    /// It cannot be unsealed.
    #[error("cannot decrypt {what}")]
    Sealed {
        /// What was sealed.
        what: String,
        /// Why it does not open.
        #[source]
        source: secret::Error,
    },
    /// This peer is shutting down.
    #[error("the store is closed")]
    Closed,
}

impl Error {
    /// Another process has the database open.
    pub(crate) fn is_locked(&self) -> bool {
        self.io_kind() == Some(ErrorKind::WouldBlock)
    }

    fn io_kind(&self) -> Option<ErrorKind> {
        self.io_error().map(std::io::Error::kind)
    }

    fn io_error(&self) -> Option<&std::io::Error> {
        match self {
            Self::File { source, .. } | Self::Database { source: sled::Error::Io(source), .. } => {
                Some(source)
            }
            _ => None,
        }
    }

    /// The process lacks descriptors or memory, which says nothing about the files.
    pub(crate) fn is_exhaustion(&self) -> bool {
        use rustix::io::Errno;

        let errno = self.io_error().and_then(Errno::from_io_error);
        matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
    }

    /// The files do not hold what was written to them.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Corrupt { .. } => true,
            Self::Database { source: sled::Error::Io(source), .. } => matches!(
                source.kind(),
                ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::NotFound
            ),
            Self::Database { .. } => true,
            Self::File { .. } | Self::Newer(_) | Self::Sealed { .. } | Self::Closed => false,
        }
    }

    /// The disk did not take it, as when it is full: tried again, it may.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::File { .. } | Self::Database { .. })
    }

    /// There is no room, or the disk can only be read.
    pub(crate) fn is_disk_full(&self) -> bool {
        use ErrorKind::{FileTooLarge, QuotaExceeded, ReadOnlyFilesystem, StorageFull};

        matches!(
            self.io_kind(),
            Some(StorageFull | QuotaExceeded | ReadOnlyFilesystem | FileTooLarge)
        )
    }

    /// With what led to it.
    pub(crate) fn with_sources(&self) -> String {
        match self {
            // The library shows an error of the system as programmers see it.
            Self::Database { source: sled::Error::Io(cause), .. } => format!("{self}: {cause}"),
            _ => std::error::Error::source(self)
                .map_or_else(|| self.to_string(), |cause| format!("{self}: {cause}")),
        }
    }
}

fn file_error(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error {
    let path = path.to_owned();
    move |source| Error::File { action, path, source }
}

/// Fails if no file can be written and synced in `directory`.
fn try_writing(directory: &Path) -> Result<(), Error> {
    let trial = directory.join("trial");
    replace_file(&trial, &[&[0; 4096]])?;
    fs::remove_file(&trial).map_err(file_error("remove", &trial))
}

/// Has the next read of `file` return what is on the disk, instead of what the kernel remembers.
fn evict_from_cache(file: &File) {
    _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Writes a file so that after a power cut it is the old one or the new one.
pub(crate) fn replace_file(path: &Path, parts: &[&[u8]]) -> Result<(), Error> {
    replace_file_with(path, parts.iter().map(Ok))
}

/// [`replace_file`] with parts that are made one at a time.
fn replace_file_with(
    path: &Path,
    parts: impl Iterator<Item = Result<impl AsRef<[u8]>, Error>>,
) -> Result<(), Error> {
    let temporary = path.with_extension("new");
    let failed = || file_error("write", path);
    let write = || {
        let mut file = File::create(&temporary).map_err(failed())?;
        let mut unsynced = 0;
        for part in parts {
            let part = part?;
            file.write_all(part.as_ref()).map_err(failed())?;
            unsynced += part.as_ref().len();
            if unsynced >= UNSYNCED_BYTES_MAX {
                file.sync_data().map_err(failed())?;
                unsynced = 0;
            }
        }
        file.sync_all().and_then(|()| fs::rename(&temporary, path)).map_err(failed())?;
        path.parent()
            .map_or(Ok(()), |directory| File::open(directory)?.sync_all())
            .map_err(failed())
    };
    // Half a file would take the room that others lack.
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// A store. Calls block; they are made off the async threads.
pub trait Backend: Send + Sync + 'static {
    /// Returns when all steps are on disk.
    fn write(&self, steps: &[Step]) -> Result<(), Error>;
    /// Records from `from` up to, and without, `to`; stops after the one that fills `bytes_max`.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Record>, Error>;
    fn last(&self) -> Result<Option<u64>, Error>;
    fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, Error>;
    /// Replaces the state snapshot. Returns when it is on disk.
    fn save_state(&self, state: &[u8], records: Batches<'_>) -> Result<(), Error>;
    /// The state, and then each batch of records; nothing if no snapshot was saved.
    fn load_state(&self) -> Result<Batches<'static>, Error>;
    /// Fails if the files of the log are damaged.
    fn verify_log(&self) -> Result<(), Error> {
        Ok(())
    }
    /// Writes the files of the log again, without the purged records before `first`.
    fn rewrite_log(&self, _first: u64) -> Result<(), Error> {
        Ok(())
    }
    /// Lets go of all files; every later call fails.
    fn close(&self);
}
