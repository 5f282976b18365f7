//! Timestamps of commands, which never decrease, even if the wall clock does.

use tokio::time::Instant;

/// While the wall clock is behind the stamps, they are slower than it by this share, so that it catches up.
const SLEW_DIVISOR: u64 = 16;

/// The time of a command.
pub(crate) struct Stamp {
    pub(crate) ms: u64,
    /// How much has surely passed since the command before, by the monotonic clock: 0 where another leader gave that one.
    /// It tells a quiet day from a wall clock that leaps by one.
    pub(crate) passed_ms: u64,
}

/// The stamps that a leader gives to commands: its wall clock, but that they always rise. Where that clock is behind
/// the newest stamp, since it was put back or another leader's was ahead, time goes on from there: otherwise nothing
/// would expire until it has caught up, which may take years.
#[derive(Debug, Default)]
pub(crate) struct Stamps {
    last: u64,
    /// When that was given.
    given: Option<Instant>,
    /// A stamp, and when it was the time.
    from: Option<(u64, Instant)>,
}

impl Stamps {
    /// The next stamp, now that the wall clock shows `wall_ms`; `applied` is the newest of all leaders.
    pub(crate) fn next(&mut self, wall_ms: u64, now: Instant, applied: u64) -> Stamp {
        let since =
            |at| u64::try_from(now.saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX);
        let passed_ms = self.given.replace(now).filter(|_| applied <= self.last).map_or(0, since);
        let newest = wall_ms.max(applied);
        let running = self.from.map_or(0, |(stamp, at)| {
            let passed = since(at);
            stamp.saturating_add(passed - passed / SLEW_DIVISOR)
        });
        if newest > running {
            self.from = Some((newest, now));
        }
        self.last = newest.max(running).max(self.last.saturating_add(1));
        Stamp { ms: self.last, passed_ms }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A leader whose clock had been years ahead for a moment left the cluster without time: sessions never expired.
    #[test]
    fn time_goes_on_where_a_clock_was_put_back() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut stamps = Stamps::default();
        assert_eq!(stamps.next(5_000, at(0), 0).ms, 5_000);
        assert_eq!(stamps.next(5_000, at(0), 5_000).ms, 5_001, "no two are equal");
        assert_eq!(stamps.next(6_000, at(1), 900_000).ms, 900_000, "another leader was ahead");
        assert_eq!(stamps.next(22_000, at(17), 900_000).ms, 915_000);
        assert_eq!(stamps.next(1_000_000, at(18), 915_000).ms, 1_000_000, "it has caught up");
        assert_eq!(stamps.next(1_001_000, at(19), 1_000_000).ms, 1_001_000);
    }

    #[test]
    fn only_what_a_leader_has_seen_pass_is_told_as_passed() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut stamps = Stamps::default();
        assert_eq!(stamps.next(5_000, at(0), 0).passed_ms, 0, "it has just started");
        assert_eq!(stamps.next(9_000, at(4), 5_000).passed_ms, 4_000);
        assert_eq!(stamps.next(900_000, at(5), 9_000).passed_ms, 1_000, "its clock has leapt");
        assert_eq!(stamps.next(990_000, at(95), 980_000).passed_ms, 0, "another one has led");
    }
}
