//! What the owner of a server has found, so that the other peers need not probe through it. The relay carries the updates.
//!
//! A verdict applies only to the same check of the same server and service, because plans may differ between peers. It lasts as
//! long as the owner's check and the connection to the owner. Without one, a peer probes for itself.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use pontoon_upstream::peer::Path;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use tokio::sync::broadcast;

use super::Health;

/// A feed that falls further behind starts again with all verdicts.
const QUEUED_MAX: usize = 1024;
pub const REASON_BYTES_MAX: usize = 256;

static OWN: Mutex<Verdicts> = Mutex::new(BTreeMap::new());
static CHANGES: LazyLock<broadcast::Sender<Update>> =
    LazyLock::new(|| broadcast::Sender::new(QUEUED_MAX));
/// By the name of the owner.
static RECEIVED: Mutex<BTreeMap<Arc<str>, Verdicts>> = Mutex::new(BTreeMap::new());
static FOLLOWERS: Mutex<BTreeMap<u64, Arc<Health>>> = Mutex::new(BTreeMap::new());

/// The state of a server after `rise` and `fall`. The error says why it is down.
pub type Verdict = Result<(), Arc<str>>;
/// By the digest of the check, the server and its service.
type Verdicts = BTreeMap<u64, Verdict>;

/// Peers of different releases exchange it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Update {
    Set(u64, Verdict),
    Remove(u64),
    Clear,
}

/// This peer's verdicts for one other peer: first all of them, and then their changes.
#[derive(Default)]
pub struct Feed(Option<broadcast::Receiver<Update>>);

impl Feed {
    /// Canceling it loses nothing.
    pub async fn updates(&mut self) -> Vec<Update> {
        if let Some(changes) = &mut self.0
            && let Ok(update) = changes.recv().await
        {
            return vec![update];
        }
        let own = OWN.lock();
        self.0 = Some(CHANGES.subscribe());
        let all = own.iter().map(|(key, verdict)| Update::Set(*key, verdict.clone()));
        std::iter::once(Update::Clear).chain(all).collect()
    }
}

/// Holds the verdicts of one other peer, until it is dropped.
pub struct Inbox(Arc<str>);

impl Inbox {
    pub fn new(owner: Arc<str>) -> Self {
        Self(owner)
    }

    pub fn apply(&self, updates: Vec<Update>) {
        let mut received = RECEIVED.lock();
        let verdicts = received.entry(self.0.clone()).or_default();
        for update in updates {
            match update {
                Update::Set(key, verdict) => {
                    verdicts.insert(key, verdict);
                    if let Some(health) = FOLLOWERS.lock().get(&key) {
                        health.progress.wake();
                    }
                }
                Update::Remove(key) => drop(verdicts.remove(&key)),
                Update::Clear => verdicts.clear(),
            }
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        RECEIVED.lock().remove(&self.0);
    }
}

/// The check of a server that this peer owns.
pub(super) struct Publisher(pub(super) u64);

impl Publisher {
    pub(super) fn publish(&self, verdict: Option<Verdict>) {
        let verdict = verdict.map(|verdict| verdict.map_err(|reason| shortened(&reason)));
        let mut own = OWN.lock();
        if own.get(&self.0) == verdict.as_ref() {
            return;
        }
        let update = if let Some(verdict) = verdict {
            own.insert(self.0, verdict.clone());
            Update::Set(self.0, verdict)
        } else {
            own.remove(&self.0);
            Update::Remove(self.0)
        };
        // This fails only while no peer is connected.
        drop(CHANGES.send(update));
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.publish(None);
    }
}

/// The check of a server that another peer owns. A new verdict wakes it.
pub(super) struct Follower {
    key: u64,
    path: Path,
    health: Arc<Health>,
    verdict: Option<Verdict>,
    /// One probe of its own must show that this peer gets the same result: its TLS files, for example, may differ.
    pub(super) has_probed: bool,
}

impl Follower {
    pub(super) fn new(key: u64, path: Path, health: Arc<Health>) -> Self {
        FOLLOWERS.lock().insert(key, health.clone());
        Self { key, path, health, verdict: None, has_probed: false }
    }

    /// Whether the owner's verdict makes a probe unnecessary.
    pub(super) fn agrees(&self) -> bool {
        self.has_probed && self.has_same_state()
    }

    fn has_same_state(&self) -> bool {
        self.verdict.as_ref().is_some_and(|it| self.health.is_settled(it.is_ok()))
    }

    /// Reads the owner's verdict, and returns it if it has changed and applies here too.
    pub(super) fn refresh(&mut self) -> Option<Verdict> {
        let latest = self.path.via().and_then(|owner| received(owner.name(), self.key));
        if latest == self.verdict {
            return None;
        }
        let has_agreed = self.has_same_state();
        self.verdict.clone_from(&latest);
        let latest = latest?;
        if latest.is_ok() == self.health.is_down() {
            self.health.progress.expedite();
        }
        let is_first_failure = latest.is_err() && self.health.checked().is_none();
        (has_agreed || is_first_failure).then_some(latest)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let mut followers = FOLLOWERS.lock();
        if followers.get(&self.key).is_some_and(|health| Arc::ptr_eq(health, &self.health)) {
            followers.remove(&self.key);
        }
    }
}

/// Equal on all peers.
pub(super) fn digest(value: &impl Serialize) -> u64 {
    SipHasher13::new().hash(&serde_json::to_vec(value).expect("all keys of maps are strings"))
}

fn received(owner: &str, key: u64) -> Option<Verdict> {
    RECEIVED.lock().get(owner)?.get(&key).cloned()
}

fn shortened(reason: &str) -> Arc<str> {
    reason.get(..reason.floor_char_boundary(REASON_BYTES_MAX)).unwrap_or_default().into()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_verdict_lasts_as_long_as_its_check_and_its_connection_even_if_the_feed_lags() {
        let (mut feed, inbox) = (Feed::default(), Inbox::new("b".into()));
        let mut deliver = || {
            while let Some(updates) = feed.updates().now_or_never() {
                inbox.apply(updates);
            }
            [1, 2, 3].map(|key| received("b", key).map(|verdict| verdict.is_ok()))
        };
        let [first, second, third] = [1, 2, 3].map(Publisher);
        first.publish(Some(Ok(())));
        assert_eq!(deliver(), [Some(true), None, None]);
        drop(first);
        second.publish(Some(Ok(())));
        assert_eq!(deliver(), [None, Some(true), None]);
        drop(second);
        for number in 0..2 * QUEUED_MAX {
            third.publish(Some(Err(number.to_string().into())));
        }
        assert_eq!(deliver(), [None, None, Some(false)]);
        assert_eq!(received("c", 3), None);
        drop(inbox);
        assert_eq!(received("b", 3), None);
    }
}
