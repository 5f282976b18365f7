//! Loads memory into the CPU's cache before it is used.
//!
//! While a request waits for its upstream, hundreds of others evict its state. When it wakes up it follows one pointer after the
//! other, and stalls at each. Prefetching lets these loads overlap with each other and with the system call that reads the response.

/// The size of a cache line.
const LINE_BYTES: usize = 64;
/// More than this would evict what is in use.
const BYTES_MAX: usize = 2048;

/// Where a value was. It is only a hint, so it may outlive the value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Region {
    start: usize,
    end: usize,
}

impl Region {
    #[inline]
    pub fn of<T: ?Sized>(value: &T) -> Self {
        Self::starting_at(value, size_of_val(value))
    }

    /// For a collection that does not expose its slice: `bytes` from its `first` item on.
    #[inline]
    pub fn starting_at<T: ?Sized>(first: &T, bytes: usize) -> Self {
        let address = std::ptr::from_ref(first).addr();
        Self {
            start: address & !(LINE_BYTES - 1),
            end: address.saturating_add(bytes.min(BYTES_MAX)),
        }
    }

    #[inline]
    pub fn prefetch(self) {
        let mut address = self.start;
        while address < self.end {
            prefetch_line(address);
            address += LINE_BYTES;
        }
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
#[expect(unsafe_code, reason = "the standard library has no safe prefetch")]
fn prefetch_line(address: usize) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 CPU has the instruction. It never faults, and has no effect that a program can observe.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(std::ptr::without_provenance(address)) }
}

/// Its effect on other CPUs is not measured.
#[cfg(not(target_arch = "x86_64"))]
#[inline]
fn prefetch_line(_address: usize) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_covers_its_value_in_whole_lines_up_to_a_limit() {
        let memory = vec![0_u8; 1 << 20];
        let address = memory.as_ptr().addr() + 7;
        let small = Region::of(&memory[7..107]);
        assert!(small.start.is_multiple_of(LINE_BYTES) && address - small.start < LINE_BYTES);
        assert_eq!(small.end, address + 100);
        let large = Region::of(&memory[7..]);
        assert_eq!(large.end, address + BYTES_MAX);
        // The allocator unmaps a block of this size.
        drop(memory);
        large.prefetch();
    }
}
