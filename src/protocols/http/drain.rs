//! How connections learn that they have to end.
//!
//! A client that keeps a connection may have sent its next request before it hears of the end. So the end is said first
//! (`Connection: close` with the next response, GOAWAY), and connections on which nothing comes are ended later.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::linger;

/// How long a client that has only just come may take for its first request: it is on its way, and would be lost. Go's
/// `http.Server` waits as long.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(5);
/// How long a client may take at least for the request with whose response it hears of the end. One that asks less often
/// has hardly sent its next request in the moment in which its connection ends.
const NEXT_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// How long a client may accept nothing of its last responses while others wait for its place.
const URGENT_DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// When an entry point takes no more connections. Known once it is told to end; clones share it.
#[derive(Clone, Default)]
pub struct AcceptDeadline(Arc<OnceLock<Instant>>);

impl AcceptDeadline {
    /// Set before connections are told to drain. The first time counts.
    pub fn set(&self, at: Instant) {
        self.0.get_or_init(|| at);
    }
}

/// Tells connections to end between two requests. Clones share it.
#[derive(Clone, Default)]
pub struct Drain {
    begun: CancellationToken,
    terms: Arc<Policy>,
}

#[derive(Default)]
struct Policy {
    /// Others wait for the place.
    hurried: AtomicBool,
    closing: AcceptDeadline,
}

impl Drain {
    /// Begins with `stop`, or before.
    pub fn with(stop: &CancellationToken, closing: &AcceptDeadline) -> Self {
        let terms = Policy { closing: closing.clone(), ..Policy::default() };
        Self { begun: stop.child_token(), terms: Arc::new(terms) }
    }

    #[cfg(test)]
    pub fn begin(&self) {
        self.begun.cancel();
    }

    /// Begins now, and has no time for clients that ask nothing.
    pub fn begin_urgent(&self) {
        self.terms.hurried.store(true, Ordering::Relaxed);
        self.begun.cancel();
    }

    pub fn has_begun(&self) -> bool {
        self.begun.is_cancelled()
    }

    /// Ready once it has begun and the runtime has looked at its sockets since. What had arrived by then is found by
    /// whoever reads first and asks this second: a busy core would else close connections on requests that wait in the
    /// kernel.
    pub async fn begun(&self) {
        self.begun.cancelled().await;
        tokio::task::yield_now().await;
    }

    /// How long a client's first request is waited for, once it has begun.
    pub(super) fn first_request_timeout(&self) -> Duration {
        if self.is_urgent() { Duration::ZERO } else { FIRST_REQUEST_GRACE }
    }

    /// How long a further request is waited for: as long as others may still come, and for a moment at least.
    pub(super) fn next_request_timeout(&self) -> Duration {
        if self.is_urgent() {
            return Duration::ZERO;
        }
        let closing = self.terms.closing.0.get();
        let open =
            closing.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()));
        open.max(NEXT_REQUEST_GRACE)
    }

    /// How long a connection that is being closed waits for a client that accepts nothing of its last responses.
    pub(super) fn delivery_timeout(&self, write_timeout: Option<Duration>) -> Duration {
        let most = if self.is_urgent() { URGENT_DELIVERY_TIMEOUT } else { linger::STALL_MAX };
        write_timeout.map_or(most, |limit| limit.min(most))
    }

    fn is_urgent(&self) -> bool {
        self.terms.hurried.load(Ordering::Relaxed)
    }

    /// As [`Drain::begun`], for a client that has not said anything yet.
    pub async fn first_request_expired(&self) {
        self.begun().await;
        let grace = self.first_request_timeout();
        if !grace.is_zero() {
            tokio::time::sleep(grace).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_asked_before_is_waited_for_until_the_port_closes() {
        let hour = Duration::from_hours(1);
        for (from_now, least) in [(Some(hour), hour / 2), (None, NEXT_REQUEST_GRACE)] {
            let closing = AcceptDeadline::default();
            let drain = Drain::with(&CancellationToken::new(), &closing);
            if let Some(from_now) = from_now {
                closing.set(Instant::now() + from_now);
                closing.set(Instant::now());
            }
            let grace = drain.next_request_timeout();
            assert!(grace >= least && grace <= hour, "{grace:?}");
            drain.begin_urgent();
            assert_eq!(drain.next_request_timeout(), Duration::ZERO);
        }
    }
}
