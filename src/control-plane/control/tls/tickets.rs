//! Keys of session tickets, shared by all peers: the leader makes a new one every twelve hours, everyone follows.
//!
//! They are in the document `.tickets`.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pontoon_async_methods::async_methods;
use pontoon_base::clock;
use pontoon_cluster::{Expected, PatchDocument, Reply, Revision};
use pontoon_config::value::Secret;
use pontoon_tls::tickets::{self, Key};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::documents::Store;
use crate::leadership::leader::Duty;

const DOCUMENT: &str = ".tickets";
const ENTRY: &str = "keys";
/// How long a key makes tickets, in seconds.
const PERIOD: u64 = 12 * 3600;
/// Keys whose tickets are understood: the one in use and two older ones.
const KEYS: usize = 3;
/// Longest sleep between two looks at the clock, which may jump.
const SLEEP_MAX: Duration = Duration::from_mins(10);
/// After a new key could not be stored.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A key as it is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Stored {
    /// Base64 of its bytes.
    key: Secret,
    /// When it was made, in seconds since 1970.
    since: u64,
}

/// The newest first; with the revision at which they were stored.
fn stored(store: &Store) -> (Vec<Stored>, Revision) {
    let document = store.document(DOCUMENT);
    let entry = document.as_ref().and_then(|document| document.entries.get(ENTRY));
    let Some(entry) = entry else { return (Vec::new(), Revision(0)) };
    (serde_json::from_slice(&entry.bytes).unwrap_or_default(), entry.revision)
}

/// How long the newest key is still good; `None` where another one is due. A clock that was put back makes one due, too.
fn rest(keys: &[Stored], now: u64) -> Option<Duration> {
    let age = keys.first()?.since.abs_diff(now);
    PERIOD.checked_sub(age).filter(|rest| *rest > 0).map(Duration::from_secs)
}

/// Makes new keys, on the leader.
pub struct Rotation(pub Store);

impl Rotation {
    /// Puts a new key before those that are there; false if that was not possible.
    async fn rotate(&self, keys: Vec<Stored>, revision: Revision, term: u64) -> bool {
        let Some(key) = Key::random() else { return false };
        let key = BASE64_STANDARD.encode(key.as_bytes()).into();
        let new = Stored { key, since: clock::now().as_secs() };
        let keys: Vec<Stored> = std::iter::once(new).chain(keys).take(KEYS).collect();
        let value = serde_json::to_vec(&keys).unwrap_or_default().into();
        let expected = if revision.0 == 0 { Expected::Absent } else { Expected::At(revision) };
        let patch = PatchDocument {
            provider: DOCUMENT.to_owned(),
            set: vec![(ENTRY.to_owned(), value, expected)],
            fence: Some(term),
            ..PatchDocument::default()
        };
        match self.0.patch(patch, "tickets").await {
            Ok(Reply::Stored { .. } | Reply::Unchanged) => {
                debug!("session ticket key rotated");
                true
            }
            // Another leader was first.
            Ok(Reply::Conflict { .. } | Reply::Refused { .. }) => false,
            Err(error) => {
                warn!(%error, "cannot rotate the session ticket key; keeping the old one");
                false
            }
        }
    }
}

#[async_methods]
impl Duty for Rotation {
    fn name(&self) -> &'static str {
        "tickets"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        let work = async {
            loop {
                let (keys, revision) = stored(&self.0);
                let sleep = match rest(&keys, clock::now().as_secs()) {
                    Some(rest) => rest.min(SLEEP_MAX),
                    None if self.rotate(keys, revision, term).await => SLEEP_MAX,
                    None => RETRY_DELAY,
                };
                tokio::time::sleep(sleep).await;
            }
        };
        stop.run_until_cancelled(work).await;
    }
}

/// Puts the keys in force that the store has, until `stop`.
///
/// The present keys are in force when this returns, since entry points may accept before the future is first polled.
pub fn follow(store: Store, stop: CancellationToken) -> impl Future<Output = ()> {
    let mut watch = store.watch();
    let mut known = Revision(0);
    let mut apply = move || {
        let (keys, revision) = stored(&store);
        if revision != known {
            known = revision;
            let decoded = keys.iter().filter_map(|stored| {
                Key::from_bytes(&BASE64_STANDARD.decode(stored.key.expose()).ok()?)
            });
            tickets::put(decoded.collect());
        }
    };
    watch.borrow_and_update();
    apply();
    async move {
        while let Some(Ok(())) = stop.run_until_cancelled(watch.changed()).await {
            apply();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_due_after_its_time_or_when_the_clock_was_put_back() {
        let keys = [Stored { key: String::new().into(), since: 1_000_000 }];
        assert_eq!(rest(&[], 0), None);
        assert_eq!(rest(&keys, 1_000_000), Some(Duration::from_secs(PERIOD)));
        assert_eq!(rest(&keys, 1_000_000 + PERIOD - 1), Some(Duration::from_secs(1)));
        assert_eq!(rest(&keys, 1_000_000 + PERIOD), None);
        assert_eq!(rest(&keys, 1_000_000 - PERIOD), None);
    }

    #[tokio::test]
    async fn two_older_keys_stay() {
        let rotation = Rotation(Store::alone());
        let mut newest = Vec::new();
        for _ in 0..4 {
            let (keys, revision) = stored(&rotation.0);
            assert!(rotation.rotate(keys, revision, 0).await);
            newest.push(stored(&rotation.0).0[0].clone());
        }
        newest.reverse();
        assert_eq!(stored(&rotation.0).0, newest[..KEYS]);
        assert!(!rotation.rotate(Vec::new(), Revision(1), 0).await, "somebody else was first");
    }
}
