//! Holds responses back briefly, so that a busy client receives GOAWAY while it has no request to send.
//!
//! Browsers lose requests that are assigned to a connection but still unsent when GOAWAY arrives. Most requests are
//! triggered by a response, so a client that awaits all its responses has none pending.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Open, but for a moment in a drain.
#[derive(Default)]
pub(super) struct Pause {
    is_on: AtomicBool,
    over: Notify,
}

impl Pause {
    pub(super) fn begin(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.is_on.store(false, Ordering::Relaxed);
        self.over.notify_waiters();
    }

    /// Completes when responses may be sent. Callers must be polled by the connection's task.
    pub(super) async fn resumed(&self) {
        if self.is_on.load(Ordering::Relaxed) {
            // In a box: a request holds no memory for it.
            Box::pin(self.over.notified()).await;
        }
    }
}
