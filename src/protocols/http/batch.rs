//! Write batching: a core queues the small messages of one event loop iteration, and sends them together.
//!
//! This saves system calls, and keeps our code and the kernel's TCP stack from evicting each other from the instruction
//! cache. A batch never waits for more messages. The task that queued a message continues as if it were sent, and is woken
//! only after a partial or failed write, which it then repeats as an ordinary write. After a connection's last message, its
//! task is always woken to close it.

mod send;

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, IoSlice, Write};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::rustls::ConnectionCommon;

use self::send::{MESSAGES_MAX, Message, Sender};
use super::socket::Socket;

/// A batch is sent once it has so many bytes.
const BYTES_MAX: usize = 64 * 1024;
/// Batching is suspended after this many consecutive batches of one message, since it only delays them.
const SINGLETON_BATCHES_MAX: usize = 8;
/// How many messages are written directly before batching is tried again.
const UNBATCHED_MESSAGES: usize = 128;

thread_local! {
    static QUEUE: OnceCell<Arc<Mutex<Queue>>> = const { OnceCell::new() };
    static UNBATCHED_LEFT: Cell<usize> = const { Cell::new(0) };
}

/// Behind a lock, since a connection may be used or dropped by another thread while its message waits.
struct Queue {
    sender: Sender,
    /// Of all messages, back to back: the copy costs less than a buffer each that has left the cache.
    bytes: Vec<u8>,
    messages: Vec<Message>,
    /// The number of the first of them.
    first: u64,
    /// At most one for each connection.
    unsent: BTreeMap<u64, Unsent>,
    /// Of [`run`].
    flusher: Waker,
}

/// A message of which the socket has not taken all.
pub struct Unsent {
    pub bytes: Vec<u8>,
    pub written: usize,
}

impl Queue {
    /// Gives whom to wake once the lock is released.
    fn flush(&mut self) -> Vec<Waker> {
        self.sender.send(&self.bytes, &mut self.messages);
        let mut wakers = Vec::new();
        for Message { range, written, is_last, waker, .. } in self.messages.drain(..) {
            let is_left = written < range.len();
            if is_left {
                let bytes = self.bytes.get(range).unwrap_or_default().to_vec();
                self.unsent.insert(self.first, Unsent { bytes, written });
            }
            if is_left || is_last {
                wakers.push(waker);
            }
            self.first += 1;
        }
        self.bytes.clear();
        wakers
    }

    fn queued_message(&mut self, number: u64) -> Option<&mut Message> {
        self.messages.get_mut(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }
}

fn flush(queue: &Mutex<Queue>) {
    let wakers = queue.lock().flush();
    wakers.into_iter().for_each(Waker::wake);
}

/// Sends the batches of the calling thread, which runs a current-thread runtime. Without it nothing is queued there.
///
/// Boxed, so that it is compiled with this crate's optimization level and not with its caller's.
pub fn run() -> BoxFuture<'static, ()> {
    Box::pin(async { run_with(Sender::new(), UNBATCHED_MESSAGES).await })
}

async fn run_with(sender: Sender, unbatched: usize) {
    let flusher = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let queue = Queue {
        sender,
        bytes: Vec::new(),
        messages: Vec::new(),
        first: 0,
        unsent: BTreeMap::new(),
        flusher,
    };
    let queue = QUEUE.with(|own| own.get_or_init(|| Arc::new(Mutex::new(queue))).clone());
    let (mut sent, mut lone_batches) = (0, 0_usize);
    poll_fn(|_| {
        flush(&queue);
        let before = std::mem::replace(&mut sent, queue.lock().first);
        lone_batches = if sent - before == 1 { lone_batches + 1 } else { 0 };
        if lone_batches == SINGLETON_BATCHES_MAX {
            lone_batches = 0;
            UNBATCHED_LEFT.set(unbatched);
        }
        Poll::<()>::Pending
    })
    .await;
}

/// The place of a message in a queue. The message does not outlive it.
#[derive(Default)]
struct Ticket(Option<(Arc<Mutex<Queue>>, u64)>);

