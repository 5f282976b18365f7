//! A store for tests, which fails a given number of writes as if its disk were full.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use super::memory::Memory;
use super::{Backend, Error, LogRecord, SnapshotParts, WriteStep};

pub(crate) struct Full {
    failures_left: AtomicU64,
    memory: Memory,
}

impl Full {
    /// Creates a store whose first `count` writes fail.
    pub(crate) fn for_writes(count: u64) -> Self {
        Self { failures_left: AtomicU64::new(count), memory: Memory::default() }
    }

    /// Lets all further writes succeed.
    pub(crate) fn make_room(&self) {
        self.failures_left.store(0, Ordering::SeqCst);
    }
}

impl Backend for Full {
    fn write(&self, steps: &[WriteStep]) -> Result<(), Error> {
        if self
            .failures_left
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
            .is_ok()
        {
            let source = io::ErrorKind::StorageFull.into();
            return Err(Error::File { action: "write", path: "db".into(), source });
        }
        self.memory.write(steps)
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<LogRecord>, Error> {
        self.memory.read(from, to, bytes_max)
    }

    fn last(&self) -> Result<Option<u64>, Error> {
        self.memory.last()
    }

    fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        self.memory.meta(name)
    }

    fn save_snapshot(&self, state: &[u8], records: SnapshotParts<'_>) -> Result<(), Error> {
        self.memory.save_snapshot(state, records)
    }

    fn load_snapshot(&self) -> Result<SnapshotParts<'static>, Error> {
        self.memory.load_snapshot()
    }

    fn close(&self) {}
}
