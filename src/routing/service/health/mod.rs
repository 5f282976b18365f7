//! The health of servers, from active probes and from failed requests (passive checks).
//!
//! Each peer decides independently. The state is keyed by the server's URL, and survives configuration changes.

mod checker;
mod probe;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::options::PassiveHealthCheck;

pub use checker::{Checker, Probe, ProbeError, Schedule, Target, Timing};

/// Health of one server. A server is healthy until it is known not to be.
#[derive(Debug)]
pub struct Health {
    /// What the last probe found, or a passive check that leaves it to the next probe.
    up: AtomicBool,
    /// Consecutive probes that have found the opposite of `up`.
    contrary: AtomicU32,
    /// True while `trouble` holds something: the request path looks no further otherwise.
    troubled: AtomicBool,
    trouble: Mutex<PassiveState>,
    /// When the next probe is due; a new checker goes on from there.
    due: Mutex<Option<Instant>>,
    /// None until the first probe.
    checked: Mutex<Option<ProbeResult>>,
}

/// The result of the last probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeResult {
    /// In words.
    pub said: Arc<str>,
    /// Since when probes have found the server up, or down, in seconds since 1970.
    pub since: u64,
}

#[derive(Debug, Default)]
struct PassiveState {
    /// Failures since `first`, which is within the window.
    failures: u32,
    first: Option<Instant>,
    /// Left out until then.
    out_until: Option<Instant>,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            up: AtomicBool::new(true),
            contrary: AtomicU32::new(0),
            troubled: AtomicBool::new(false),
            trouble: Mutex::default(),
            due: Mutex::default(),
            checked: Mutex::default(),
        }
    }
}

impl Health {
    /// True for a server that may get requests.
    pub fn is_up(&self) -> bool {
        self.up.load(Relaxed) && (!self.troubled.load(Relaxed) || !self.is_ejected(Instant::now()))
    }

    /// Takes over what a probe found; true if that is news.
    pub fn set_up(&self, up: bool) -> bool {
        self.contrary.store(0, Relaxed);
        self.up.swap(up, Relaxed) != up
    }

    /// Counts a probe. True if it agrees with the state, or is the last of the `needed` in a row that change it.
    fn is_confirmed(&self, up: bool, needed: u32) -> bool {
        self.up.load(Relaxed) == up || self.contrary.fetch_add(1, Relaxed) + 1 >= needed
    }

    /// What the last probe found; `None` before the first one, and for servers that are not probed.
    pub fn checked(&self) -> Option<ProbeResult> {
        self.checked.lock().clone()
    }

    /// Stores a probe's result. `news` is true if it changed the server's state.
    fn record_probe(&self, said: &str, news: bool) {
        let mut checked = self.checked.lock();
        let since = checked.as_ref().map(|checked| checked.since).filter(|_| !news);
        let since = since.unwrap_or_else(|| pontoon_base::clock::now().as_secs());
        *checked = Some(ProbeResult { said: said.into(), since });
    }

    /// Whether the server counts as up at a given time.
    #[cfg(test)]
    pub(super) fn is_up_at(&self, now: Instant) -> bool {
        self.up.load(Relaxed) && !self.is_ejected(now)
    }

    fn is_ejected(&self, now: Instant) -> bool {
        let mut trouble = self.trouble.lock();
        let Some(until) = trouble.out_until else { return false };
        if now < until {
            return true;
        }
        *trouble = PassiveState::default();
        self.troubled.store(false, Relaxed);
        false
    }

    /// A request was answered well: earlier failures are forgotten.
    pub(super) fn request_succeeded(&self) {
        if self.troubled.load(Relaxed) {
            let mut trouble = self.trouble.lock();
            // A slow answer from before does not bring a server back that has been taken out since.
            if trouble.out_until.is_none() {
                *trouble = PassiveState::default();
                self.troubled.store(false, Relaxed);
            }
        }
    }

