//! Resolves upstream host names with the system's resolver.
//!
//! A lookup blocks a thread, so concurrent lookups for one server are coalesced. An unresponsive name server then cannot
//! exhaust the thread pool, or delay lookups of other names.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{Shared, WeakShared};
use parking_lot::Mutex;

/// More addresses of one name than this are not tried.
const ADDRESSES_MAX: usize = 16;

type LookupResult = Result<Arc<[SocketAddr]>, Arc<io::Error>>;
type PendingLookup = Pin<Box<dyn Future<Output = LookupResult> + Send>>;

/// The source of the `io::Error` of a failed lookup.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct LookupError(Arc<io::Error>);

/// The lookup in progress, if any. It is dropped with its last waiter, so results are never cached.
#[derive(Default)]
pub(super) struct Lookup(Mutex<Option<WeakShared<PendingLookup>>>);

impl std::fmt::Debug for Lookup {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Lookup")
    }
}

impl Lookup {
    /// The addresses of a name, in the resolver's order.
    pub(super) async fn addresses(&self, host: &str, port: u16) -> io::Result<Arc<[SocketAddr]>> {
        let asked = self.resolve(|| {
            let host = host.to_owned();
            Box::pin(async move {
                let found = tokio::net::lookup_host((host, port)).await.map_err(Arc::new)?;
                Ok(found.take(ADDRESSES_MAX).collect())
            })
        });
        asked.await.map_err(|error| io::Error::new(error.kind(), LookupError(error)))
    }

    fn resolve(&self, question: impl FnOnce() -> PendingLookup) -> Shared<PendingLookup> {
        let mut asked = self.0.lock();
        let same = asked.as_ref().and_then(WeakShared::upgrade);
        if let Some(same) = same.filter(|same| same.peek().is_none()) {
            return same;
        }
        let new = question().shared();
        *asked = new.downgrade();
        new
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn who_waits_for_the_same_name_asks_once() {
        let (lookup, asked) = (Lookup::default(), AtomicUsize::new(0));
        let (answer, wait) = tokio::sync::oneshot::channel::<()>();
        let mut wait = Some(wait);
        let mut question = || {
            lookup.resolve(|| {
                asked.fetch_add(1, Ordering::Relaxed);
                let wait = wait.take();
                Box::pin(async move {
                    if let Some(wait) = wait {
                        wait.await.unwrap();
                    }
                    Ok(Arc::from([SocketAddr::from(([127, 0, 0, 1], 80))]))
                })
            })
        };
        let (one, other) = (question(), question());
        answer.send(()).unwrap();
        assert_eq!(one.await.unwrap(), other.await.unwrap());
        assert_eq!(asked.load(Ordering::Relaxed), 1);
        // What was found is asked for again.
        question().await.unwrap();
        assert_eq!(asked.load(Ordering::Relaxed), 2);
    }

    #[tokio::test]
    async fn addresses_come_from_the_system() {
        let found = Lookup::default().addresses("localhost", 80).await.unwrap();
        assert!(found.iter().all(|address| address.ip().is_loopback() && address.port() == 80));
        assert!(Lookup::default().addresses("no.such.name.invalid", 80).await.is_err());
    }
}
