//! The wall clock, in one place: certificates, cookies and log lines ask here what time it is.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// See [`set_skew`].
static SKEW_MS: AtomicI64 = AtomicI64::new(0);

/// Says how many milliseconds the system's clock is ahead of the true time, as a majority of the cluster knows it. [`now`] and
/// [`coarse_seconds`] subtract that, so that nothing expires by a wrong clock.
pub fn set_skew(ahead_ms: i64) {
    SKEW_MS.store(ahead_ms, Ordering::Relaxed);
}

/// Time since the Unix epoch. A clock that was set before 1970 counts as 1970.
pub fn now() -> Duration {
    let skew_ms = SKEW_MS.load(Ordering::Relaxed);
    let skew = Duration::from_millis(skew_ms.unsigned_abs());
    if skew_ms < 0 { system().saturating_add(skew) } else { system().saturating_sub(skew) }
}

/// [`now`] in milliseconds.
pub fn now_ms() -> u64 {
    milliseconds(now())
}

/// Whole milliseconds.
pub fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// As [`now`], without the correction.
#[expect(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
pub fn system() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Seconds since the Unix epoch, as of the kernel's last tick: much cheaper than [`now`].
pub fn coarse_seconds() -> u64 {
    let seconds = clock_gettime(ClockId::RealtimeCoarse).tv_sec;
    u64::try_from(seconds.saturating_sub(SKEW_MS.load(Ordering::Relaxed) / 1000)).unwrap_or(0)
}
