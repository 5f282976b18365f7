//! An access token that is reused until shortly before it expires.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

const RENEWAL_MARGIN: Duration = Duration::from_mins(5);
const LIFETIME_MAX: Duration = Duration::from_hours(12);

/// Concurrent callers share one renewal.
#[derive(Default)]
pub struct TokenCache(Mutex<Option<(String, Instant)>>);

impl TokenCache {
    /// `renew` returns a new token and its lifetime. It runs only when needed.
    pub async fn token<E>(
        &self,
        renew: impl Future<Output = Result<(String, Duration), E>>,
    ) -> Result<String, E> {
        let mut cached = self.0.lock().await;
        if let Some((token, expiry)) = &*cached
            && Instant::now() + RENEWAL_MARGIN < *expiry
        {
            return Ok(token.clone());
        }
        let (token, lifetime) = renew.await?;
        *cached = Some((token.clone(), Instant::now() + lifetime.min(LIFETIME_MAX)));
        Ok(token)
    }
}
