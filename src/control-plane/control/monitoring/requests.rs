//! Recent and live requests. Each peer keeps its own, and gathers those of the others on demand.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::Cluster;
use pontoon_observe::requests::{self, Batch, Entry, Filter, FilterError};
use pontoon_peers::{Gathered, MissingPeers, Topic};
use serde::{Deserialize, Serialize};

const TOPIC: Topic<Query, Batch> = Topic::json("requests", Duration::from_secs(2));
/// Requests of another peer in one poll of a watch, and in one list. They share the link with heartbeats.
const POLLED_MAX: usize = 100;
const LISTED_MAX: usize = 500;
/// Requests of this peer in one poll.
const POLLED_HERE_MAX: usize = 1024;

/// What a peer asks the others.
#[derive(Serialize, Deserialize)]
struct Query {
    conditions: Vec<(String, String)>,
    limit: usize,
    /// The id of a watch to poll. Without one, the kept requests are listed.
    watch: Option<u64>,
}

/// A request, with the peer that has served it.
#[derive(Serialize)]
pub struct Served {
    pub peer: String,
    #[serde(flatten)]
    pub request: Arc<Entry>,
}

/// Which requests are wanted.
pub struct Selection {
    conditions: Vec<(String, String)>,
    filter: Filter,
}

impl Selection {
    /// See [`Filter::parse`].
    pub fn parse(conditions: Vec<(String, String)>) -> Result<Self, FilterError> {
        Ok(Self { filter: Filter::parse(&conditions)?, conditions })
    }
}

/// Collects requests from this peer and the others.
#[derive(Clone)]
pub struct Requests {
    /// Of this peer.
    name: String,
    cluster: Option<Cluster>,
}

impl Requests {
    /// From now on the other peers can see the requests of this one.
    pub fn new(name: String, cluster: Option<Cluster>) -> Self {
        if let Some(cluster) = &cluster {
            TOPIC.serve(cluster, |_, query| respond(query));
        }
        Self { name, cluster }
    }

    /// The kept requests, newest first.
    pub async fn recent(&self, selection: &Selection, limit: usize) -> Gathered<Vec<Served>> {
        let own = Batch { requests: requests::recent(&selection.filter, limit), total: 0 };
        let batches =
            self.gather(selection, limit.min(LISTED_MAX), None).await.with_local(&self.name, own);
        batches.map(|batches| merged(batches).into_iter().rev().take(limit).collect())
    }

    /// Begins a watch on all peers. `None`: this one has too many.
    pub async fn watch(&self, selection: Selection) -> Option<Gathered<Watch>> {
        let id = rand::random();
        requests::poll(id, &selection.filter, 0)?;
        let opened = self.gather(&selection, 0, Some(id)).await;
        Some(opened.map(|_| Watch {
            requests: self.clone(),
            selection,
            id,
            accounted: BTreeMap::new(),
        }))
    }

    async fn gather(
        &self,
        selection: &Selection,
        limit: usize,
        watch: Option<u64>,
    ) -> Gathered<Vec<(String, Batch)>> {
        let query = Query { conditions: selection.conditions.clone(), limit, watch };
        TOPIC.gather(self.cluster.as_ref(), &query).await
    }
}

fn respond(Query { conditions, limit, watch }: Query) -> Option<Batch> {
    let filter = Filter::parse(&conditions).ok()?;
    let batch = match watch {
        Some(id) => requests::poll(id, &filter, limit.min(POLLED_MAX))?,
        None => Batch { requests: requests::recent(&filter, limit.min(LISTED_MAX)), total: 0 },
    };
    Some(batch)
}

/// Oldest first.
fn merged(batches: Vec<(String, Batch)>) -> Vec<Served> {
    let of_peer = |(peer, batch): (String, Batch)| {
        batch.requests.into_iter().map(move |request| Served { peer: peer.clone(), request })
    };
    let mut all: Vec<_> = batches.into_iter().flat_map(of_peer).collect();
    all.sort_by_key(|served| served.request.time_us);
    all
}

/// Live requests. It ends on all peers a few seconds after its last poll.
pub struct Watch {
    requests: Requests,
    selection: Selection,
    id: u64,
    /// [`Batch::total`] of each peer's last batch.
    accounted: BTreeMap<String, u64>,
}

/// What a watch has collected since its last poll.
pub struct Polled {
    /// Oldest first.
    pub requests: Vec<Served>,
    /// Requests that matched, but came too fast.
    pub dropped: u64,
    /// The peers that have responded.
    pub peers: Vec<String>,
    pub missing: MissingPeers,
}

impl Watch {
    /// Keeps the watch from expiring while its reader takes nothing, so that the peers go on counting what they drop.
    pub async fn renew(&self) {
        requests::poll(self.id, &self.selection.filter, 0);
        self.requests.gather(&self.selection, 0, Some(self.id)).await;
    }

    pub async fn poll(&mut self) -> Polled {
        let Gathered { value: mut batches, missing } =
            self.requests.gather(&self.selection, POLLED_MAX, Some(self.id)).await;
        let own = requests::poll(self.id, &self.selection.filter, POLLED_HERE_MAX);
        batches.extend(own.map(|batch| (self.requests.name.clone(), batch)));
        let mut dropped = 0;
        for (peer, batch) in &batches {
            let before = self.accounted.insert(peer.clone(), batch.total).unwrap_or(0);
            // The count falls where the watch has expired on that peer, or the peer has restarted.
            let matched = batch.total.checked_sub(before).unwrap_or(batch.total);
            dropped += matched.saturating_sub(batch.requests.len() as u64);
        }
        let mut peers: Vec<String> = batches.iter().map(|(peer, _)| peer.clone()).collect();
        peers.sort_unstable();
        Polled { requests: merged(batches), dropped, peers, missing }
    }
}
