//! Detects routers, servers and authenticators that fail most of their requests, with or without a health check.
//!
//! Each has its own [`Outcomes`], so a change of its configuration starts the count again. Until its first failure, that
//! is empty and a request costs one load.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::cores::is_sweep_due;
use tokio::time::Instant;

use super::Failure;

/// Fewer failures say nothing.
pub const FAILURES_MIN: u32 = 3;
/// After so many successes in a row, it works again.
const RECOVERED_AFTER: u32 = 5;
/// Recorded failures expire after this long without another.
pub const FAILURE_TTL: Duration = Duration::from_mins(5);

/// As [`FAILURE_TTL`], for failures without a success between them: a rarely visited site has no other evidence.
pub const STREAK_TTL: Duration = Duration::from_hours(6);

/// All that have failed at least once.
static TRACKED: Mutex<Vec<Weak<Tracked>>> = Mutex::new(Vec::new());

/// What handles requests. Names are qualified.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A `forwardAuth` middleware.
    Authenticator(Arc<str>),
    Server {
        service: Arc<str>,
        url: Arc<str>,
    },
    TcpServer {
        service: Arc<str>,
        address: Arc<str>,
    },
    UdpServer {
        service: Arc<str>,
        address: Arc<str>,
    },
    Router(Arc<str>),
}

/// Something that fails most of its requests.
#[derive(Debug, Clone)]
pub struct Failing {
    pub subject: Subject,
    /// How many of its last `requests` have failed.
    pub failures: u32,
    pub requests: u32,
    pub last: Failure,
}

/// The latest outcome of something that has failed before. With sparse traffic, only the sum over all peers is significant.
#[derive(Debug, Clone)]
pub struct Streak {
    pub subject: Subject,
    /// Failures since the last success.
    pub failures: u32,
    /// Since the last failure, or since the success that followed it.
    pub age: Duration,
    pub last: Failure,
}

/// The last outcomes of one subject.
#[derive(Default)]
pub struct Outcomes(OnceLock<Arc<Tracked>>);

struct Tracked {
    subject: Subject,
    /// A [`Window`]. Cores may overwrite each other's outcomes, which only thins out the sample.
    window: AtomicU64,
    last: Mutex<(Instant, Failure)>,
    streak: AtomicU32,
    /// The first success after the last streak.
    recovered: Mutex<Instant>,
}

impl Tracked {
    #[cold]
    fn end_streak(&self) {
        self.streak.store(0, Relaxed);
        if let Some(mut recovered) = self.recovered.try_lock() {
            *recovered = Instant::now();
        }
    }
}

/// Up to 32 outcomes, the newest in the lowest bit, below a marker bit. 0 while none of them is a failure.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Window(u64);

impl Window {
    #[must_use]
    pub fn with(self, has_failed: bool) -> Self {
        let shifted = self.0.max(1) << 1 | u64::from(has_failed);
        let bits = if shifted >> 33 == 0 { shifted } else { shifted & 0xffff_ffff | 1 << 32 };
        Self(if bits.is_power_of_two() { 0 } else { bits })
    }

    /// Failures since the last success.
    pub fn streak(self) -> u32 {
        self.0.trailing_ones().min(self.0.checked_ilog2().unwrap_or(0))
    }

    /// Failures and requests, if most have failed.
    pub fn failing(self) -> Option<(u32, u32)> {
        let (requests, failures) = (self.0.checked_ilog2()?, self.0.count_ones() - 1);
        let has_recovered = self.0.trailing_zeros() >= RECOVERED_AFTER;
        (failures >= FAILURES_MIN && 2 * failures > requests && !has_recovered)
            .then_some((failures, requests))
    }
}

impl Outcomes {
    #[inline]
    pub fn succeeded(&self) {
        let Some(tracked) = self.0.get() else { return };
        let window = Window(tracked.window.load(Relaxed));
        if window.0 != 0 {
            tracked.window.store(window.with(false).0, Relaxed);
            if tracked.streak.load(Relaxed) != 0 {
                tracked.end_streak();
            }
        }
    }

    #[cold]
    pub fn failed(&self, subject: impl FnOnce() -> Subject, failure: &Failure) {
        self.failed_at(Instant::now(), subject, failure);
    }

    fn failed_at(&self, now: Instant, subject: impl FnOnce() -> Subject, failure: &Failure) {
        let tracked = self.0.get_or_init(|| {
            let last = Mutex::new((now, failure.clone()));
            let tracked = Arc::new(Tracked {
                subject: subject(),
                window: AtomicU64::new(0),
                last,
                streak: AtomicU32::new(0),
                recovered: Mutex::new(now),
            });
            let mut all = TRACKED.lock();
            if is_sweep_due(all.len()) {
                all.retain(|tracked| tracked.strong_count() > 0);
            }
            all.push(Arc::downgrade(&tracked));
            tracked
        });
        let mut window = Window(tracked.window.load(Relaxed));
        if let Some(mut last) = tracked.last.try_lock() {
            if now.saturating_duration_since(last.0) >= FAILURE_TTL {
                window = Window::default();
            }
            if now.saturating_duration_since(last.0) >= STREAK_TTL {
                tracked.streak.store(0, Relaxed);
            }
            *last = (now, failure.clone());
        }
        tracked.window.store(window.with(true).0, Relaxed);
        tracked.streak.store(tracked.streak.load(Relaxed).saturating_add(1), Relaxed);
    }
}

