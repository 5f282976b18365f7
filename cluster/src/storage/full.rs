//! A store for tests, whose disk is full for the first writes.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use super::memory::Memory;
use super::{Backend, Batches, Error, Record, Step};

pub(crate) struct Full(AtomicU64, Memory);

impl Full {
    pub(crate) fn for_writes(count: u64) -> Self {
        Self(AtomicU64::new(count), Memory::default())
    }

    pub(crate) fn make_room(&self) {
        self.0.store(0, Ordering::SeqCst);
    }
}

impl Backend for Full {
    fn write(&self, steps: &[Step]) -> Result<(), Error> {
        if self
            .0
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
            .is_ok()
        {
            let source = io::ErrorKind::StorageFull.into();
            return Err(Error::File { action: "write", path: "db".into(), source });
        }
        self.1.write(steps)
    }

    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Result<Vec<Record>, Error> {
        self.1.read(from, to, bytes_max)
    }

    fn last(&self) -> Result<Option<u64>, Error> {
        self.1.last()
    }

    fn meta(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        self.1.meta(name)
    }

    fn save_state(&self, state: &[u8], records: Batches<'_>) -> Result<(), Error> {
        self.1.save_state(state, records)
    }

    fn load_state(&self) -> Result<Batches<'static>, Error> {
        self.1.load_state()
    }

    fn close(&self) {}
}
