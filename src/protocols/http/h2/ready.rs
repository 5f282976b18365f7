//! Which requests of a connection are to be polled. A request keeps the waker of its place, and the next one has it
//! again: in the common case waking costs no memory, and no way through the runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use parking_lot::{Mutex, MutexGuard};

/// Places that were woken.
#[derive(Default)]
pub(super) struct Ready(Mutex<State>);

#[derive(Default)]
struct State {
    places: Vec<usize>,
    /// `None` while the connection is being polled: it looks here again before it goes to sleep.
    connection: Option<Waker>,
}

impl Ready {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The connection is being polled.
    pub(super) fn attend(&self) {
        self.lock().connection = None;
    }

    /// Gives all places that were woken, in exchange for an empty list.
    pub(super) fn take(&self, places: &mut Vec<usize>) {
        debug_assert!(places.is_empty(), "they were looked at");
        std::mem::swap(&mut self.lock().places, places);
    }

    /// False where there is something to do already. Otherwise the connection is woken with the next place.
    pub(super) fn sleep(&self, cx: &Context<'_>) -> bool {
        let mut state = self.lock();
        if state.places.is_empty() {
            state.connection = Some(cx.waker().clone());
        }
        state.places.is_empty()
    }
}

/// Wakes one place.
pub(super) struct Bell {
    place: usize,
    has_rung: AtomicBool,
    ready: Arc<Ready>,
}

impl Bell {
    pub(super) fn new(place: usize, ready: Arc<Ready>) -> Arc<Self> {
        Arc::new(Self { place, has_rung: AtomicBool::new(false), ready })
    }

    /// It can ring again. Before the place is looked at, so that nothing is missed.
    pub(super) fn rearm(&self) {
        self.has_rung.store(false, Ordering::Release);
    }

    pub(super) fn ring(&self) {
        if self.has_rung.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut state = self.ready.lock();
        state.places.push(self.place);
        let connection = state.connection.take();
        drop(state);
        if let Some(connection) = connection {
            connection.wake();
        }
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.ring();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.ring();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Count(Mutex<usize>);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            *self.0.lock() += 1;
        }
    }

    #[test]
    fn a_place_is_listed_once_and_the_connection_is_woken_once() {
        let woken = Arc::new(Count(Mutex::new(0)));
        let waker = Waker::from(woken.clone());
        let cx = Context::from_waker(&waker);
        let ready = Arc::new(Ready::default());
        let bells = [0, 1].map(|place| Bell::new(place, ready.clone()));
        ready.attend();
        bells[1].ring();
        bells[1].ring();
        assert!(!ready.sleep(&cx), "one was woken meanwhile");
        let mut places = Vec::new();
        ready.take(&mut places);
        assert_eq!(places, [1]);
        bells[1].rearm();
        assert!(ready.sleep(&cx));
        bells[1].ring();
        bells[0].ring();
        assert_eq!(*woken.0.lock(), 1);
        places.clear();
        ready.take(&mut places);
        assert_eq!(places, [1, 0]);
    }
}