/// Stops reporting objects that have been replaced. Open connections can keep them alive for hours.
pub fn forget(is_replaced: impl Fn(&Subject) -> bool) {
    TRACKED.lock().retain(|it| it.upgrade().is_some_and(|it| !is_replaced(&it.subject)));
}

/// All that fail most of their requests on this peer: authenticators, then servers, then routers.
pub fn failing() -> Vec<Failing> {
    let all = TRACKED.lock().clone();
    let judge = |tracked: Arc<Tracked>| {
        let (failures, requests) = Window(tracked.window.load(Relaxed)).failing()?;
        let (at, last) = tracked.last.lock().clone();
        let subject = tracked.subject.clone();
        (at.elapsed() < FAILURE_TTL).then_some(Failing { subject, failures, requests, last })
    };
    let mut failing: Vec<_> = all.iter().filter_map(Weak::upgrade).filter_map(judge).collect();
    failing.sort_by(|one, other| one.subject.cmp(&other.subject));
    // An object can have its first failure after it was replaced.
    failing.dedup_by(|one, other| one.subject == other.subject);
    failing
}

/// Those of routers and TCP servers, newest first.
pub fn streaks() -> Vec<Streak> {
    let all = TRACKED.lock().clone();
    let streak = |tracked: Arc<Tracked>| {
        let failures = tracked.streak.load(Relaxed);
        let (failed, last) = tracked.last.lock().clone();
        let age = if failures == 0 { tracked.recovered.lock().elapsed() } else { failed.elapsed() };
        (age < STREAK_TTL).then(|| Streak { subject: tracked.subject.clone(), failures, age, last })
    };
    let sites = all
        .iter()
        .filter_map(Weak::upgrade)
        .filter(|it| matches!(it.subject, Subject::Router(_) | Subject::TcpServer { .. }));
    let mut streaks: Vec<_> = sites.filter_map(streak).collect();
    streaks.sort_by_key(|streak| streak.age);
    streaks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FailureKind;

    /// `x` is a failure, `.` a success.
    fn after(outcomes: &str) -> Window {
        outcomes.chars().fold(Window::default(), |window, outcome| window.with(outcome == 'x'))
    }

    #[test]
    fn a_majority_of_at_least_three_failures_counts() {
        assert_eq!(after("xx").failing(), None);
        assert_eq!(after("....xxx").failing(), Some((3, 3)));
        assert_eq!(after("x..x.x.").failing(), None);
        assert_eq!(after(&"xx.".repeat(100)).failing(), Some((21, 32)));
    }

    #[test]
    fn successes_end_it() {
        let dead = "x".repeat(100);
        assert_eq!(after(&format!("{dead}....")).failing(), Some((28, 32)));
        assert_eq!(after(&format!("{dead}.....")).failing(), None);
        assert_eq!(after(&(dead + &".".repeat(32))), Window::default());
    }

    #[test]
    fn a_streak_spans_long_pauses_and_ends_with_one_success() {
        let subject = Subject::Router("sparse@test".into());
        let count = || streaks().iter().find(|it| it.subject == subject).map(|it| it.failures);
        let (outcomes, failure) = (Outcomes::default(), Failure::new(FailureKind::Dns, ""));
        let fail = |hours| {
            outcomes.failed_at(
                Instant::now() + Duration::from_hours(hours),
                || subject.clone(),
                &failure,
            );
        };
        (0..3).for_each(fail);
        assert_eq!(count(), Some(3));
        fail(9);
        assert_eq!(count(), Some(1));
        outcomes.succeeded();
        assert_eq!(count(), Some(0));
    }

    #[test]
    fn it_is_forgotten_with_its_object_and_with_time() {
        let subject = Subject::Router("forgotten@test".into());
        let is_listed = || failing().iter().any(|one| one.subject == subject);
        let (outcomes, failure) = (Outcomes::default(), Failure::new(FailureKind::Dns, ""));
        let fail = |times, after| {
            for _ in 0..times {
                outcomes.failed_at(Instant::now() + after, || subject.clone(), &failure);
            }
        };
        fail(3, Duration::ZERO);
        assert!(is_listed());
        fail(1, FAILURE_TTL);
        assert!(!is_listed());
        fail(2, FAILURE_TTL);
        assert!(is_listed());
        drop(outcomes);
        assert!(!is_listed());
    }
}
