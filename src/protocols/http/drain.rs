//! Graceful shutdown of client connections.
//!
//! A keep-alive client may already have sent its next request when draining starts. So the close is announced first
//! (`Connection: close` on the next response, or GOAWAY), and idle connections are closed only after a grace period.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::linger;

/// How long a new connection may take to send its first request, which is probably in flight. Go's `http.Server` waits as
/// long.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(5);
/// The minimum time for an idle connection to send another request, whose response announces the close. A less active client
/// is unlikely to send one just as its connection closes.
const NEXT_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// How long a client may stall its last responses while others wait for its connection slot.
const URGENT_DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// When an entry point stops accepting connections. Set at shutdown, and shared by clones.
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

    /// Starts draining without a grace period for idle clients.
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

    /// How long a draining connection waits for its first request.
    pub(super) fn first_request_timeout(&self) -> Duration {
        if self.is_urgent() { Duration::ZERO } else { FIRST_REQUEST_GRACE }
    }

    /// How long a draining connection waits for another request: while the entry point still accepts, and at least briefly.
    pub(super) fn next_request_timeout(&self) -> Duration {
        if self.is_urgent() {
            return Duration::ZERO;
        }
        let closing = self.terms.closing.0.get();
        let open =
            closing.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()));
        open.max(NEXT_REQUEST_GRACE)
    }

    /// How long a closing connection waits for a client that does not read its last responses.
    pub(super) fn delivery_timeout(&self, write_timeout: Option<Duration>) -> Duration {
        let most = if self.is_urgent() { URGENT_DELIVERY_TIMEOUT } else { linger::STALL_MAX };
        write_timeout.map_or(most, |limit| limit.min(most))
    }

    fn is_urgent(&self) -> bool {
        self.terms.hurried.load(Ordering::Relaxed)
    }

    /// Like [`Drain::begun`], but also waits out the grace period for a connection's first request.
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
