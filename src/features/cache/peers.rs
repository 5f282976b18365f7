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
use pontoon_cluster::{Cluster, Replica};
use pontoon_feature::Context;
use pontoon_peers::ring::Ring;
use pontoon_peers::{Codec, Gathered, MissingPeers, Topic};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::Caches;
use crate::codec::{self, Record};
use crate::directives::Directives;
use crate::entry::{Entry, Payload};
use crate::fetch::Fetch;
use crate::fetchers::{Claim, Fetchers};
use crate::flights::{Progress, WAIT_MAX};
use crate::invalidations::InvalidationTimes;
use crate::key::{Digest, Privacy};
use crate::purge::Keys;
use crate::report::Statistics;
use crate::store::Store;

/// All topics share this name. Each request is an enum, whose variant selects the handler.
const NAME: &str = "http-cache";
const INVALIDATE: Topic<InvalidateRequest, ()> =
    Topic { response: Codec::EMPTY, ..Topic::json(NAME, Duration::from_secs(3)) };
const PURGE: Topic<PurgeRequest, ()> = Topic::json(NAME, Duration::from_secs(3));
const STATISTICS: Topic<StatisticsRequest, Statistics> = Topic::json(NAME, Duration::from_secs(2));
const EXPLAIN: Topic<ExplainRequest, Option<String>> = Topic::json(NAME, Duration::from_secs(2));
const OWNER: Topic<OwnerRequest, Claim> = Topic::json(NAME, FETCH_TIMEOUT);
const GET: Topic<GetRequest, GetResponse> = Topic {
    name: NAME,
    timeout: FETCH_TIMEOUT,
    request: Codec::JSON,
    response: Codec { encode: GetResponse::encode, decode: GetResponse::decode },
};
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// Of one message, and so of each interval.
const UNSENT_BYTES_MAX: usize = 400 << 10;
const POLL: Duration = Duration::from_millis(20);
/// A response to a peer has at most 1 MiB.
const SHARED_BYTES_MAX: u64 = 900 << 10;

/// Names of middlewares, each with a URL.
type Invalidations = BTreeSet<(Arc<str>, Arc<str>)>;

#[derive(Default)]
pub(crate) struct State {
    /// With their size in bytes.
    unsent: Mutex<(Invalidations, usize)>,
    has_unsent: Notify,
    pub(crate) invalidated: Mutex<InvalidationTimes>,
    ring: Ring,
    /// For the variants that this peer owns.
    fetchers: Mutex<Fetchers>,
}

#[derive(Serialize, Deserialize)]
enum InvalidateRequest {
    Invalidate(Invalidations),
}

#[derive(Serialize, Deserialize)]
enum PurgeRequest {
    Purge(Keys),
}

#[derive(Serialize, Deserialize)]
enum StatisticsRequest {
    Statistics,
}

#[derive(Serialize, Deserialize)]
enum ExplainRequest {
    Explain { middleware: String, url: String },
}

#[derive(Serialize, Deserialize)]
enum OwnerRequest {
    /// Who fetches this variant? The caller does, if nobody does or `instead_of` was to.
    Claim { id: Digest, instead_of: Option<Claim> },
    /// The caller is receiving this variant, whoever fetched it before.
    Announce(Digest),
}

#[derive(Serialize, Deserialize)]
enum GetRequest {
    Get { middleware: Arc<str>, url: Arc<str>, id: Digest, privacy: Privacy },
}

#[derive(Serialize, Deserialize)]
enum Offer {
    Entry,
    Pending,
    /// The response varies by these headers.
    Varies(Vec<String>),
    Unshared,
    Missing,
}

/// On the wire, [`Offer::Entry`] is followed by a line break and the entry.
struct GetResponse {
    offer: Offer,
    entry: Vec<u8>,
}

impl GetResponse {
    fn without_entry(offer: Offer) -> Self {
        Self { offer, entry: Vec::new() }
    }

    fn encode(&self) -> Vec<u8> {
        let offer = serde_json::to_vec(&self.offer).unwrap_or_default();
        if self.entry.is_empty() { offer } else { [&*offer, b"\n", &self.entry].concat() }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let offer = serde_json::from_slice(parts.next()?).ok()?;
        Some(Self { offer, entry: parts.next().unwrap_or_default().to_vec() })
    }
}

