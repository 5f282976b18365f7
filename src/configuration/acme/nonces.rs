//! Unused nonces of a CA. Every response carries one, so most requests need not fetch a new one (RFC 8555, 6.5).

use std::collections::VecDeque;
use std::time::Duration;

use http::HeaderValue;
use parking_lot::Mutex;
use tokio::time::Instant;

const KEPT_MAX: usize = 64;
/// CAs forget them after a while.
const AGE_MAX: Duration = Duration::from_mins(1);

#[derive(Default)]
pub(crate) struct Nonces(Mutex<VecDeque<(Instant, HeaderValue)>>);

impl Nonces {
    pub(crate) fn put(&self, nonce: HeaderValue) {
        let mut all = self.0.lock();
        all.push_front((Instant::now(), nonce));
        all.truncate(KEPT_MAX);
    }

    /// The newest one.
    pub(crate) fn take(&self) -> Option<HeaderValue> {
        let (since, nonce) = self.0.lock().pop_front()?;
        (since.elapsed() < AGE_MAX).then_some(nonce)
    }
}
