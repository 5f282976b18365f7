//! The wall clock, read in one place, and the time of commands.

use std::time::UNIX_EPOCH;

use tokio::time::Instant;

/// While the wall clock is behind the stamps, they are slower than it by this share, so that it catches up.
const SLOWER: u64 = 16;

/// Milliseconds since 1970.
#[expect(clippy::disallowed_methods, reason = "this is the clock")]
pub(crate) fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The stamps that a leader gives to commands: its wall clock, but that they always rise. Where that clock is behind
/// the newest stamp, since it was put back or another leader's was ahead, time goes on from there: otherwise nothing
/// would expire until it has caught up, which may take years.
#[derive(Debug, Default)]
pub(crate) struct Stamps {
    last: u64,
    /// A stamp, and when it was the time.
    from: Option<(u64, Instant)>,
}

impl Stamps {
    /// The next stamp, now that the wall clock shows `wall_ms`; `applied` is the newest of all leaders.
    pub(crate) fn next(&mut self, wall_ms: u64, now: Instant, applied: u64) -> u64 {
        let newest = wall_ms.max(applied);
        let running = self.from.map_or(0, |(stamp, at)| {
            let passed = now.saturating_duration_since(at).as_millis();
            let passed = u64::try_from(passed).unwrap_or(u64::MAX);
            stamp.saturating_add(passed - passed / SLOWER)
        });
        if newest > running {
            self.from = Some((newest, now));
        }
        self.last = newest.max(running).max(self.last.saturating_add(1));
        self.last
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
        assert_eq!(stamps.next(5_000, at(0), 0), 5_000);
        assert_eq!(stamps.next(5_000, at(0), 5_000), 5_001, "no two are equal");
        assert_eq!(stamps.next(6_000, at(1), 900_000), 900_000, "another leader was ahead");
        assert_eq!(stamps.next(22_000, at(17), 900_000), 915_000);
        assert_eq!(stamps.next(1_000_000, at(18), 915_000), 1_000_000, "it has caught up");
        assert_eq!(stamps.next(1_001_000, at(19), 1_000_000), 1_001_000);
    }
}
