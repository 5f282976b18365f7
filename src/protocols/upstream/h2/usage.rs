//! Tracks the streams, blocked uploads and cancellations of an HTTP/2 connection, to decide whether it gets new requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_http::TokenBucket;
use tokio::time::Instant;

/// Servers close a connection on which too many streams are reset, with the streams of all other clients. nghttp2, and so
/// Node.js, allows 1,000 at once and 33 a second. A connection is retired well below that.
const CANCELS_BURST: u32 = 200;
const CANCELS_INTERVAL: Duration = Duration::from_millis(50);

/// Each lease and each body that is on its way holds a reference, so the count of references is that of streams.
pub(super) struct Usage {
    /// Large uploads that wait for the upstream's flow control.
    blocked_uploads: AtomicUsize,
    cancels: Mutex<TokenBucket>,
    is_retired: AtomicBool,
}

impl Usage {
    pub(super) fn new() -> Arc<Self> {
        let cancels = Mutex::new(TokenBucket::new(CANCELS_BURST, CANCELS_INTERVAL, Instant::now()));
        Arc::new(Self { blocked_uploads: 0.into(), cancels, is_retired: false.into() })
    }

    /// An upload that the upstream does not read can use up the window of the whole connection, and stop all others.
    pub(super) fn is_congested(&self) -> bool {
        self.blocked_uploads.load(Relaxed) > 0
    }

    /// It gets no more requests, and closes after its last.
    pub(super) fn is_retired(&self) -> bool {
        self.is_retired.load(Relaxed)
    }
}

/// One stream, shared by the bodies of its request and its response.
pub(super) struct Slot(Arc<Usage>);

impl Slot {
    pub(super) fn new(usage: &Arc<Usage>) -> Arc<Self> {
        Arc::new(Self(Arc::clone(usage)))
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        if is_blocked {
            self.0.blocked_uploads.fetch_add(1, Relaxed);
        } else {
            self.0.blocked_uploads.fetch_sub(1, Relaxed);
        }
    }
}

/// Held until a response ends. Dropping it earlier counts as a cancellation, since the stream is reset.
pub(super) struct CancelGuard(Option<Arc<Slot>>);

impl CancelGuard {
    pub(super) fn new(slot: Arc<Slot>) -> Self {
        Self(Some(slot))
    }

    /// The upstream has ended the response, or reset it.
    pub(super) fn end(&mut self) {
        self.0 = None;
    }
}

impl Drop for CancelGuard {
    fn drop(&mut self) {
        if let Some(Slot(usage)) = self.0.as_deref()
            && !usage.cancels.lock().take(Instant::now())
        {
            usage.is_retired.store(true, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cancels_retire_a_connection() {
        let usage = Usage::new();
        for _ in 0..10 * CANCELS_BURST {
            CancelGuard::new(Slot::new(&usage)).end();
        }
        assert!(!usage.is_retired());
        for _ in 0..10 * CANCELS_BURST {
            drop(CancelGuard::new(Slot::new(&usage)));
        }
        assert!(usage.is_retired());
        assert_eq!(Arc::strong_count(&usage), 1);
    }
}
