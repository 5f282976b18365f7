//! Shows requests, from their head to that of their response, to the watch of a change.
//!
//! There is one registry for the process. While nobody is subscribed, a request costs one load.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Weak};

use ::http::request::Parts;
use ::http::{HeaderMap, Method, Uri};
use pontoon_base::cores::PerCore;
use pontoon_http::{Exchange, Failure, Response};

static SUBSCRIPTIONS: AtomicUsize = AtomicUsize::new(0);
static CORES: LazyLock<PerCore<Core>> = LazyLock::new(|| PerCore::new(Core::default));

/// A request as routers see it.
pub struct Visit {
    pub exchange: Arc<Exchange>,
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
}

/// Called on the data plane's cores, so it must not block.
pub trait Listener: Send + Sync {
    /// There is no response if the client has left before it.
    fn ended(&self, visit: &Visit, response: Option<&Response>, failure: Option<&Failure>);

    /// `is_rejection`: the client has no acceptable certificate.
    fn handshake_failed(&self, server_name: &str, is_rejection: bool, error: &dyn ToString);
}

/// Its listener is called until it is dropped.
pub struct Subscription(Arc<dyn Listener>);

#[derive(Default)]
struct Core {
    listeners: Vec<Arc<dyn Listener>>,
    begun: Vec<Weak<Visit>>,
}

impl Subscription {
    pub fn new(listener: Arc<dyn Listener>) -> Self {
        CORES.each(|core| core.listeners.push(listener.clone()));
        SUBSCRIPTIONS.fetch_add(1, Relaxed);
        Self(listener)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        SUBSCRIPTIONS.fetch_sub(1, Relaxed);
        CORES.each(|core| {
            core.listeners.retain(|listener| !Arc::ptr_eq(listener, &self.0));
            if core.listeners.is_empty() {
                core.begun = Vec::new();
            }
        });
    }
}

impl Visit {
    /// It is [`pending`] until it is dropped.
    #[cold]
    pub fn begin(exchange: &Arc<Exchange>, parts: &Parts) -> Arc<Self> {
        let visit = Arc::new(Self {
            exchange: exchange.clone(),
            method: parts.method.clone(),
            uri: parts.uri.clone(),
            headers: parts.headers.clone(),
        });
        let begun = &mut CORES.local().begun;
        if begun.len() == begun.capacity() {
            begun.retain(|visit| visit.strong_count() > 0);
            // Keeps the cost of sweeps constant for each request.
            begun.reserve(begun.len());
        }
        begun.push(Arc::downgrade(&visit));
        visit
    }

    #[cold]
    pub fn end(&self, response: Option<&Response>, failure: Option<&Failure>) {
        for listener in &CORES.local().listeners {
            listener.ended(self, response, failure);
        }
    }
}

#[inline]
pub fn has_listeners() -> bool {
    SUBSCRIPTIONS.load(Relaxed) > 0
}

#[cold]
pub fn handshake_failed(server_name: &str, is_rejection: bool, error: &dyn ToString) {
    for listener in &CORES.local().listeners {
        listener.handshake_failed(server_name, is_rejection, error);
    }
}

/// The requests that wait for their response.
pub fn pending() -> Vec<Arc<Visit>> {
    let mut all = Vec::new();
    CORES.each(|core| all.extend(core.begun.iter().filter_map(Weak::upgrade)));
    all
}
