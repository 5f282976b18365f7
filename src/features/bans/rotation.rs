//! Limits a sender that poses as a proxy, and names a new client whenever it has failed.
//!
//! No header tells it from a real tunnel, so it is not banned. While too many of its clients fail, it is suspended for a short
//! time, at first only for clients that have never been served.

use std::collections::HashSet;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use pontoon_base::recent::Recent;
use tokio::time::Instant;

/// How long failing clients are added up, and how long a suspension lasts.
const PERIOD: Duration = Duration::from_mins(1);
/// The score of a failing client that has never been served. Another one scores 1.
const NEW_CLIENT_SCORE: usize = 16;
/// The score that suspends new clients. Twice as much suspends all.
const SCORE_MAX: usize = 256;
const SENDERS_MAX: usize = 256;
const SERVED_MAX: usize = 100_000;

/// The scope of a middleware, a sender and its client.
type Visit = (u64, IpNet, IpNet);

/// Ordinary visitors fill it, so all middlewares share it.
static SERVED: LazyLock<Mutex<Recent<Visit, ()>>> =
    LazyLock::new(|| Mutex::new(Recent::new(SERVED_MAX)));

struct Period {
    end: Instant,
    failing: HashSet<IpNet>,
    score: usize,
}

pub(crate) struct Rotation {
    periods: Recent<IpNet, Period>,
    scope: u64,
}

impl Default for Rotation {
    fn default() -> Self {
        static SCOPES: AtomicU64 = AtomicU64::new(0);
        Self { periods: Recent::new(SENDERS_MAX), scope: SCOPES.fetch_add(1, Relaxed) }
    }
}

impl Rotation {
    pub(crate) fn succeed(&self, sender: IpNet, client: IpNet) {
        if !self.was_served(sender, client) {
            SERVED.lock().insert((self.scope, sender, client), (), 1);
        }
    }

    pub(crate) fn fail(&mut self, sender: IpNet, client: IpNet, now: Instant) {
        let score = if self.was_served(sender, client) { 1 } else { NEW_CLIENT_SCORE };
        let empty = || Period { end: now + PERIOD, failing: HashSet::new(), score: 0 };
        let period = if let Some(period) = self.periods.get(&sender) {
            period
        } else {
            self.periods.retain(|_, period| now < period.end);
            self.periods.insert(sender, empty(), 1)
        };
        if now >= period.end {
            *period = empty();
        }
        if period.score < 2 * SCORE_MAX && period.failing.insert(client) {
            period.score += score;
            if (SCORE_MAX..SCORE_MAX + score).contains(&period.score) {
                period.end = now + PERIOD;
            }
        }
    }

    pub(crate) fn is_suspended(&mut self, sender: IpNet, client: IpNet, now: Instant) -> bool {
        let score = self.periods.get(&sender).filter(|it| now < it.end).map_or(0, |it| it.score);
        score >= 2 * SCORE_MAX || score >= SCORE_MAX && !self.was_served(sender, client)
    }

    fn was_served(&self, sender: IpNet, client: IpNet) -> bool {
        SERVED.lock().get(&(self.scope, sender, client)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn host(number: u32) -> IpNet {
        IpAddr::from(number.to_be_bytes()).into()
    }

    #[test]
    fn a_client_counts_as_served_only_for_its_middleware_and_ended_periods_leave() {
        let (mut one, other, now) = (Rotation::default(), Rotation::default(), Instant::now());
        one.succeed(host(0), host(1));
        assert!(one.was_served(host(0), host(1)) && !other.was_served(host(0), host(1)));
        one.fail(host(0), host(1), now);
        one.fail(host(2), host(1), now + PERIOD);
        assert_eq!(one.periods.iter().count(), 1);
    }

    #[test]
    fn a_sender_that_alternates_successes_and_failures_is_suspended_for_one_period() {
        let (mut rotation, sender, now) = (Rotation::default(), host(0), Instant::now());
        for client in (1..1000).map(host) {
            rotation.succeed(sender, client);
        }
        for number in 1..=512 {
            assert!(!rotation.is_suspended(sender, host(number), now));
            assert_eq!(rotation.is_suspended(sender, host(5000), now), number > 256);
            rotation.fail(sender, host(number), now);
            rotation.fail(sender, host(number), now);
        }
        assert!(rotation.is_suspended(sender, host(999), now));
        assert!(!rotation.is_suspended(host(1), host(999), now));
        rotation.fail(sender, host(1), now + PERIOD);
        assert!(!rotation.is_suspended(sender, host(5000), now + PERIOD));
    }
}
