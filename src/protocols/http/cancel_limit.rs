//! Limits the rate at which the requests of one HTTP/2 or HTTP/3 connection are canceled (CVE-2023-44487).

use std::time::Duration;

use tokio::time::Instant;

use super::TokenBucket;

/// A request that is canceled later has occupied a stream for this long, so the limit on streams already bounds its rate.
const RAPID_RESET_WINDOW: Duration = Duration::from_millis(50);
/// Rapid cancels that a client may send at once, at least. A browser cancels all its streams when the user leaves a page.
const CLIENT_BURST_MIN: u32 = 1000;
/// Time after which a client may send one more.
const CLIENT_INTERVAL: Duration = Duration::from_millis(10);

/// The cancels of one client's connection.
#[derive(Debug)]
pub(crate) struct CancelLimit(TokenBucket);

impl CancelLimit {
    /// For a client that is offered `streams_max` concurrent streams.
    pub(crate) fn for_client(streams_max: u32, now: Instant) -> Self {
        let burst = streams_max.saturating_mul(4).max(CLIENT_BURST_MIN);
        Self(TokenBucket::new(burst, CLIENT_INTERVAL, now))
    }

    /// Counts the cancel of a client's request that began at `begun`, if it is a rapid one.
    pub(crate) fn allows_request(&mut self, begun: Instant, now: Instant) -> bool {
        now.saturating_duration_since(begun) >= RAPID_RESET_WINDOW || self.0.take(now)
    }

    /// A request that got its response makes up for one cancel.
    pub(crate) fn refund(&mut self) {
        self.0.refund();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed_at(limit: &mut CancelLimit, now: Instant) -> usize {
        (0..100_000).take_while(|_| limit.allows_request(now, now)).count()
    }

    #[test]
    fn a_burst_is_above_the_streams_offered_and_is_restored_with_time() {
        let start = Instant::now();
        assert_eq!(allowed_at(&mut CancelLimit::for_client(10, start), start), 1000);
        let mut limit = CancelLimit::for_client(1000, start);
        assert_eq!(allowed_at(&mut limit, start), 4000);
        assert_eq!(allowed_at(&mut limit, start + Duration::from_secs(1)), 99);
        assert_eq!(allowed_at(&mut limit, start + Duration::from_hours(1)), 4000);
    }

    #[test]
    fn deadlines_and_cancels_among_responses_are_never_limited() {
        let start = Instant::now();
        let mut limit = CancelLimit::for_client(250, start);
        for _ in 0..100_000 {
            assert!(limit.allows_request(start, start + RAPID_RESET_WINDOW));
            assert!(limit.allows_request(start, start));
            limit.refund();
        }
    }
}
