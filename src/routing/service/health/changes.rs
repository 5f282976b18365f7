//! Counts the events that can take an endpoint out of use, so that nobody has to poll all services for them.

use std::sync::atomic::{AtomicU64, Ordering};

static COUNT: AtomicU64 = AtomicU64::new(0);

/// Call it after the change.
pub fn note() {
    COUNT.fetch_add(1, Ordering::Release);
}

/// Read it before the endpoints.
pub fn count() -> u64 {
    COUNT.load(Ordering::Acquire)
}
