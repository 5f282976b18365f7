//! Lets black-box tests shorten the long timeouts and pauses that have no option.

use std::sync::LazyLock;
use std::time::Duration;

/// `wait`, but at most `PONTOON_TEST_WAIT_SECONDS_MAX`. Release builds ignore that variable.
///
/// A cap, unlike a factor, leaves short timeouts as they are, which a busy machine needs.
pub fn capped(wait: Duration) -> Duration {
    static CAP: LazyLock<Option<Duration>> = LazyLock::new(|| {
        let seconds = std::env::var("PONTOON_TEST_WAIT_SECONDS_MAX").ok()?.parse().ok()?;
        (cfg!(debug_assertions) && seconds > 0).then_some(Duration::from_secs(seconds))
    });
    CAP.map_or(wait, |cap| wait.min(cap))
}
