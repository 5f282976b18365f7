//! Sends a batch without blocking: with one `io_uring` submission, or else with one system call per message.
//!
//! `io_uring` only submits batches. Waiting stays with epoll, because anything else would need
//! another runtime, and Docker's default seccomp profile forbids `io_uring`.
#![expect(
    unsafe_code,
    reason = "the kernel is given descriptors and buffers by number and address"
)]

use std::io;
use std::ops::Range;
use std::os::fd::{BorrowedFd, RawFd};
use std::task::Waker;

use io_uring::{IoUring, opcode, types};
use socket2::SockRef;
use tracing::{debug, warn};

/// A batch is sent once it has so many.
pub(super) const MESSAGES_MAX: usize = 64;
/// `true` or `false`. Without it `io_uring` is used unless there is a seccomp filter, which may kill the process for trying.
const RING_VARIABLE: &str = "PONTOON_IO_URING";
const FLAGS: libc::c_int = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

pub(super) struct Message {
    /// Open while the message exists: see [`super::Batched`].
    pub(super) socket: RawFd,
    /// Where it is in the bytes of its batch.
    pub(super) range: Range<usize>,
    /// What the socket has taken; an error counts as nothing.
    pub(super) written: usize,
    /// The socket is shut down next: the kernel holds the message back, so that it shares a packet with the FIN.
    pub(super) is_last: bool,
    pub(super) waker: Waker,
}

impl Message {
    fn payload<'a>(&self, batch: &'a [u8]) -> &'a [u8] {
        batch.get(self.range.clone()).unwrap_or_default()
    }

    fn flags(&self) -> libc::c_int {
        if self.is_last { FLAGS | libc::MSG_MORE } else { FLAGS }
    }
}

#[derive(Default)]
pub(super) struct Sender {
    ring: Option<IoUring>,
}

impl Sender {
    pub(super) fn new() -> Self {
        let asked = std::env::var(RING_VARIABLE).ok();
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        if !wants_ring(asked.as_deref(), &status) {
            return Self::default();
        }
        Self { ring: open_ring().inspect_err(|error| debug!(%error, "io_uring is not used")).ok() }
    }

    /// No two messages are for one socket, so their order does not matter.
    pub(super) fn send(&mut self, batch: &[u8], messages: &mut [Message]) {
        let mut taken = 0;
        if let Some(ring) = self.ring.as_mut().filter(|_| messages.len() > 1) {
            taken = submit(ring, batch, messages);
            if taken < messages.len() {
                // Entries that the kernel has left in the ring must never be submitted.
                warn!("io_uring rejected a batch; this core continues without it");
                self.ring = None;
            }
        }
        for message in messages.iter_mut().skip(taken) {
            // SAFETY: `Batched` and the contract of `Socket` keep the socket open while its message is queued.
            let socket = unsafe { BorrowedFd::borrow_raw(message.socket) };
            let (bytes, flags) = (message.payload(batch), message.flags());
            let sent = SockRef::from(&socket).send_with_flags(bytes, flags);
            message.written = sent.unwrap_or(0);
        }
    }
}

fn wants_ring(asked: Option<&str>, status: &str) -> bool {
    match asked.map(|asked| asked.trim().to_ascii_lowercase()).as_deref() {
        None | Some("") => status.lines().any(|line| line == "Seccomp:\t0"),
        Some("true" | "1") => true,
        Some("false" | "0") => false,
        Some(other) => {
            warn!("{RING_VARIABLE} is {other:?}, neither true nor false: io_uring is not used");
            false
        }
    }
}

/// Fails before Linux 5.18, which brought `submit_all`.
fn open_ring() -> io::Result<IoUring> {
    IoUring::builder().setup_submit_all().build(u32::try_from(MESSAGES_MAX).unwrap_or(1))
}

/// Gives how many of the first messages the kernel has taken.
fn submit(ring: &mut IoUring, batch: &[u8], messages: &mut [Message]) -> usize {
    let mut entries = ring.submission();
    for (place, message) in (0..).zip(messages.iter()) {
        let bytes = message.payload(batch);
        let length = u32::try_from(bytes.len()).unwrap_or(0);
        let send = opcode::Send::new(types::Fd(message.socket), bytes.as_ptr(), length);
        // SAFETY: socket and bytes outlive this function, which waits for the end of all that the kernel takes.
        if unsafe { entries.push(&send.flags(message.flags()).build().user_data(place)) }.is_err() {
            break;
        }
    }
    drop(entries);
    let taken = ring.submit().unwrap_or(0);
    // With `MSG_DONTWAIT` a send is over when that call returns.
    while ring.completion().len() < taken {
        std::thread::yield_now();
    }
    for done in ring.completion() {
        let place = usize::try_from(done.user_data()).unwrap_or(usize::MAX);
        if let Some(message) = messages.get_mut(place) {
            message.written = usize::try_from(done.result()).unwrap_or(0);
        }
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn under_a_filter_the_ring_is_tried_only_on_request() {
        let (free, filtered) = ("Name:\tp\nSeccomp:\t0\n", "Seccomp:\t2\nSeccomp_filters:\t1\n");
        assert!(wants_ring(None, free) && wants_ring(Some("True "), filtered));
        assert!(!wants_ring(None, filtered) && !wants_ring(None, ""));
        assert!(!wants_ring(Some("false"), free) && !wants_ring(Some("off"), free));
    }
}
