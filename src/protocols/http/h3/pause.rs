//! Responses that wait for a moment, so that a busy client is told of the end while it has nothing else to send.
//!
//! Browsers lose requests that they have given to a connection, and not sent yet, when GOAWAY comes. Most requests follow from a
//! response: who waits for all of its responses is about to send none.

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

    /// Ready when responses may be sent. All who use this are polled by the connection's task.
    pub(super) async fn resumed(&self) {
        if self.is_on.load(Ordering::Relaxed) {
            // In a box: a request holds no memory for it.
            Box::pin(self.over.notified()).await;
        }
    }
}
