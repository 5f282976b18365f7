//! Batches the writes of a busy core: all requests of one turn of its runtime are prepared first, then all are written.
//!
//! Our code and the kernel's TCP stack evict each other from the instruction cache, and a peer that gets several messages in a
//! row is woken once. Nothing waits for more work to arrive.

use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;

use crate::cores;

/// After a batch of one, so many writes go at once: on a quiet core yielding only costs.
const BACKOFF_WRITES: u8 = 4;

thread_local! {
    /// Counts writes that join a batch, and those that leave one.
    static EVENTS: Cell<u32> = const { Cell::new(0) };
    static BACKOFF: Cell<u8> = const { Cell::new(0) };
}

/// Before a write: lets the tasks that are ready now run first.
pub(crate) async fn join() {
    if cores::here().is_none() || BACKOFF.replace(BACKOFF.get().saturating_sub(1)) > 0 {
        return;
    }
    let joined = count_event();
    let mut has_yielded = false;
    // tokio's `yield_now` would ask the kernel for more events first.
    poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
    if count_event() == joined.wrapping_add(1) {
        BACKOFF.set(BACKOFF_WRITES);
    }
}

fn count_event() -> u32 {
    EVENTS.replace(EVENTS.get().wrapping_add(1))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn all_are_prepared_before_one_is_written() {
        cores::enter(0);
        let steps = RefCell::new(Vec::new());
        let request = async || {
            steps.borrow_mut().push("prepare");
            join().await;
            steps.borrow_mut().push("write");
        };
        for _ in 0..2 {
            futures_util::future::join(request(), request()).await;
            assert_eq!(steps.take(), ["prepare", "prepare", "write", "write"]);
        }
    }

    #[tokio::test]
    async fn a_quiet_core_seldom_yields() {
        cores::enter(0);
        join().await;
        assert!((0..BACKOFF_WRITES).all(|_| join().now_or_never().is_some()));
        assert!(join().now_or_never().is_none());
    }
}
