//! What peers tell each other outside the log: invalidated URLs, statistics, and with `sharedFetch` the responses themselves.
//!
//! For a shared fetch, the owner of a URL on the hash ring only names the peer that fetches it: the first that asks. That peer
//! sends its own client's request, so no request travels between peers. The others poll it, and fetch for themselves if anything fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::HeaderName;
use parking_lot::Mutex;
use pontoon_base::log_throttle;
use pontoon_cluster::Cluster;
use pontoon_peers::ring::Ring;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::Caches;
use crate::codec::{self, Record};
use crate::entry::Entry;
use crate::fetch::Fetch;
use crate::fetchers::{Claim, Fetchers};
use crate::flights::{Progress, WAIT_MAX};
use crate::key::{Digest, Privacy};

/// Of questions to other peers. It never changes: releases differ.
const TOPIC: &str = "http-cache";
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(3);
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// Of one message, and so of each interval.
const UNSENT_BYTES_MAX: usize = 400 << 10;
const POLL: Duration = Duration::from_millis(20);
/// An answer has at most 1 MiB, and is made on a thread of the cluster.
const SHARED_BYTES_MAX: u64 = 900 << 10;

/// Names of middlewares, each with a URL.
type Invalidations = BTreeSet<(Arc<str>, Arc<str>)>;

#[derive(Default)]
pub(crate) struct State {
    /// With their size in bytes.
    unsent: Mutex<(Invalidations, usize)>,
    has_unsent: Notify,
    ring: Ring,
    /// For the variants that this peer owns.
    fetchers: Mutex<Fetchers>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Question {
    Invalidate(Invalidations),
    Statistics,
    Explain {
        middleware: String,
        url: String,
    },
    /// Who fetches this variant? The asking peer does, if nobody does or `instead_of` was to.
    Claim {
        id: Digest,
        instead_of: Option<Claim>,
    },
    /// The asking peer is receiving this variant, whoever fetched it before.
    Announce(Digest),
    Get {
        middleware: Arc<str>,
        url: Arc<str>,
        id: Digest,
        privacy: Privacy,
    },
}

/// An answer to [`Question::Get`]. That of `Entry` is followed by a line break and the entry.
#[derive(Serialize, Deserialize)]
enum Offer {
    Entry,
    Pending,
    /// The response varies by these headers.
    Varies(Vec<String>),
    Unshared,
    Missing,
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

impl Caches {
    pub(crate) fn answer_peers(self: &Arc<Self>, cluster: &Cluster) {
        let caches = Arc::downgrade(self);
        let answer = move |question: &pontoon_cluster::Question<'_>| {
            Some(
                caches
                    .upgrade()?
                    .answer(question.peer, serde_json::from_slice(question.bytes).ok()?),
            )
        };
        cluster.answer_others(TOPIC, Arc::new(answer));
    }

    fn answer(&self, peer: &str, question: Question) -> Vec<u8> {
        match question {
            Question::Invalidate(all) => {
                for (middleware, url) in all {
                    self.named(&middleware).iter().for_each(|store| store.invalidate(&url));
                }
                Vec::new()
            }
            Question::Statistics => encode(&self.statistics()),
            Question::Explain { middleware, url } => encode(&self.describe(&middleware, &url)),
            Question::Claim { id, instead_of } => {
                encode(&self.peers.fetchers.lock().claim(id, peer, instead_of.as_ref()))
            }
            Question::Announce(id) => encode(&self.peers.fetchers.lock().assign(id, peer)),
            Question::Get { middleware, url, id, privacy } => {
                self.offer(&middleware, &url, &id, privacy).unwrap_or_else(|offer| encode(&offer))
            }
        }
    }

