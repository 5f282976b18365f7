//! A copy of the database in memory, which a peer reads while its disk is full or read-only.
//!
//! sled writes whenever it opens a database. Without the copy, such a peer could not start, and so would not proxy.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Where memory is a file system; then where a disk of its own may be.
const DIRECTORIES: [&str; 2] = ["/dev/shm", "/run"];
const PIECE_BYTES: usize = 64 << 10;

/// The folder of a copy, which goes with this.
pub(super) struct MemoryCopy {
    pub(super) folder: PathBuf,
    /// The original, so that no other process opens it meanwhile.
    _locked: Option<File>,
}

impl Drop for MemoryCopy {
    fn drop(&mut self) {
        self.remove();
    }
}

impl MemoryCopy {
    /// Removes the files; what has them open still reads them.
    pub(super) fn remove(&self) {
        // What cannot be removed is gone with the next start of the machine.
        drop(fs::remove_dir_all(&self.folder));
    }

    /// Copies the database in `folder`, and locks the original.
    pub(super) fn new(folder: &Path) -> io::Result<Self> {
        let locked = File::open(folder.join("db"))?;
        locked.try_lock().map_err(io::Error::from)?;
        Self::create(Some(folder), Some(&locked))
    }

    /// Copies a database whose lock this process holds. Nothing may write to it meanwhile.
    pub(super) fn of_locked_database(folder: &Path) -> io::Result<Self> {
        Self::create(Some(folder), None)
    }

    /// An empty folder, in place of a database that is lost.
    pub(super) fn empty() -> io::Result<Self> {
        Self::create(None, None)
    }

    fn create(original: Option<&Path>, locked: Option<&File>) -> io::Result<Self> {
        static COPIES: AtomicU64 = AtomicU64::new(0);
        let number = COPIES.fetch_add(1, Ordering::Relaxed);
        let places = DIRECTORIES.iter().map(PathBuf::from).chain([std::env::temp_dir()]);
        let mut last = io::Error::from(io::ErrorKind::NotFound);
        for place in places {
            let copy = place.join(format!("pontoon-{}-{number:x}", std::process::id()));
            match fs::DirBuilder::new().mode(0o700).create(&copy) {
                Ok(()) => {
                    // From here on it is removed, whatever happens.
                    let made =
                        Self { folder: copy, _locked: locked.map(File::try_clone).transpose()? };
                    match original.map_or(Ok(()), |folder| copy_files(folder, &made.folder)) {
                        Ok(()) => return Ok(made),
                        Err(error) => last = error,
                    }
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name();
        let unfinished = name.to_string_lossy().ends_with(".generating");
        if entry.file_type()?.is_dir() {
            fs::create_dir(to.join(&name))?;
            copy_files(&entry.path(), &to.join(name))?;
        } else if entry.file_type()?.is_file() && !unfinished {
            copy_sparsely(&entry.path(), &to.join(name))?;
        }
    }
    Ok(())
}

/// Leaves out what is empty: a database has whole segments, of which little may be used.
pub(super) fn copy_sparsely(from: &Path, to: &Path) -> io::Result<File> {
    let mut from = File::open(from)?;
    let mut to = File::create(to)?;
    let zeros = vec![0; PIECE_BYTES];
    let mut piece = vec![0; PIECE_BYTES];
    let mut length = 0;
    loop {
        let read = from.read(&mut piece)?;
        let Some(bytes) = piece.get(..read).filter(|bytes| !bytes.is_empty()) else { break };
        if !zeros.starts_with(bytes) {
            to.seek(SeekFrom::Start(length))?;
            to.write_all(bytes)?;
        }
        length += read as u64;
    }
    to.set_len(length)?;
    Ok(to)
}
