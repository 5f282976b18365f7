//! The retry loop that all watching providers share.
//!
//! After an error, the source is followed again with backoff. The loop itself publishes no entries, so an outage leaves the last
//! configuration active.

use std::fmt::Display;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::retry::Retry;
use super::{Entries, ProviderError, Sent, Updates};

/// Limits the refreshes of a source that changes constantly to a tenth of the time.
const PAUSE_FACTOR: u32 = 9;
/// The shortest pause between two refreshes.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The longest pause between two refreshes.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The handle through which a source publishes its entries and its health.
pub(super) struct Feed {
    sent: Sent,
    retry: Retry,
    updates: Updates,
}

impl Feed {
    /// Sends all objects, unless they share their memory with the previous ones.
    pub(super) fn send(&mut self, entries: &Entries) {
        self.sent.send(entries);
    }

    /// The source may have lost data, although no request has failed.
    pub(super) fn begin_epoch(&self) {
        self.updates.begin_epoch();
    }

    /// Reports that the source responds, so that the next failure starts a new outage.
    pub(super) fn works(&mut self) {
        self.retry.works();
    }
}

/// A source that can be watched. It keeps its state across retries.
#[async_methods]
pub(super) trait Source: Send {
    /// The error that ends a watch.
    type Error: Display + Send;

    /// Follows the source until it fails. Returns `Ok` if there is nothing to watch.
    async fn follow(&mut self, feed: &mut Feed) -> Result<(), Self::Error>;
}

/// Follows `source` until `stop`, and retries with backoff after each error.
pub(super) async fn follow<S: Source>(
    provider: &'static str,
    mut source: S,
    updates: Updates,
    stop: CancellationToken,
) -> Result<(), ProviderError> {
    let retry = Retry::new(provider, updates.clone());
    let mut feed = Feed { sent: Sent::new(updates.clone()), retry, updates };
    loop {
        match stop.run_until_cancelled(source.follow(&mut feed)).await {
            None => return Ok(()),
            Some(Ok(())) => {
                feed.works();
                return Ok(());
            }
            Some(Err(error)) => feed.retry.failed(&error),
        }
        if feed.sent.has_ended() {
            return Err(ProviderError::Ended);
        }
        if stop.run_until_cancelled(feed.retry.wait()).await.is_none() {
            return Ok(());
        }
    }
}

/// Throttles a source that changes constantly: each refresh is followed by a pause nine times as long.
pub(super) struct Pace(Instant);

impl Pace {
    /// Marks the start of a refresh.
    pub(super) fn start() -> Self {
        Self(Instant::now())
    }

    /// Ends the refresh, and waits until the next one may start.
    pub(super) async fn rest(self) {
        tokio::time::sleep(pause_after(self.0.elapsed())).await;
    }
}

fn pause_after(refresh: Duration) -> Duration {
    refresh.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails `breaks` times, and adds an object on each attempt.
    struct Flaky {
        breaks: usize,
        entries: Entries,
    }

    #[async_methods]
    impl Source for Flaky {
        type Error = String;

        async fn follow(&mut self, feed: &mut Feed) -> Result<(), String> {
            let key = format!("http/routers/{}", self.entries.len());
            self.entries.insert(key.into(), "{}".into());
            feed.send(&self.entries);
            if self.entries.len() > self.breaks { Ok(()) } else { Err("it broke".to_owned()) }
        }
    }

    #[tokio::test]
    async fn a_source_that_breaks_is_followed_again_with_what_it_knew() {
        let (updates, mut intake) = Updates::channel();
        let started = Instant::now();
        let source = Flaky { breaks: 1, entries: Entries::new() };
        follow("x", source, updates, CancellationToken::new()).await.unwrap();
        assert_eq!(intake.newest.borrow_and_update().as_ref().unwrap().entries.len(), 2);
        assert!(started.elapsed() >= Duration::from_millis(250));
    }

    #[tokio::test]
    async fn without_a_reader_it_ends() {
        let (updates, intake) = Updates::channel();
        drop(intake);
        let source = Flaky { breaks: usize::MAX, entries: Entries::new() };
        let ended = follow("x", source, updates, CancellationToken::new()).await;
        assert!(matches!(ended, Err(ProviderError::Ended)));
    }

    #[test]
    fn pauses_are_nine_times_as_long_as_refreshes_within_limits() {
        for (refresh, rest) in [(0, 10), (20, 180), (5000, 2000)] {
            assert_eq!(pause_after(Duration::from_millis(refresh)), Duration::from_millis(rest));
        }
    }
}