impl Caches {
    pub(crate) fn serve_peers(self: &Arc<Self>, cluster: &Cluster) {
        INVALIDATE.serve_with(cluster, self, |caches, _, InvalidateRequest::Invalidate(all)| {
            for (middleware, url) in all {
                caches.named(&middleware).iter().for_each(|store| store.invalidate_here(&url));
            }
        });
        PURGE.serve_with(cluster, self, |caches, _, PurgeRequest::Purge(keys)| {
            caches.purge_locally(keys);
        });
        OWNER.serve_with(cluster, self, Self::assign_fetcher);
        GET.serve_with(
            cluster,
            self,
            |caches, _, GetRequest::Get { middleware, url, id, privacy }| {
                caches.offer(&middleware, &url, &id, privacy).map_or_else(
                    GetResponse::without_entry,
                    |entry| GetResponse { offer: Offer::Entry, entry },
                )
            },
        );
        STATISTICS.serve_with(cluster, self, |caches, _, _| caches.statistics());
        EXPLAIN.serve_with(
            cluster,
            self,
            |caches, _, ExplainRequest::Explain { middleware, url }| {
                caches.describe(&middleware, &url)
            },
        );
    }

    fn assign_fetcher(&self, peer: &str, request: OwnerRequest) -> Claim {
        let mut fetchers = self.peers.fetchers.lock();
        match request {
            OwnerRequest::Claim { id, instead_of } => fetchers.claim(id, peer, instead_of.as_ref()),
            OwnerRequest::Announce(id) => fetchers.assign(id, peer),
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
                .then(|| [&*codec::encode(entry, ""), &*codec::inline_body(entry)].concat())
                .ok_or(Offer::Unshared);
        }
        let is_fetching = flights.of(url).iter().any(|flight| {
            let is_small = |size: u64| size <= SHARED_BYTES_MAX;
            flight.is_for(id)
                && match &*flight.progress.borrow() {
                    Progress::Pending => true,
                    Progress::Arriving(_, fill) => fill.is_open() && fill.size.is_none_or(is_small),
                    Progress::Stored(_)
                    | Progress::Failed(_)
                    | Progress::Superseded
                    | Progress::Unshared => false,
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

    /// The request is sent even if the future is dropped.
    fn call_owner(
        &self,
        cluster: &Cluster,
        url: &str,
        request: OwnerRequest,
    ) -> impl Future<Output = Option<Claim>> + use<> {
        let call = match self.peers.ring.owner(cluster, url) {
            Some(owner) => Ok(OWNER.call(cluster, owner, &request)),
            None => Err(self.assign_fetcher(&cluster.status().name, request)),
        };
        async move {
            match call {
                Ok(remote) => remote.await,
                Err(own) => Some(own),
            }
        }
    }

    /// Sorted by peer.
    pub(crate) async fn gather_statistics(
        &self,
        context: &Context,
    ) -> Gathered<Vec<(String, Statistics)>> {
        let others =
            STATISTICS.gather(context.replica.cluster(), &StatisticsRequest::Statistics).await;
        let mut all = others.with_local(&context.name, self.statistics());
        all.value.sort_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    /// [`Self::describe`] of each peer that has the middleware, sorted by peer.
    pub(crate) async fn gather_states(
        &self,
        context: &Context,
        middleware: &str,
        url: String,
    ) -> Gathered<Vec<(String, String)>> {
        let own = self.describe(middleware, &url);
        let request = ExplainRequest::Explain { middleware: middleware.to_owned(), url };
        let mut all = EXPLAIN
            .gather(context.replica.cluster(), &request)
            .await
            .with_local(&context.name, own);
        all.value.sort();
        all.map(|all| all.into_iter().filter_map(|(peer, state)| Some((peer, state?))).collect())
    }

    /// Has the other peers invalidate `url` within moments.
    fn queue_invalidation(&self, middleware: &Arc<str>, url: Arc<str>) {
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
            let status = cluster.status();
            let others =
                status.peers.into_iter().filter(|peer| peer.reachable && peer.name != status.name);
            INVALIDATE.notify(
                &cluster,
                others.map(|peer| peer.name),
                &InvalidateRequest::Invalidate(unsent),
            );
            sleep(SEND_INTERVAL).await;
        }
    }
}

/// Purges the reachable peers without the log. Returns the others.
pub(crate) async fn purge_other_peers(replica: &Replica, keys: Keys) -> MissingPeers {
    PURGE.gather(replica.cluster(), &PurgeRequest::Purge(keys)).await.missing
}

impl Store {
    /// Removes `url` from this peer at once, and from the reachable ones within moments.
    pub(crate) fn invalidate_everywhere(&self, url: &str) {
        let url: Arc<str> = self.settings.filter.target(url).into();
        self.invalidate_here(&url);
        self.caches.queue_invalidation(&self.name, url);
    }

    fn invalidate_here(&self, url: &Arc<str>) {
        if self.settings.shares_fetches {
            self.caches.peers.invalidated.lock().record(url, Instant::now());
        }
        self.invalidate(url);
    }
}

impl Fetch {
    /// With `sharedFetch`: the response that another peer has, or is fetching. `None` if this peer has to fetch it.
    pub(crate) async fn ask_peers(&self) -> Option<Arc<Entry>> {
        let (store, flight) = (&self.registration.store, &self.registration.flight);
        // A client that has refused a fresh response wants none of a peer either.
        let is_refused = self.current().is_some_and(|entry| entry.head.ttl(Instant::now()) > 0);
        let mut id = flight.id.filter(|_| store.settings.shares_fetches && !is_refused)?;
        let cluster = store.node()?.replica.cluster()?;
        let directives = if store.settings.obeys_clients {
            Directives::of_request(self.origin.headers())
        } else {
            Directives::default()
        };
        let is_outdated = |age: Duration| {
            store.caches.peers.invalidated.lock().may_cover(&self.key.url, age, Instant::now())
        };
        if directives.no_cache || directives.max_age == Some(0) || is_outdated(Duration::ZERO) {
            return None;
        }
        let is_usable = |entry: &Arc<Entry>| {
            let now = Instant::now();
            directives.accepts(&entry.head, now) && !is_outdated(entry.head.kept_for(now))
        };
        let (own, mut instead_of, mut ask_again) = (cluster.status().name, None, None::<Claim>);
        while flight.began.elapsed() < WAIT_MAX {
            flight.aim_at(id);
            let claim = if let Some(claim) = ask_again.take() {
                claim
            } else {
                let request = OwnerRequest::Claim { id, instead_of: instead_of.take() };
                let claim = store.caches.call_owner(cluster, &self.key.url, request).await;
                claim.filter(|claim| claim.peer != own)?
            };
            let get = GetRequest::Get {
                middleware: store.name.clone(),
                url: self.key.url.clone(),
                id,
                privacy: self.key.privacy,
            };
            let response = GET.call(cluster, claim.peer.clone(), &get).await;
            let GetResponse { offer, entry } =
                response.unwrap_or(GetResponse::without_entry(Offer::Missing));
            match offer {
                Offer::Entry => return self.accept(&entry).filter(is_usable),
                Offer::Unshared => return None,
                Offer::Pending if self.is_private() => return None,
                Offer::Pending => sleep(POLL.max(flight.began.elapsed() / 8)).await,
                Offer::Missing => instead_of = Some(claim),
                Offer::Varies(names) => {
                    let names: Vec<HeaderName> =
                        names.iter().filter_map(|name| name.parse().ok()).collect();
                    let before =
                        std::mem::replace(&mut id, self.key.id(&names, self.origin.headers()));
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
        drop(store.caches.call_owner(cluster, &self.key.url, OwnerRequest::Announce(id)));
    }

    fn accept(&self, mut bytes: &[u8]) -> Option<Arc<Entry>> {
        let (store, record) = (&self.registration.store, Record::read(&mut bytes)?);
        let label = record.label().filter(|label| {
            label.fits(&self.key, self.origin.headers()) && record.has_body(bytes)
        })?;
        // The other peer may know of purges that this one has not applied yet.
        label.unpurged.fetch_min(self.registration.flight.purge, Relaxed);
        let head =
            record.head(label, Duration::ZERO).filter(|head| !store.purges().cover(&head.label))?;
        let content = store.budget.lease(bytes.len() as u64)?.hold(&[bytes]);
        Some(Arc::new(Entry::new(head, Payload::Memory(content))))
    }
}
