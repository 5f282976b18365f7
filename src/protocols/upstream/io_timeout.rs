//! Time limits between two reads and between two writes: `readTimeout` and `writeTimeout` of a transport.

use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use pontoon_base::timer::Timer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::connector::Stream;

/// How long a server may be silent; `None`: for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Limits {
    pub(super) read: Option<Duration>,
    pub(super) write: Option<Duration>,
}

/// A connection that fails when a read or write makes no progress for too long.
pub struct TimeoutStream {
    pub(super) stream: Stream,
    limits: Limits,
    /// Since nothing was read, or written.
    reading: Timer,
    writing: Timer,
}

impl Limits {
    /// Applies the timeouts to a stream, or returns it unchanged if there are none.
    pub(super) fn wrap(self, stream: Stream) -> Stream {
        if self.read.or(self.write).is_none() {
            return stream;
        }
        let (reading, writing) = (Timer::default(), Timer::default());
        Stream::Limited(Box::new(TimeoutStream { stream, limits: self, reading, writing }))
    }
}

/// Passes a ready result through, and runs the timer while the operation is pending.
fn poll_with_timeout<T>(
    polled: Poll<io::Result<T>>,
    limit: Option<Duration>,
    timer: &mut Timer,
    cx: &mut Context<'_>,
) -> Poll<io::Result<T>> {
    if polled.is_ready() {
        timer.set(None);
        return polled;
    }
    if timer.deadline().is_none() {
        timer.set_after(limit);
    }
    timer.poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
}

impl AsyncRead for TimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.stream).poll_read(cx, buffer);
        poll_with_timeout(polled, this.limits.read, &mut this.reading, cx)
    }
}

impl AsyncWrite for TimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.stream).poll_write(cx, bytes);
        if polled.is_ready() {
            // It has something new to answer.
            this.reading.set(None);
        }
        poll_with_timeout(polled, this.limits.write, &mut this.writing, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.stream).poll_write_vectored(cx, slices);
        if polled.is_ready() {
            this.reading.set(None);
        }
        poll_with_timeout(polled, this.limits.write, &mut this.writing, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let polled = Pin::new(&mut this.stream).poll_flush(cx);
        poll_with_timeout(polled, this.limits.write, &mut this.writing, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl fmt::Debug for TimeoutStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Limited").field("stream", &self.stream).finish_non_exhaustive()
    }
}
