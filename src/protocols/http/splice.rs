//! Zero-copy bodies: `splice(2)` moves their bytes from one socket into a pipe, and from there to another socket.
//!
//! Pipes are limited, since each takes two descriptors and kernel memory. A body that gets none is copied.

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use rustix::pipe::{SpliceFlags, fcntl_setpipe_size, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

use crate::pages::{Pages, WriteEnd, pipe};

/// Less than this is cheaper to copy.
pub const BYTES_MIN: u64 = 16 * 1024;
/// Pipes of the process: together about two thirds of what Linux lets a user have (`fs.pipe-user-pages-soft`).
pub const PIPES_MAX: usize = 128;
/// Linux counts a page for each fragment of a packet, however large that is.
const PIPE_SIZE: usize = 256 * 1024;
/// For content in memory, which then needs fewer calls. The most that Linux allows by default (`fs.pipe-max-size`).
const LARGE_PIPE_SIZE: usize = 1024 * 1024;
const LARGE_PIPES_MAX: usize = 16;
/// What a slow reader can keep waiting in a pipe.
const FILL_MAX: usize = 1024 * 1024;
/// Empty pipes that a core keeps.
const IDLE_MAX: usize = 4;

static LIMIT: AtomicUsize = AtomicUsize::new(PIPES_MAX);
static OPEN: AtomicUsize = AtomicUsize::new(0);
static LARGE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static IDLE: RefCell<Vec<Pipe>> = const { RefCell::new(Vec::new()) };
}

/// Lets the process have no more than `pipes`.
pub fn limit(pipes: usize) {
    LIMIT.store(pipes, Relaxed);
}

struct Pipe {
    read: OwnedFd,
    write: WriteEnd,
    is_large: bool,
}

impl Pipe {
    fn open() -> Option<Self> {
        let one_more = |open| (open < LIMIT.load(Relaxed)).then_some(open + 1);
        OPEN.try_update(Relaxed, Relaxed, one_more).ok()?;
        let Ok((read, write)) = pipe() else {
            OPEN.fetch_sub(1, Relaxed);
            return None;
        };
        if let Err(error) = fcntl_setpipe_size(&write, PIPE_SIZE) {
            tracing::debug!(%error, "cannot enlarge a pipe");
        }
        Some(Self { read, write, is_large: false })
    }

    fn enlarge(&mut self) {
        let one_more = |large| (large < LARGE_PIPES_MAX).then_some(large + 1);
        if !self.is_large && LARGE.try_update(Relaxed, Relaxed, one_more).is_ok() {
            self.is_large = true;
            if let Err(error) = fcntl_setpipe_size(&self.write, LARGE_PIPE_SIZE) {
                tracing::debug!(%error, "cannot enlarge a pipe");
            }
        }
    }

    /// Returns the pipe to the pool. It must be empty, or its next user would get another client's bytes.
    fn recycle(self) {
        IDLE.with_borrow_mut(|idle| {
            if idle.len() < IDLE_MAX {
                idle.push(self);
            }
        });
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        OPEN.fetch_sub(1, Relaxed);
        if self.is_large {
            LARGE.fetch_sub(1, Relaxed);
        }
    }
}

/// Bytes of a body that wait in a pipe. Dropping them closes it.
pub struct Piped {
    ends: Pipe,
    bytes: usize,
    /// More follows at once, so the last packet need not go out half full.
    has_more: bool,
}

impl Piped {
    /// Takes what has come at `socket`, up to `most` bytes. `None` where an ordinary read has to: there is no pipe, the
    /// call is forbidden, or the connection has ended.
    pub fn poll_fill(socket: &TcpStream, cx: &mut Context<'_>, most: u64) -> Poll<Option<Self>> {
        let most = usize::try_from(most).unwrap_or(FILL_MAX).min(FILL_MAX);
        while ready!(socket.poll_read_ready(cx)).is_ok()
            && let Some(ends) = IDLE.with_borrow_mut(Vec::pop).or_else(Pipe::open)
        {
            let filled = socket.try_io(Interest::READABLE, || {
                Ok(splice(socket, None, &ends.write, None, most, SpliceFlags::NONBLOCK)?)
            });
            if let Ok(bytes @ 1..) = filled {
                return Poll::Ready(Some(Self { ends, bytes, has_more: false }));
            }
            ends.recycle();
            if !filled.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                break;
            }
        }
        Poll::Ready(None)
    }

    /// Takes the first bytes of `range`. `None` where they have to be copied.
    pub(crate) fn from_pages(pages: &Pages, range: Range<usize>) -> Option<Self> {
        let (mut ends, wanted) = (IDLE.with_borrow_mut(Vec::pop).or_else(Pipe::open)?, range.len());
        if wanted > PIPE_SIZE {
            ends.enlarge();
        }
        if let Some(bytes @ 1..) = pages.splice_into(&ends.write, range) {
            return Some(Self { ends, bytes, has_more: bytes < wanted });
        }
        ends.recycle();
        None
    }

    /// Takes up to `wanted` bytes at `offset`, which should be in the page cache. `None` where they have to be copied.
    pub fn from_file(file: &std::fs::File, mut offset: u64, wanted: usize) -> Option<Self> {
        let mut ends = IDLE.with_borrow_mut(Vec::pop).or_else(Pipe::open)?;
        if wanted > PIPE_SIZE {
            ends.enlarge();
        }
        let moved =
            splice(file, Some(&mut offset), &ends.write, None, wanted, SpliceFlags::NONBLOCK);
        if let Ok(bytes @ 1..) = moved {
            return Some(Self { ends, bytes, has_more: bytes < wanted });
        }
        ends.recycle();
        None
    }

    #[expect(clippy::len_without_is_empty, reason = "callers only count bytes")]
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// Writes once from `slot` to `socket`, and says how much. The slot is emptied with its last byte.
    pub fn poll_drain(
        slot: &mut Option<Self>,
        socket: &TcpStream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let Some(Self { ends, bytes, has_more }) = slot else { return Poll::Ready(Ok(0)) };
        let flags = SpliceFlags::NONBLOCK
            | if *has_more { SpliceFlags::MORE } else { SpliceFlags::empty() };
        let count = loop {
            ready!(socket.poll_write_ready(cx))?;
            let drained = socket.try_io(Interest::WRITABLE, || {
                Ok(splice(&ends.read, None, socket, None, *bytes, flags)?)
            });
            match drained {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                drained => break drained?,
            }
        };
        *bytes -= count;
        if let Some(empty) = slot.take_if(|piped| piped.bytes == 0) {
            empty.ends.recycle();
        }
        Poll::Ready(Ok(count))
    }

    /// Copies the bytes after all, for a reader that cannot splice.
    pub fn into_bytes(self) -> io::Result<Bytes> {
        let mut bytes = vec![0; self.bytes];
        if rustix::io::read(&self.ends.read, &mut bytes)? < self.bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.ends.recycle();
        Ok(bytes.into())
    }
}
