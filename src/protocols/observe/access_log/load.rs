//! Decides when the access log has so many lines that they are batched.

use std::time::Duration;

use tokio::time::Instant;

const WINDOW: Duration = Duration::from_millis(20);
/// Lines in a window that start batching. Half as many prolong it.
const LINES_MIN: usize = 50;
/// Batching outlasts the load by this long. Otherwise each burst would begin with [`LINES_MIN`] requests that block their core.
const HOLD: Duration = Duration::from_secs(1);

pub(super) struct Load {
    window_start: Instant,
    lines: usize,
    batch_until: Instant,
}

impl Load {
    pub(super) fn new(now: Instant) -> Self {
        Self { window_start: now, lines: 0, batch_until: now }
    }

    /// Counts written lines. Returns until when lines are batched, or `None` under light traffic.
    pub(super) fn count(&mut self, lines: usize, now: Instant) -> Option<Instant> {
        self.lines += lines;
        let is_heavy = self.lines >= if now < self.batch_until { LINES_MIN / 2 } else { LINES_MIN };
        if is_heavy {
            self.batch_until = now + HOLD;
        }
        if is_heavy || now.duration_since(self.window_start) >= WINDOW {
            (self.window_start, self.lines) = (now, 0);
        }
        Some(self.batch_until).filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of the lines at these microseconds are not batched.
    fn unbatched(times: impl IntoIterator<Item = u64>) -> usize {
        let start = Instant::now();
        let mut load = Load::new(start);
        let times = times.into_iter().map(|time| start + Duration::from_micros(time));
        times.filter(|now| load.count(1, *now).is_none()).count()
    }

    /// 100 lines in 10 ms.
    fn burst(start: u64) -> impl Iterator<Item = u64> {
        (0..100).map(move |line| start + line * 100)
    }

    #[test]
    fn only_heavy_traffic_starts_batching() {
        assert_eq!(unbatched((0..10_000).map(|line| line * 500)), 10_000);
        assert_eq!(unbatched((0..10_000).map(|line| line * 100)), LINES_MIN - 1);
    }

    #[test]
    fn a_short_pause_does_not_end_batching() {
        assert_eq!(unbatched((0..20).flat_map(|number| burst(number * 300_000))), LINES_MIN - 1);
    }

    #[test]
    fn batching_ends_a_second_after_the_load() {
        assert_eq!(unbatched(burst(0).chain([900_000])), LINES_MIN - 1);
        assert_eq!(unbatched(burst(0).chain([900_000, 1_100_000])), LINES_MIN);
    }
}
