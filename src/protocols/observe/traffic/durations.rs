//! How long requests take, as a histogram from which percentiles are read.
//!
//! Four buckets for each doubling: a percentile is wrong by at most a tenth, and all buckets have 324 bytes.

use std::time::Duration;

/// All below 2^7 microseconds is one bucket.
const FIRST_BITS: u32 = 7;
/// Buckets of a doubling, as a power of two.
const PARTS_BITS: u32 = 2;
/// From 128 µs to 134 s, and the one below.
const BUCKETS: usize = 81;

/// So many durations are kept one by one: most of many routers have few requests.
const FEW_MAX: usize = 22;

/// Counts of durations. Sums of two are those of all requests of both.
#[derive(Debug, Clone)]
pub struct Durations(Counts);

#[derive(Debug, Clone)]
enum Counts {
    /// How many there are, and the bucket of each.
    Few(u8, [u8; FEW_MAX]),
    Many(Box<[u32; BUCKETS]>),
}

impl Default for Durations {
    fn default() -> Self {
        Self(Counts::Few(0, [0; FEW_MAX]))
    }
}

impl PartialEq for Durations {
    fn eq(&self, other: &Self) -> bool {
        self.buckets() == other.buckets()
    }
}

fn bucket(duration: Duration) -> usize {
    let micros = u32::try_from(duration.as_micros()).unwrap_or(u32::MAX);
    let Some(bits) = micros.checked_ilog2().filter(|bits| *bits >= FIRST_BITS) else { return 0 };
    let part = (micros >> (bits - PARTS_BITS)) & ((1 << PARTS_BITS) - 1);
    let place = 1 + ((bits - FIRST_BITS) << PARTS_BITS) + part;
    usize::try_from(place).map_or(BUCKETS - 1, |place| place.min(BUCKETS - 1))
}

/// The shortest duration of a bucket, in milliseconds.
fn start_ms(bucket: usize) -> f64 {
    let Some(place) = bucket.checked_sub(1) else { return 0.0 };
    let doublings = (place >> PARTS_BITS) as f64;
    let part = (place & ((1 << PARTS_BITS) - 1)) as f64;
    let first = f64::from(1_u32 << FIRST_BITS) / 1000.0;
    first * doublings.exp2() * (1.0 + part / f64::from(1_u32 << PARTS_BITS))
}

impl Durations {
    fn buckets(&self) -> [u32; BUCKETS] {
        match &self.0 {
            Counts::Many(counts) => **counts,
            Counts::Few(length, few) => {
                let mut counts = [0; BUCKETS];
                for bucket in few.iter().take(usize::from(*length)) {
                    if let Some(count) = counts.get_mut(usize::from(*bucket)) {
                        *count += 1;
                    }
                }
                counts
            }
        }
    }

    fn count(&mut self, bucket: usize, more: u32) {
        if let Counts::Few(length, few) = &mut self.0 {
            let end = length.saturating_add(u8::try_from(more).unwrap_or(u8::MAX));
            if let Some(room) = few.get_mut(usize::from(*length)..usize::from(end)) {
                room.fill(u8::try_from(bucket).unwrap_or(0));
                *length = end;
                return;
            }
            self.0 = Counts::Many(Box::new(self.buckets()));
        }
        if let Counts::Many(counts) = &mut self.0
            && let Some(sum) = counts.get_mut(bucket)
        {
            *sum = sum.saturating_add(more);
        }
    }

    /// Buckets that are not known here belong to the slowest.
    fn add_counts(&mut self, counts: &[u32]) {
        for (bucket, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            self.count(bucket.min(BUCKETS - 1), *count);
        }
    }

    pub(super) fn note(&mut self, duration: Duration) {
        self.count(bucket(duration), 1);
    }

    pub fn add(&mut self, other: &Self) {
        match &other.0 {
            Counts::Many(counts) => self.add_counts(counts.as_slice()),
            Counts::Few(length, few) => {
                for bucket in few.iter().take(usize::from(*length)) {
                    self.count(usize::from(*bucket), 1);
                }
            }
        }
    }

    /// Has what was counted before weigh half as much, `times` over.
    pub(super) fn fade(&mut self, times: u32) {
        if times > 0 {
            let faded = self.buckets().map(|count| count.checked_shr(times).unwrap_or(0));
            *self = Self::from_counts(&faded);
        }
    }

    /// Milliseconds that the `part` of all requests does not exceed; 0 without requests.
    pub fn percentile_ms(&self, part: f64) -> f64 {
        let counts = self.buckets();
        let all: u64 = counts.iter().copied().map(u64::from).sum();
        let wanted = all as f64 * part;
        let mut below = 0.0;
        for (bucket, count) in counts.into_iter().map(f64::from).enumerate() {
            if count > 0.0 && below + count >= wanted {
                let (start, end) = (start_ms(bucket), start_ms(bucket + 1));
                return start + (end - start) * ((wanted - below) / count).clamp(0.0, 1.0);
            }
            below += count;
        }
        0.0
    }

    /// As another peer is told.
    pub(super) fn counts(&self) -> Vec<u32> {
        self.buckets().to_vec()
    }

    /// As another peer tells.
    pub(super) fn from_counts(counts: &[u32]) -> Self {
        let mut durations = Self::default();
        durations.add_counts(counts);
        durations
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn few_and_many_are_counted_alike(
            parts in prop::collection::vec(prop::collection::vec(0_u64..9000, 0..30), 0..4),
        ) {
            let (mut sum, mut expected) = (Durations::default(), vec![0; BUCKETS]);
            for part in parts {
                let mut durations = Durations::default();
                for duration in part.into_iter().map(Duration::from_micros) {
                    durations.note(duration);
                    expected[bucket(duration)] += 1;
                }
                sum.add(&durations);
            }
            prop_assert_eq!(sum.counts(), expected);
        }

        #[test]
        fn a_duration_lies_in_its_bucket(micros in 128_u64..134_000_000) {
            let found = bucket(Duration::from_micros(micros));
            let millis = micros as f64 / 1000.0;
            prop_assert!(start_ms(found) <= millis, "{found}");
            prop_assert!(millis < start_ms(found + 1), "{found}");
        }
    }

    #[test]
    fn percentiles_are_right_within_a_tenth() {
        let mut durations = Durations::default();
        assert!(durations.percentile_ms(0.5).abs() < f64::EPSILON, "nothing was counted");
        for millis in 1..=1000 {
            durations.note(Duration::from_millis(millis));
        }
        for (part, expected) in [(0.5, 500.0), (0.9, 900.0), (0.99, 990.0)] {
            let found = durations.percentile_ms(part);
            assert!((found / expected - 1.0_f64).abs() < 0.1, "{part}: {found}");
        }
        let mut both = durations.clone();
        both.add(&Durations::from_counts(&durations.counts()));
        assert!((both.percentile_ms(0.9) - durations.percentile_ms(0.9)).abs() < 1e-9);
        both.fade(40);
        assert_eq!(both, Durations::default());
    }

    #[test]
    fn the_longest_duration_has_a_bucket() {
        for duration in [Duration::MAX, Duration::from_hours(1), Duration::ZERO] {
            let mut durations = Durations::default();
            durations.note(duration);
            assert_eq!(durations.counts().iter().sum::<u32>(), 1);
        }
    }
}
