//! Tracks TLS record boundaries on a stream, to detect truncation.
//!
//! Many servers close without `close_notify`. As in Go, that is a normal end between two records, and an error within one.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connector::Stream;

/// Bytes of a record's header: RFC 8446, section 5.1.
const HEADER: u8 = 5;

/// A connection to a server, whose records are counted as they are read.
#[derive(Debug)]
pub struct Records {
    pub(super) stream: Stream,
    place: RecordPosition,
}

impl Records {
    /// No TLS has been read from `stream` yet.
    pub(super) fn new(stream: Stream) -> Self {
        Self { stream, place: RecordPosition::default() }
    }

    /// Whether all records received so far are complete.
    pub(super) fn is_at_boundary(&self) -> bool {
        self.place.header == 0
    }
}

/// The position within the current record.
#[derive(Debug, Default)]
pub(crate) struct RecordPosition {
    /// Bytes of its header.
    pub(crate) header: u8,
    /// What is missing behind its header.
    left: usize,
}

impl RecordPosition {
    pub(crate) fn advance(&mut self, mut bytes: &[u8]) {
        while let Some((&first, rest)) = bytes.split_first() {
            if self.header < HEADER {
                self.header += 1;
                // The length is the last two bytes.
                if self.header > HEADER - 2 {
                    self.left = (self.left << 8) | usize::from(first);
                }
                bytes = rest;
            } else {
                let count = self.left.min(bytes.len());
                self.left -= count;
                bytes = bytes.get(count..).unwrap_or_default();
            }
            if self.header == HEADER && self.left == 0 {
                self.header = 0;
            }
        }
    }
}

impl AsyncRead for Records {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.place.advance(buffer.filled().get(before..).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Records {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_whole_only_between_two_of_them() {
        let long = [&[23, 3, 3, 1, 2][..], &[7; 258]].concat();
        let records = [&long[..], &[21, 3, 3, 0, 0], &[23, 3, 3, 0, 1, 7]];
        let all = records.concat();
        let ends = [0, long.len(), long.len() + 5, all.len()];
        for piece in 1..=all.len() {
            let (mut place, mut read) = (RecordPosition::default(), 0);
            for bytes in all.chunks(piece) {
                place.advance(bytes);
                read += bytes.len();
                assert_eq!(place.header == 0, ends.contains(&read), "{read} in pieces of {piece}");
            }
        }
    }
}
