//! A value that each peer publishes, and the others follow. The reports between peers carry only its version, so it costs nothing
//! while it stays the same.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::{Cluster, Version};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until};

use crate::{Codec, Topic};

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The values of the other peers, by name.
pub type PeerValues<T> = BTreeMap<String, Arc<T>>;

/// One kind of value. On the wire it is a [`Topic::query`], which peers of earlier releases may poll and serve.
pub struct Published<T> {
    topic: Topic<(), T>,
    poll_interval: Duration,
}

/// Sets this peer's value. It keeps the cluster alive.
pub struct Publisher<T> {
    cluster: Cluster,
    name: &'static str,
    encode: fn(&T) -> Vec<u8>,
    encoded: Arc<Mutex<Option<Vec<u8>>>>,
}

/// The newest request to one peer.
struct Fetch<T> {
    version: Version,
    /// `None` once it has ended.
    call: Option<BoxFuture<'static, Option<T>>>,
    repeat_at: Option<Instant>,
}

impl<T: Serialize + DeserializeOwned + Send + Sync + 'static> Published<T> {
    /// `poll_interval` applies only where the version is [`Version::Unknown`].
    pub const fn json(name: &'static str, poll_interval: Duration) -> Self {
        Self { topic: Topic::query(name, FETCH_TIMEOUT), poll_interval }
    }

    /// Call it once in a process. Other peers see no value before the first [`Publisher::set`].
    pub fn publisher(&self, cluster: &Cluster) -> Publisher<T> {
        let (name, encoded) = (self.topic.name, Arc::new(Mutex::new(None::<Vec<u8>>)));
        let served = encoded.clone();
        Topic { name, timeout: FETCH_TIMEOUT, request: Codec::EMPTY, response: Codec::BYTES }
            .serve(cluster, move |_, ()| served.lock().clone());
        Publisher { cluster: cluster.clone(), name, encode: self.topic.response.encode, encoded }
    }

    /// Calls `changed` with all values whenever one arrives or disappears, and never returns. A peer has no value while it is
    /// unreachable, publishes none, or fails to send its newest. A slow peer delays no other.
    pub fn follow<'a>(
        &self,
        cluster: &'a Cluster,
        mut changed: impl FnMut(&PeerValues<T>) + Send + 'a,
    ) -> BoxFuture<'a, ()> {
        let this = Self::json(self.topic.name, self.poll_interval);
        Box::pin(async move {
            let mut announcements = cluster.announcement_changes();
            let (mut fetches, mut values) = (BTreeMap::new(), PeerValues::new());
            loop {
                this.start_fetches(cluster, &mut fetches);
                let before = values.len();
                values.retain(|peer, _| fetches.contains_key(peer));
                if values.len() < before {
                    changed(&values);
                }
                let repeat_at = fetches.values().filter_map(|fetch| fetch.repeat_at).min();
                let (peer, response) = tokio::select! {
                    ended = poll_fn(|context| this.poll_fetches(&mut fetches, context)) => ended,
                    Ok(()) = announcements.changed() => continue,
                    () = sleep_until(repeat_at.unwrap_or_else(Instant::now)), if repeat_at.is_some() => continue,
                };
                if values.remove(&peer).is_some() || response.is_some() {
                    values.extend(response.map(|value| (peer, Arc::new(value))));
                    changed(&values);
                }
            }
        })
    }

    /// Leaves an entry for each peer that may have a value.
    fn start_fetches(&self, cluster: &Cluster, fetches: &mut BTreeMap<String, Fetch<T>>) {
        let (mut earlier, now) = (std::mem::take(fetches), Instant::now());
        for (peer, announcement) in cluster.announcements(self.topic.name) {
            let version = announcement.version;
            if !announcement.is_reachable || version == Version::Unannounced {
                continue;
            }
            // A call in flight may finish, or a value that changes faster than a round trip would never arrive.
            let current = earlier.remove(&peer).filter(|it| {
                it.call.is_some()
                    || (it.version == version && it.repeat_at.is_none_or(|at| now < at))
            });
            let fetch = current.unwrap_or_else(|| {
                let call = self.topic.call(cluster, peer.clone(), &());
                Fetch { version, call: Some(Box::pin(call)), repeat_at: None }
            });
            fetches.insert(peer, fetch);
        }
    }

    /// The peer and the response of the next call that ends.
    fn poll_fetches(
        &self,
        fetches: &mut BTreeMap<String, Fetch<T>>,
        context: &mut Context<'_>,
    ) -> Poll<(String, Option<T>)> {
        for (peer, fetch) in fetches {
            let Some(call) = &mut fetch.call else { continue };
            let Poll::Ready(response) = call.as_mut().poll(context) else { continue };
            let delay = if fetch.version == Version::Unknown {
                Some(self.poll_interval)
            } else {
                response.is_none().then_some(RETRY_DELAY)
            };
            (fetch.call, fetch.repeat_at) = (None, delay.map(|delay| Instant::now() + delay));
            return Poll::Ready((peer.clone(), response));
        }
        Poll::Pending
    }
}

impl<T> Publisher<T> {
    /// Announces `value`, unless its encoding is that of the previous one.
    pub fn set(&self, value: &T) {
        let (new, mut encoded) = (Some((self.encode)(value)), self.encoded.lock());
        if *encoded != new {
            *encoded = new;
            self.cluster.announce(self.name);
        }
    }
}
