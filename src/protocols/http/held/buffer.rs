//! Bytes of a body that count against the budget until the last reference to them is dropped.

use std::ops::Deref;

use bytes::Bytes;

use super::{Exhausted, Lease};

/// Frames are copied into it, because each small one could keep a whole read buffer alive.
#[derive(Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    /// Covers the capacity of `bytes`.
    lease: Lease,
}

impl Buffer {
    pub fn new(lease: Lease) -> Self {
        Self { bytes: Vec::new(), lease }
    }

    /// Appends all of `data`, or nothing.
    pub fn push(&mut self, data: &[u8]) -> Result<(), Exhausted> {
        let (length, expected) = (self.bytes.len(), self.lease.expected);
        let needed = length + data.len();
        if needed > self.bytes.capacity() {
            // Spare capacity must not lift a body over a size class of the budget, which are powers of two.
            let ceiling = if needed <= expected { expected } else { needed.next_power_of_two() };
            let capacity = (needed + length / 2).min(ceiling);
            self.lease.grow_to(capacity)?;
            self.bytes.reserve_exact(capacity - length);
        }
        self.bytes.extend_from_slice(data);
        Ok(())
    }

    /// Empties the buffer. The result stays counted.
    pub fn take(&mut self) -> Bytes {
        if self.is_empty() {
            return Bytes::new();
        }
        let empty = Self::new(self.lease.another());
        Bytes::from_owner(std::mem::replace(self, empty))
    }

    pub fn lease(&self) -> &Lease {
        &self.lease
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// The beginning of a body.
#[derive(Debug, Default)]
pub struct Prefix {
    pub bytes: Bytes,
    /// The body is longer, or has not been seen to its end.
    pub is_cut: bool,
}

impl Prefix {
    pub fn of(body: &Bytes, limit: usize) -> Self {
        Self { bytes: body.slice(..body.len().min(limit)), is_cut: body.len() > limit }
    }
}

/// Collects a [`Prefix`], up to a limit or until the budget is exhausted.
pub struct Recorder {
    buffer: Buffer,
    limit: usize,
    is_cut: bool,
    exhausted: Option<Exhausted>,
}

impl Recorder {
    pub fn new(body: &impl http_body::Body, limit: usize, lease: Lease) -> Self {
        let buffer = Buffer::new(lease.expecting(body.size_hint().lower(), limit));
        Self { buffer, limit, is_cut: false, exhausted: None }
    }

    /// Returns how much of `data` it has kept.
    pub fn push(&mut self, data: &[u8]) -> usize {
        if self.is_cut {
            return 0;
        }
        let before = self.buffer.len();
        self.exhausted = self.buffer.push(data.get(..self.limit - before).unwrap_or(data)).err();
        let kept = self.buffer.len() - before;
        self.is_cut = kept < data.len();
        kept
    }

    /// Why it was cut before the limit.
    pub fn exhausted(&self) -> Option<Exhausted> {
        self.exhausted
    }

    /// Ends the recording.
    pub fn finish(&mut self) -> Prefix {
        Prefix { bytes: self.buffer.take(), is_cut: std::mem::replace(&mut self.is_cut, true) }
    }
}
