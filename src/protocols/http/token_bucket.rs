//! A token bucket for the flood guards of one connection.

use std::time::Duration;

use tokio::time::Instant;

/// Allows `burst` events at once, and one more per `interval`.
#[derive(Debug)]
pub struct TokenBucket {
    burst: u32,
    interval: Duration,
    used: u32,
    /// Up to when `used` has been refunded.
    refunded: Instant,
}

impl TokenBucket {
    pub fn new(burst: u32, interval: Duration, now: Instant) -> Self {
        Self { burst, interval, used: 0, refunded: now }
    }

    /// Counts an event; false if it exceeds the limit.
    pub fn take(&mut self, now: Instant) -> bool {
        let passed = now.saturating_duration_since(self.refunded);
        let due = passed.as_nanos() / self.interval.as_nanos().max(1);
        match u32::try_from(due) {
            Ok(due) if due < self.used => {
                self.used -= due;
                self.refunded += self.interval * due;
            }
            _ => (self.used, self.refunded) = (0, now),
        }
        self.used = self.used.saturating_add(1);
        self.used <= self.burst
    }

    /// Takes one event back.
    pub(crate) fn refund(&mut self) {
        self.used = self.used.saturating_sub(1);
    }
}
