//! Exponential backoff with jitter, for everything that retries.
//!
//! Jitter keeps clients that failed together from retrying together. By default it only lengthens a delay, and never beyond
//! the maximum, so documented bounds hold.

use std::time::Duration;

/// How much jitter may change a delay, as a share of it from 0 to 1.
#[derive(Debug, Clone, Copy)]
pub enum Jitter {
    Longer(f64),
    /// 0.5 is "equal jitter", 1 is "full jitter".
    Shorter(f64),
}

/// A delay that doubles with each retry, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    initial: Duration,
    max: Duration,
    jitter: Jitter,
    retries: u32,
}

impl Backoff {
    pub const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, max, jitter: Jitter::Longer(0.25), retries: 0 }
    }

    #[must_use]
    pub const fn with_jitter(self, jitter: Jitter) -> Self {
        Self { jitter, ..self }
    }

    /// The delay after `retries` earlier retries, without jitter.
    pub fn base_delay(&self, retries: u32) -> Duration {
        self.initial.saturating_mul(2_u32.saturating_pow(retries)).min(self.max)
    }

    /// The delay after `retries` earlier retries, for callers that count them.
    pub fn delay(&self, retries: u32) -> Duration {
        self.jittered(self.base_delay(retries))
    }

    /// Counts a retry and returns its delay, without jitter.
    pub fn next_base_delay(&mut self) -> Duration {
        let delay = self.base_delay(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Counts a retry and returns its delay.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next_base_delay();
        self.jittered(delay)
    }

    /// Applies jitter to a base delay.
    pub fn jittered(&self, delay: Duration) -> Duration {
        self.apply_jitter(delay, rand::random())
    }

    /// Starts again at the initial delay, after a success.
    pub fn reset(&mut self) {
        self.retries = 0;
    }

    /// `random` is between 0 and 1.
    fn apply_jitter(&self, delay: Duration, random: f64) -> Duration {
        match self.jitter {
            Jitter::Longer(share) => {
                delay.saturating_add(delay.mul_f64(share * random)).min(self.max)
            }
            Jitter::Shorter(share) => delay.saturating_sub(delay.mul_f64(share * random)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, SECOND * 5);
        let delays: Vec<u64> = (0..5).map(|_| backoff.next_base_delay().as_secs()).collect();
        assert_eq!(delays, [1, 2, 4, 5, 5]);
        assert_eq!(backoff.base_delay(u32::MAX), SECOND * 5);
        backoff.reset();
        assert_eq!(backoff.next_base_delay(), SECOND);
    }

    #[test]
    fn jitter_stays_between_the_base_delay_and_the_maximum() {
        let backoff = Backoff::new(SECOND, SECOND * 2);
        assert_eq!(backoff.apply_jitter(SECOND, 0.0), SECOND);
        assert_eq!(backoff.apply_jitter(SECOND, 1.0), SECOND * 5 / 4);
        assert_eq!(backoff.delay(9), SECOND * 2);
    }

    #[test]
    fn full_jitter_may_remove_the_whole_delay() {
        let backoff = Backoff::new(SECOND, SECOND).with_jitter(Jitter::Shorter(1.0));
        assert_eq!(backoff.apply_jitter(SECOND, 0.0), SECOND);
        assert_eq!(backoff.apply_jitter(SECOND, 1.0), Duration::ZERO);
    }
}