    fn offer(
        &self,
        middleware: &str,
        url: &str,
        id: &Digest,
        privacy: Privacy,
    ) -> Result<Vec<u8>, Offer> {
        let store = self.named(middleware).pop().ok_or(Offer::Missing)?;
        let (mut flights, now) = (store.flights.lock(), Instant::now());
        let variants = store.entries.variants(url).unwrap_or_default();
        let mut fresh = variants
            .iter()
            .filter(|entry| entry.head.ttl(now) > 0 && !store.purges().cover(&entry.head.label));
        if let Some(entry) = fresh.clone().find(|entry| entry.head.label.id == *id) {
            drop(flights);
            let is_small = entry.size() <= SHARED_BYTES_MAX;
            return is_small
                .then(|| {
                    [
                        &*encode(&Offer::Entry),
                        b"\n",
                        &codec::encode(entry, ""),
                        entry.content.bytes(),
                    ]
                    .concat()
                })
                .ok_or(Offer::Unshared);
        }
        let is_fetching = flights.of(url).iter().any(|flight| {
            let is_small = |size: u64| size <= SHARED_BYTES_MAX;
            flight.is_for(id)
                && match &*flight.progress.borrow() {
                    Progress::Pending => true,
                    Progress::Arriving(_, fill) => fill.size.is_none_or(is_small),
                    Progress::Stored(_) | Progress::Failed(_) | Progress::Unshared => false,
                }
        });
        Err(match fresh.next() {
            _ if is_fetching => Offer::Pending,
            _ if flights.unshared(url, privacy).is_some() => Offer::Unshared,
            Some(other) => {
                Offer::Varies(other.head.label.vary.iter().map(HeaderName::to_string).collect())
            }
            None => Offer::Missing,
        })
    }

    /// The question is on its way whether or not the answer is waited for.
    fn ask_owner(
        &self,
        cluster: &Cluster,
        url: &str,
        question: Question,
    ) -> impl Future<Output = Option<Vec<u8>>> + use<> {
        let asked = match self.peers.ring.owner(cluster, url) {
            Some(owner) => Ok(cluster.ask_peer(owner, TOPIC, encode(&question), ANSWER_TIMEOUT)),
            None => Err(self.answer(&cluster.status().name, question)),
        };
        async move {
            match asked {
                Ok(remote) => remote.await,
                Err(own) => Some(own),
            }
        }
    }

    /// Name and answer of this peer and of all that can be reached.
    pub(crate) async fn ask_all<T: serde::de::DeserializeOwned>(
        &self,
        own_name: &str,
        question: Question,
    ) -> Vec<(String, T)> {
        let mut answers = match self.node.get().and_then(|node| node.replica.cluster()) {
            Some(cluster) => cluster.ask_others(TOPIC, encode(&question), 4 * ANSWER_TIMEOUT).await,
            None => Vec::new(),
        };
        answers.push((own_name.to_owned(), self.answer(own_name, question)));
        answers.sort();
        answers
            .into_iter()
            .filter_map(|(peer, answer)| Some((peer, serde_json::from_slice(&answer).ok()?)))
            .collect()
    }

    /// Has the other peers invalidate `url` within moments.
    pub(crate) fn tell_peers(&self, middleware: &Arc<str>, url: Arc<str>) {
        if self.node.get().is_none_or(|node| node.replica.cluster().is_none()) {
            return;
        }
        let (mut unsent, bytes) = (self.peers.unsent.lock(), middleware.len() + url.len() + 8);
        if unsent.1 + bytes > UNSENT_BYTES_MAX {
            if log_throttle::due(middleware, "invalidations").is_some() {
                tracing::warn!(%middleware, "too many unsafe requests: other peers keep some responses until they expire");
            }
        } else if unsent.0.insert((middleware.clone(), url)) {
            unsent.1 += bytes;
            self.peers.has_unsent.notify_one();
        }
    }

