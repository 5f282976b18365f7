//! A counter for all cores, from which busy cores reserve blocks of numbers, so that they rarely write its cache line.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::clock;
use crate::cores::{self, PerCore};

/// Only a counter that gets this far is worth memory for each core.
const BLOCKS_FROM: usize = 16_384;
/// A core that takes fewer numbers per second takes them one by one.
const RATE_MIN: usize = 100;
const BLOCKS_PER_SECOND: usize = 10;
const BLOCK_MAX: usize = 1024;

/// Yields each number from 0 once: in order under light load, and otherwise in order on each core.
#[derive(Default)]
pub struct Sequence {
    shared: AtomicUsize,
    blocks: OnceLock<Box<PerCore<Block>>>,
}

#[derive(Default)]
struct Block {
    left: Range<usize>,
    second: u64,
    /// Numbers that were reserved in that second, and in the one before.
    reserved: [usize; 2],
}

impl Sequence {
    pub fn next(&self) -> usize {
        if let Some(blocks) = self.blocks.get() {
            return blocks.local().next(&self.shared, clock::coarse_seconds);
        }
        let number = self.shared.fetch_add(1, Relaxed);
        if number == BLOCKS_FROM && cores::count() > 1 {
            self.blocks.get_or_init(|| Box::new(PerCore::new(Block::default)));
        }
        number
    }

    /// How many numbers have been taken or reserved.
    pub fn position(&self) -> usize {
        self.shared.load(Relaxed)
    }
}

impl Block {
    fn next(&mut self, shared: &AtomicUsize, second: impl FnOnce() -> u64) -> usize {
        if let Some(number) = self.left.next() {
            return number;
        }
        let second = second();
        let [current, before] = match second.wrapping_sub(self.second) {
            0 => self.reserved,
            1 => [0, self.reserved[0]],
            _ => [0, 0],
        };
        let rate = current.max(before);
        let size = if rate < RATE_MIN { 1 } else { (rate / BLOCKS_PER_SECOND).min(BLOCK_MAX) };
        let first = shared.fetch_add(size, Relaxed);
        let left = first.saturating_add(1)..first.saturating_add(size);
        *self = Self { left, second, reserved: [current + size, before] };
        first
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_load_keeps_the_order_across_cores() {
        let (shared, mut cores) = (AtomicUsize::new(0), <[Block; 3]>::default());
        for number in 0..3000 {
            assert_eq!(cores[number % 3].next(&shared, || number as u64 / 270), number);
        }
    }

    #[test]
    fn busy_cores_rarely_write_and_neither_repeat_nor_lose_a_number() {
        let (shared, mut cores) = (AtomicUsize::new(0), <[Block; 3]>::default());
        let (mut writes, mut numbers) = (0, Vec::new());
        for turn in 0..300_000 {
            let before = shared.load(Relaxed);
            numbers.push(cores[turn % 3].next(&shared, || turn as u64 / 30_000));
            writes += usize::from(shared.load(Relaxed) != before);
        }
        assert!(writes < 1000, "{writes}");
        numbers.extend(cores.into_iter().flat_map(|core| core.left));
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..shared.load(Relaxed)));
    }
}