    /// When the next probe is due: as planned earlier, but no later than `interval` from `now`.
    fn due_within(&self, interval: Duration, now: Instant) -> Instant {
        let latest = now + interval;
        let mut due = self.due.lock();
        let at = due.map_or(latest, |due| due.min(latest));
        *due = Some(at);
        at
    }

    fn set_due(&self, at: Instant) {
        *self.due.lock() = Some(at);
    }
}

/// `passiveHealthCheck`, ready to use.
#[derive(Debug)]
pub struct Passive {
    window: Duration,
    failures_max: u32,
    /// Probes bring a server back, instead of time.
    probed: bool,
}

impl Passive {
    /// `probed` says that the servers have an active health check too.
    pub fn new(options: &PassiveHealthCheck, probed: bool) -> Self {
        let default = PassiveHealthCheck::default().failure_window;
        let window = options.failure_window.positive().unwrap_or_else(|| default.into());
        let failures_max = u32::try_from(options.max_failed_attempts).unwrap_or(1).max(1);
        Self { window, failures_max, probed }
    }

    /// A request failed: enough of them within the window take the server out. True for the one that did.
    pub fn failed(&self, health: &Health, now: Instant) -> bool {
        let mut trouble = health.trouble.lock();
        if trouble.out_until.is_some_and(|until| now < until) {
            return false;
        }
        if trouble.first.is_none_or(|first| now.duration_since(first) > self.window) {
            *trouble = PassiveState { failures: 0, first: Some(now), out_until: None };
        }
        trouble.failures = trouble.failures.saturating_add(1);
        if trouble.failures < self.failures_max {
            health.troubled.store(true, Relaxed);
            return false;
        }
        if self.probed {
            *trouble = PassiveState::default();
            health.troubled.store(false, Relaxed);
            return health.set_up(false);
        }
        trouble.out_until = Some(now + self.window);
        health.troubled.store(true, Relaxed);
        true
    }
}

#[cfg(test)]
mod tests {
    use pontoon_config::value;

    use super::*;

    fn passive(seconds: i64, attempts: i64, probed: bool) -> Passive {
        let options = PassiveHealthCheck {
            failure_window: value::Duration::from_secs(seconds),
            max_failed_attempts: attempts,
        };
        Passive::new(&options, probed)
    }

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_failure_takes_a_server_out_for_the_window() {
        let (passive, health, now) = (passive(10, 1, false), Health::default(), Instant::now());
        assert!(passive.failed(&health, now));
        assert!(!health.is_up());
        health.request_succeeded();
        assert!(!passive.failed(&health, now + seconds(9)), "it is out already");
        assert!(!health.is_up_at(now + seconds(9)));
        assert!(health.is_up_at(now + seconds(10)));
    }

    #[test]
    fn only_failures_within_the_window_add_up() {
        let (passive, health, now) = (passive(10, 3, false), Health::default(), Instant::now());
        for after in [0, 0, 11, 11] {
            passive.failed(&health, now + seconds(after));
        }
        assert!(health.is_up());
        passive.failed(&health, now + seconds(11));
        assert!(!health.is_up());
    }

    #[test]
    fn a_success_clears_failures() {
        let (passive, health, now) = (passive(10, 2, false), Health::default(), Instant::now());
        passive.failed(&health, now);
        health.request_succeeded();
        passive.failed(&health, now);
        assert!(health.is_up());
    }

    #[test]
    fn a_probe_brings_a_probed_server_back_and_time_does_not() {
        let (passive, health, now) = (passive(10, 1, true), Health::default(), Instant::now());
        assert!(passive.failed(&health, now));
        assert!(!health.is_up_at(now + seconds(60)));
        assert!(health.set_up(true));
        assert!(health.is_up());
    }

    #[test]
    fn a_new_checker_keeps_the_time_of_the_next_probe() {
        let (health, now) = (Health::default(), Instant::now());
        let first = health.due_within(seconds(30), now);
        assert_eq!(first, now + seconds(30), "the first probe comes after one interval");
        assert_eq!(health.due_within(seconds(30), now + seconds(20)), first);
        assert_eq!(health.due_within(seconds(5), now + seconds(20)), now + seconds(25));
    }
}
