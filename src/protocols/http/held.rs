//! A body that is collected in memory, and counted against a budget for as long as it is held.

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

#[derive(Debug, thiserror::Error)]
#[error("the memory for buffering bodies is used up")]
pub struct NoRoom;

pub struct Held {
    /// One permit is one byte.
    budget: &'static Semaphore,
    bytes: Vec<u8>,
    room: Option<SemaphorePermit<'static>>,
}

impl Held {
    pub fn new(budget: &'static Semaphore) -> Self {
        Self { budget, bytes: Vec::new(), room: None }
    }

    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    pub fn push(&mut self, data: &[u8]) -> Result<(), NoRoom> {
        let wanted = u32::try_from(data.len()).ok();
        let mut more = wanted.and_then(|it| self.budget.try_acquire_many(it).ok()).ok_or(NoRoom)?;
        if let Some(before) = self.room.take() {
            more.merge(before);
        }
        self.room = Some(more);
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// The budget gets its bytes back when the last copy is dropped.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