    pub(crate) async fn send_invalidations(self: Arc<Self>, cluster: Cluster) {
        loop {
            self.peers.has_unsent.notified().await;
            let (unsent, _) = std::mem::take(&mut *self.peers.unsent.lock());
            let (message, status) = (encode(&Question::Invalidate(unsent)), cluster.status());
            for peer in
                status.peers.into_iter().filter(|peer| peer.reachable && peer.name != status.name)
            {
                drop(cluster.ask_peer(peer.name, TOPIC, message.clone(), INVALIDATION_TIMEOUT));
            }
            sleep(SEND_INTERVAL).await;
        }
    }
}

impl Fetch {
    /// With `sharedFetch`: the response that another peer has, or is fetching. `None` if this peer has to fetch it.
    pub(crate) async fn ask_peers(&self) -> Option<Arc<Entry>> {
        let (store, flight) = (&self.registration.store, &self.registration.flight);
        // A client that has refused a fresh response wants none of a peer either.
        let is_refused =
            self.stored.as_ref().is_some_and(|entry| entry.head.ttl(Instant::now()) > 0);
        let mut id = flight.id.filter(|_| store.settings.shares_fetches && !is_refused)?;
        let cluster = store.node()?.replica.cluster()?;
        let (own, mut instead_of, mut ask_again) = (cluster.status().name, None, None::<Claim>);
        while flight.began.elapsed() < WAIT_MAX {
            flight.aim_at(id);
            let claim = if let Some(claim) = ask_again.take() {
                claim
            } else {
                let question = Question::Claim { id, instead_of: instead_of.take() };
                let answer = store.caches.ask_owner(cluster, &self.key.url, question).await?;
                serde_json::from_slice::<Claim>(&answer).ok().filter(|claim| claim.peer != own)?
            };
            let get = Question::Get {
                middleware: store.name.clone(),
                url: self.key.url.clone(),
                id,
                privacy: self.key.privacy,
            };
            let answer = cluster
                .ask_peer(claim.peer.clone(), TOPIC, encode(&get), ANSWER_TIMEOUT)
                .await
                .unwrap_or_default();
            let mut parts = answer.splitn(2, |byte| *byte == b'\n');
            match serde_json::from_slice(parts.next()?).unwrap_or(Offer::Missing) {
                Offer::Entry => return self.accept(parts.next()?),
                Offer::Unshared => return None,
                Offer::Pending => sleep(POLL.max(flight.began.elapsed() / 8)).await,
                Offer::Missing => instead_of = Some(claim),
                Offer::Varies(names) => {
                    let names: Vec<HeaderName> =
                        names.iter().filter_map(|name| name.parse().ok()).collect();
                    let before =
                        std::mem::replace(&mut id, self.key.id(&names, self.asked.headers()));
                    if before == id {
                        instead_of = Some(claim);
                    } else {
                        // That peer may have this variant before its announcement has reached the owner.
                        ask_again = Some(claim);
                    }
                }
            }
        }
        None
    }

    /// Tells the owner which variant this peer is fetching, once the response has shown that.
    pub(crate) fn announce(&self, id: Digest) {
        let (store, flight) = (&self.registration.store, &self.registration.flight);
        let cluster = store.node().and_then(|node| node.replica.cluster());
        let Some(cluster) =
            cluster.filter(|_| store.settings.shares_fetches && !flight.is_for(&id))
        else {
            return;
        };
        flight.aim_at(id);
        drop(store.caches.ask_owner(cluster, &self.key.url, Question::Announce(id)));
    }

    fn accept(&self, mut bytes: &[u8]) -> Option<Arc<Entry>> {
        let (store, record) = (&self.registration.store, Record::read(&mut bytes)?);
        let label = record.label().filter(|label| {
            label.fits(&self.key, self.asked.headers()) && record.has_body(bytes)
        })?;
        // The other peer may know of purges that this one has not applied yet.
        label.unpurged.fetch_min(self.registration.flight.purge, Relaxed);
        let head =
            record.head(label, Duration::ZERO).filter(|head| !store.purges().cover(&head.label))?;
        Some(Arc::new(Entry {
            head,
            content: store.budget.lease(bytes.len() as u64)?.hold(&[bytes]),
        }))
    }
}