impl Ticket {
    fn settle(&mut self) -> Option<Unsent> {
        let (queue, number) = self.0.take()?;
        if queue.lock().queued_message(number).is_some() {
            flush(&queue);
        }
        queue.lock().unsent.remove(&number)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.settle();
    }
}

/// A stream that may have a message in a batch. Call [`Self::settle`] before writing, to keep the order of bytes.
///
/// The batch holds a raw descriptor, which another connection could get if the socket were closed. So this type never hands out
/// `&mut IO`, and sends the message before it gives up the stream.
pub struct Batched<IO> {
    /// Dropped before the stream.
    ticket: Ticket,
    io: IO,
}

impl<IO> Batched<IO> {
    pub fn new(io: IO) -> Self {
        Self { ticket: Ticket::default(), io }
    }

    pub(crate) fn get(&self) -> &IO {
        &self.io
    }

    pub fn into_inner(self) -> IO {
        drop(self.ticket);
        self.io
    }

    /// Has the message sent now, if it still waits.
    pub fn settle(&mut self) -> Option<Unsent> {
        self.ticket.settle()
    }

    /// What has come back so far. The task is woken when something does.
    pub fn unsent(&mut self, cx: &Context<'_>) -> Option<Unsent> {
        let (queue, number) = self.ticket.0.as_ref()?;
        let mut queue = queue.lock();
        if let Some(message) = queue.queued_message(*number) {
            message.waker.clone_from(cx.waker());
            return None;
        }
        let unsent = queue.unsent.remove(number);
        drop(queue);
        self.ticket.0 = None;
        unsent
    }
}

impl<IO: Socket> Batched<IO> {
    /// Copies a message into this thread's batch. False where it has to be written.
    pub fn queue(&mut self, cx: &Context<'_>, parts: &[IoSlice<'_>], is_last: bool) -> bool {
        if let Some(left) = UNBATCHED_LEFT.get().checked_sub(1) {
            UNBATCHED_LEFT.set(left);
            return false;
        }
        let (Some(socket), None) = (self.io.tcp().map(AsRawFd::as_raw_fd), &self.ticket.0) else {
            return false;
        };
        let Some(shared) = QUEUE.with(|own| own.get().cloned()) else { return false };
        let mut queue = shared.lock();
        let (before, start) = (queue.messages.len(), queue.bytes.len());
        if !self.io.encode(parts, &mut queue.bytes) {
            return false;
        }
        if before == 0 {
            // That puts it behind all tasks that are ready.
            queue.flusher.wake_by_ref();
        }
        let (range, waker) = (start..queue.bytes.len(), cx.waker().clone());
        let is_full = before + 1 >= MESSAGES_MAX || range.end >= BYTES_MAX;
        queue.messages.push(Message { socket, range, written: 0, is_last, waker });
        let number = queue.first + before as u64;
        drop(queue);
        if is_full {
            flush(&shared);
        }
        self.ticket.0 = Some((shared, number));
        true
    }
}

impl<IO: Socket> AsyncRead for Batched<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl<IO: Socket> AsyncWrite for Batched<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, parts)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// [`Socket::encode`] without TLS.
#[inline]
pub fn copy(parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
    for part in parts.iter().filter(|part| !part.is_empty()) {
        out.extend_from_slice(part);
    }
    true
}

/// [`Socket::encode`] with TLS.
pub fn encrypt<D>(tls: &mut ConnectionCommon<D>, parts: &[IoSlice<'_>], out: &mut Vec<u8>) -> bool {
    if tls.wants_write() || tls.is_handshaking() {
        return false;
    }
    // Its buffer is empty, and holds 64 kB: far more than a message of a batch.
    let taken = tls.writer().write_vectored(parts).ok();
    debug_assert_eq!(taken, Some(parts.iter().map(|part| part.len()).sum()));
    while tls.wants_write() && tls.write_tls(out).is_ok() {}
    taken.is_some()
}

#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
