//! The keys that an issuer publishes: fetched when they are needed, and kept while it is out of reach.

use std::sync::Arc;
use std::time::Duration;

use ::http::Method;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tracing::warn;

use super::key::{Key, Token};
use crate::client::{Client, Error};

/// A key that was withdrawn counts for so long.
const KEPT: Duration = Duration::from_mins(5);
/// Between two fetches: anybody can send tokens of unknown keys.
const PAUSE: Duration = Duration::from_secs(5);

pub struct Issuer {
    /// Empty: whatever `iss` says.
    pub name: String,
    client: Client,
    known: ArcSwapOption<(Instant, Vec<Key>)>,
    /// When it was last asked; held while it is.
    asked: Arc<Mutex<Option<Instant>>>,
}

impl Issuer {
    pub fn new(name: String, client: Client) -> Self {
        Self { name, client, known: ArcSwapOption::empty(), asked: Arc::default() }
    }

    /// `None` while none of its keys is known.
    pub async fn has_signed(self: &Arc<Self>, token: &Token<'_>) -> Option<bool> {
        let fetched = self
            .known
            .load()
            .as_deref()
            .filter(|(_, keys)| token.is_signed_by(keys))
            .map(|(at, _)| *at);
        let mut asked = match fetched {
            Some(at) if at.elapsed() < KEPT => return Some(true),
            // One request waits for newer keys, the others go by the old ones.
            Some(_) => match self.asked.clone().try_lock_owned() {
                Ok(asked) => asked,
                Err(_) => return Some(true),
            },
            None => self.asked.clone().lock_owned().await,
        };
        if asked.is_none_or(|at| at.elapsed() >= PAUSE) {
            let issuer = self.clone();
            // In a task, so that a client that hangs up neither ends the fetch nor causes another.
            let fetch = tokio::runtime::Handle::current().spawn(async move {
                if let Err(error) = issuer.fetch().await {
                    warn!(issuer = issuer.name, %error, "cannot fetch the keys from jwksUrl");
                }
                *asked = Some(Instant::now());
            });
            drop(fetch.await);
        }
        self.known.load().as_deref().map(|(_, keys)| token.is_signed_by(keys))
    }

    async fn fetch(&self) -> Result<(), Error> {
        let set = self.client.ask(Method::GET, Bytes::new()).await?;
        set.get("keys")
            .ok_or_else(|| Error::Unusable("its response is not a JWK set".to_owned()))?;
        self.known.store(Some(Arc::new((Instant::now(), Key::of_set(&set)))));
        Ok(())
    }
}
