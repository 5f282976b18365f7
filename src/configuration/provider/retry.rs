//! Exponential backoff between attempts to reach a source, until it recovers.

use std::fmt::Display;
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use tracing::{error, info};

use super::{Updates, source_errors};

const FIRST: Duration = Duration::from_millis(250);
const LONGEST: Duration = Duration::from_secs(15);

/// The retry state of one source.
pub struct Retry {
    provider: &'static str,
    updates: Updates,
    backoff: Backoff,
    /// The last logged error.
    last_logged: Option<String>,
}

impl Retry {
    pub fn new(provider: &'static str, updates: Updates) -> Self {
        Self { provider, updates, backoff: Backoff::new(FIRST, LONGEST), last_logged: None }
    }

    /// Reports that the source responds.
    pub fn works(&mut self) {
        self.updates.report_success();
        self.reset();
    }

    /// Forgets earlier failures, although nothing has been read yet.
    pub fn reset(&mut self) {
        self.backoff.reset();
        if self.last_logged.take().is_some() {
            source_errors::note(self.provider, &[]);
            info!(provider = self.provider, "the source is reachable again");
        }
    }

    /// Logs why the source cannot be followed, once for each reason.
    pub fn failed(&mut self, error: &dyn Display) {
        self.updates.begin_epoch();
        self.updates.report_failure();
        let text = error.to_string();
        if !self.updates.is_probe() && self.last_logged.as_ref() != Some(&text) {
            let provider = self.provider;
            error!(error = %text, provider, "cannot watch the source; keeping the last configuration");
            source_errors::note(provider, std::slice::from_ref(&text));
            self.last_logged = Some(text);
        }
    }

    /// Waits until the next try is due.
    pub async fn wait(&mut self) {
        let delay = self.next();
        tokio::time::sleep(self.backoff.jittered(delay)).await;
    }

    fn next(&mut self) -> Duration {
        self.backoff.next_base_delay()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_until_it_works() {
        let mut retry = Retry::new("x", Updates::channel().0);
        let waits: Vec<u128> = (0..8).map(|_| retry.next().as_millis()).collect();
        assert_eq!(waits, [250, 500, 1000, 2000, 4000, 8000, 15000, 15000]);
        retry.works();
        assert_eq!(retry.next(), FIRST);
    }
}
