//! Briefly skips a server after a failed connection attempt.
//!
//! This does not affect its health, and it is still used if there is no alternative.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Long enough that few requests need a second attempt, and short enough for a server that is only restarting.
const DURATION: Duration = Duration::from_secs(2);
/// The delay before a service's only server is tried again, since it may be restarting.
pub const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// Whether a server is skipped after a failed connection attempt. Each service tracks this separately.
#[derive(Debug, Default)]
pub struct Cooldown {
    /// Requests look no further while it is false.
    begun: AtomicBool,
    until: Mutex<Option<Instant>>,
}

impl Cooldown {
    /// The server took no connection. True where it did before: that is news.
    pub fn begin(&self) -> bool {
        *self.until.lock() = Some(Instant::now() + DURATION);
        !self.begun.swap(true, Relaxed)
    }

    /// The server took a connection.
    pub fn end(&self) {
        if self.begun.load(Relaxed) {
            self.begun.store(false, Relaxed);
        }
    }

    /// Whether other servers should be preferred.
    pub fn is_active(&self) -> bool {
        self.begun.load(Relaxed) && self.is_active_at(Instant::now())
    }

    fn is_active_at(&self, now: Instant) -> bool {
        self.until.lock().is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_passed_over_for_a_moment() {
        let cooldown = Cooldown::default();
        assert!(!cooldown.is_active());
        assert!(cooldown.begin() && cooldown.is_active());
        assert!(!cooldown.is_active_at(Instant::now() + DURATION));
        assert!(!cooldown.begin() && cooldown.is_active(), "it is told once, until it has worked");
        cooldown.end();
        assert!(!cooldown.is_active() && cooldown.begin());
    }
}
