//! Immutable content in dedicated memory mappings, for zero-copy sending with `vmsplice(2)`.
//!
//! The kernel still references the pages after the sending call has returned, so they must never be modified or reused.
//! Unmapping leaves them to the kernel, whereas freeing heap memory would hand them to the next allocation.

#![expect(unsafe_code, reason = "mmap and vmsplice have no safe wrapper")]

use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use rustix::pipe::{PipeFlags, pipe_with};

/// A quarter of what Linux allows a process by default (`vm.max_map_count`).
const MAPPINGS_MAX: usize = 16_000;

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Smaller content gains too little from a huge page.
const HUGE_CONTENT_BYTES_MIN: usize = 512 << 10;
/// What all huge pages together may leave unused.
const PADDING_BYTES_MAX: usize = 32 << 20;

static MAPPINGS: AtomicUsize = AtomicUsize::new(0);
static PADDING: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PageSize {
    Normal,
    /// The kernel sends from huge pages with less work. They take more memory than the content has, and are used only within a bound.
    Huge,
}

#[derive(Clone)]
pub struct Pages(Bytes);

struct Mapping {
    /// The content.
    start: NonNull<u8>,
    size: usize,
    /// Bytes in front of `start` that align it, and are never touched.
    lead: usize,
    /// From the end of the content to the end of its last huge page.
    padding: Option<usize>,
}

// SAFETY: the mapping belongs to this value alone, and is not tied to a thread.
unsafe impl Send for Mapping {}

struct Owner<G> {
    mapping: Mapping,
    _guard: G,
}

impl Pages {
    /// Copies `parts` into a new mapping. `guard` is dropped with the last clone, or returned if no mapping is available.
    pub(crate) fn copy_from<G: Send + 'static>(
        parts: &[&[u8]],
        page_size: PageSize,
        guard: G,
    ) -> Result<Self, G> {
        let Some(mapping) = Mapping::new(parts.iter().map(|part| part.len()).sum(), page_size)
        else {
            return Err(guard);
        };
        // SAFETY: the mapping is writable, has this size, and nothing else refers to it yet.
        let mut rest =
            unsafe { std::slice::from_raw_parts_mut(mapping.start.as_ptr(), mapping.size) };
        for part in parts {
            let (place, after) = rest.split_at_mut(part.len());
            place.copy_from_slice(part);
            rest = after;
        }
        Ok(Self(Bytes::from_owner(Owner { mapping, _guard: guard })))
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// Adds as much of `range` to `pipe` as fits, without copying. Returns the number of bytes.
    pub(crate) fn splice_into(&self, pipe: &WriteEnd, range: Range<usize>) -> Option<usize> {
        let part = self.0.get(range)?;
        let vector = libc::iovec { iov_base: part.as_ptr().cast_mut().cast(), iov_len: part.len() };
        // SAFETY: `vector` describes valid memory, which the kernel only reads, since `pipe` is a write end.
        let count = unsafe {
            libc::vmsplice(pipe.0.as_raw_fd(), &raw const vector, 1, libc::SPLICE_F_NONBLOCK)
        };
        usize::try_from(count).ok()
    }
}

/// The write end of a pipe. Only [`pipe`] creates one, because `vmsplice` on a read end would overwrite the pages.
pub(crate) struct WriteEnd(OwnedFd);

impl AsFd for WriteEnd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Opens a non-blocking pipe, and returns its read and write ends.
pub(crate) fn pipe() -> rustix::io::Result<(OwnedFd, WriteEnd)> {
    pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).map(|(read, write)| (read, WriteEnd(write)))
}

/// Reserves the padding that `size` bytes need to fill huge pages.
fn reserve_padding(size: usize) -> Option<usize> {
    let padding = size.next_multiple_of(HUGE_PAGE_BYTES) - size;
    let more = |used: usize| Some(used + padding).filter(|sum| *sum <= PADDING_BYTES_MAX);
    PADDING.try_update(Relaxed, Relaxed, more).ok().map(|_| padding)
}

fn mapped_bytes(size: usize, padding: Option<usize>) -> usize {
    size + padding.map_or(0, |padding| padding + HUGE_PAGE_BYTES)
}

fn release(padding: Option<usize>) {
    PADDING.fetch_sub(padding.unwrap_or(0), Relaxed);
    MAPPINGS.fetch_sub(1, Relaxed);
}

impl Mapping {
    fn new(size: usize, page_size: PageSize) -> Option<Self> {
        MAPPINGS
            .try_update(Relaxed, Relaxed, |count| (count < MAPPINGS_MAX).then_some(count + 1))
            .ok()?;
        let is_huge = page_size == PageSize::Huge && size >= HUGE_CONTENT_BYTES_MIN;
        let padding = is_huge.then(|| reserve_padding(size)).flatten();
        let populate = if padding.is_some() { 0 } else { libc::MAP_POPULATE };
        let (access, flags) = (
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | populate,
        );
        // SAFETY: an anonymous mapping at an address that the kernel chooses touches no existing memory.
        let base = unsafe {
            libc::mmap(ptr::null_mut(), mapped_bytes(size, padding), access, flags, -1, 0)
        };
        let lead = padding.map_or(0, |_| base.addr().wrapping_neg() % HUGE_PAGE_BYTES);
        let Some(start) =
            NonNull::new(base.cast::<u8>().wrapping_add(lead)).filter(|_| base != libc::MAP_FAILED)
        else {
            release(padding);
            return None;
        };
        if let Some(padding) = padding {
            // SAFETY: the range lies within the mapping, and advice changes no content. If it fails, the pages are normal ones.
            unsafe { libc::madvise(start.as_ptr().cast(), size + padding, libc::MADV_HUGEPAGE) };
        }
        Some(Self { start, size, lead, padding })
    }
}

impl<G> AsRef<[u8]> for Owner<G> {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the mapping has this size, lives as long as `self`, and is no longer written.
        unsafe { std::slice::from_raw_parts(self.mapping.start.as_ptr(), self.mapping.size) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let base = self.start.as_ptr().wrapping_sub(self.lead);
        // SAFETY: this is the mapping that `new` has made, and no reference to it is left.
        unsafe { libc::munmap(base.cast(), mapped_bytes(self.size, self.padding)) };
        release(self.padding);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::splice::Piped;

    #[test]
    fn bytes_in_a_pipe_stay_as_they_were_when_their_pages_are_replaced() {
        let pages = Pages::copy_from(&[&[1; 5000], &[2; 5000]], PageSize::Normal, ()).unwrap();
        let piped = Piped::from_pages(&pages, 4999..5001).unwrap();
        drop(pages);
        let _successor = Pages::copy_from(&[&[3; 10_000]], PageSize::Normal, ()).unwrap();
        assert_eq!(piped.into_bytes().unwrap(), [1, 2][..]);
        assert!(Pages::copy_from(&[], PageSize::Normal, ()).is_err());
    }

    #[test]
    fn huge_pages_are_aligned_and_their_padding_is_bounded() {
        let content = vec![7; 1 << 20];
        let all: Vec<_> =
            (0..40).map(|_| Pages::copy_from(&[&content], PageSize::Huge, ()).unwrap()).collect();
        assert!(all.iter().all(|pages| *pages.bytes() == content));
        assert_eq!(all[0].bytes().as_ptr().addr() % HUGE_PAGE_BYTES, 0);
        assert_eq!(PADDING.load(Relaxed), PADDING_BYTES_MAX);
        drop(all);
        assert_eq!(PADDING.load(Relaxed), 0);
    }
}
