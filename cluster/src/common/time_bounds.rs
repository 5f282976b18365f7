//! The time of day by the clocks of a majority, for what must never expire early.

use std::time::Duration;

use tokio::time::Instant;

/// Bounds on the time since the Unix epoch, which the monotonic clock carries forward.
#[derive(Debug, Clone, Copy)]
pub struct TimeBounds {
    at: Instant,
    earliest: Duration,
    latest: Duration,
}

impl TimeBounds {
    /// Of `readings` at most `wrong` are wrong, so one of any `wrong + 1` is right. `None` if there are too few.
    pub(crate) fn agree(readings: &[Self], wrong: usize) -> Option<Self> {
        let mut earliest: Vec<_> = readings.iter().map(Self::earliest).collect();
        let mut latest: Vec<_> = readings.iter().map(Self::latest).collect();
        earliest.sort_unstable_by(|one, other| other.cmp(one));
        latest.sort_unstable();
        Some(Self {
            at: Instant::now(),
            earliest: *earliest.get(wrong)?,
            latest: *latest.get(wrong)?,
        })
    }

    /// Of a clock that showed `time` at some moment since `asked`.
    pub fn of(time: Duration, asked: Instant) -> Self {
        Self { at: Instant::now(), earliest: time, latest: time.saturating_add(asked.elapsed()) }
    }

    pub(crate) fn age(&self) -> Duration {
        self.at.elapsed()
    }

    /// It is at least this late now.
    pub fn earliest(&self) -> Duration {
        self.earliest.saturating_add(self.at.elapsed())
    }

    /// It is at most this late now.
    pub fn latest(&self) -> Duration {
        self.latest.saturating_add(self.at.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_minority_of_wrong_clocks_cannot_move_the_bounds_past_the_truth(
            wrong in prop::collection::vec(0..2_000_000_u64, 0..3),
            right in 0..4_usize,
        ) {
            let (truth, start) = (Duration::from_secs(1_000_000), Instant::now());
            let times = wrong.iter().map(|seconds| Duration::from_secs(*seconds));
            let times = times.chain(std::iter::repeat_n(truth, right));
            let readings: Vec<_> = times.map(|time| TimeBounds::of(time, start)).collect();
            let agreed = TimeBounds::agree(&readings, wrong.len());
            prop_assert_eq!(agreed.is_some(), right > 0);
            if let Some(agreed) = agreed {
                prop_assert!(agreed.earliest() <= truth + start.elapsed() && agreed.latest() >= truth);
                prop_assert!(right <= wrong.len() || agreed.earliest() >= truth, "outvoted");
            }
        }
    }
}
