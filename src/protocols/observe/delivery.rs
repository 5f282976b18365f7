//! Whether what is sent to others gets there: said when it changes, not each time.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// Longest time that one delivery takes.
const TIME_MAX: Duration = Duration::from_secs(10);
/// Longest time for a delivery once the program ends.
const LAST_TIME_MAX: Duration = Duration::from_secs(2);

/// How the last delivery went.
#[derive(Debug)]
pub(super) struct Delivery {
    /// The option that asks for it.
    sink: &'static str,
    failing: bool,
    /// When nothing is waited for any longer, once the program ends.
    latest: Option<Instant>,
}

impl Delivery {
    pub(super) fn new(sink: &'static str) -> Self {
        Self { sink, failing: false, latest: None }
    }

    pub(super) fn sink(&self) -> &'static str {
        self.sink
    }

    /// Notes how a delivery went.
    pub(super) fn note(&mut self, result: &Result<(), String>) {
        match result {
            Ok(()) if self.failing => info!(sink = self.sink, "telemetry is delivered again"),
            Err(error) if !self.failing => {
                warn!(sink = self.sink, error, "telemetry cannot be delivered");
            }
            Ok(()) | Err(_) => {}
        }
        self.failing = result.is_err();
    }

    /// Waits for a delivery, for a limited time; for little once `stop` has been cancelled, and for all that is sent after
    /// that together.
    pub(super) async fn in_time(
        &mut self,
        delivery: impl Future<Output = Result<(), String>>,
        stop: &CancellationToken,
    ) -> Result<(), String> {
        within(TIME_MAX, LAST_TIME_MAX, &mut self.latest, delivery, stop).await
    }
}

async fn within(
    limit: Duration,
    last: Duration,
    latest: &mut Option<Instant>,
    delivery: impl Future<Output = Result<(), String>>,
    stop: &CancellationToken,
) -> Result<(), String> {
    let ending = async {
        stop.cancelled().await;
        let latest = *latest.get_or_insert_with(|| Instant::now() + last);
        tokio::time::sleep_until(latest).await;
    };
    tokio::select! {
        result = tokio::time::timeout(limit, delivery) => {
            result.unwrap_or_else(|_elapsed| Err("timed out".to_owned()))
        }
        () = ending => Err("shutting down".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[tokio::test]
    async fn nobody_is_waited_for_long() {
        let (stop, long) = (CancellationToken::new(), Duration::from_hours(1));
        let late = within(Duration::ZERO, long, &mut None, pending(), &stop).await;
        assert_eq!(late.unwrap_err(), "timed out");
        stop.cancel();
        let ending = within(long, Duration::ZERO, &mut None, pending(), &stop).await;
        assert_eq!(ending.unwrap_err(), "shutting down");
        let taken = Delivery::new("x").in_time(async { Ok(()) }, &stop).await;
        assert!(taken.is_ok(), "what is there is taken");
    }

    /// Each of the last pushes once took two seconds.
    #[tokio::test]
    async fn all_last_deliveries_share_one_time() {
        let (stop, long) = (CancellationToken::new(), Duration::from_hours(1));
        stop.cancel();
        let mut latest = None;
        assert!(within(long, Duration::ZERO, &mut latest, pending(), &stop).await.is_err());
        let first = latest;
        assert!(first.is_some());
        assert!(within(long, long, &mut latest, pending(), &stop).await.is_err(), "at once");
        assert_eq!(latest, first);
    }
}
