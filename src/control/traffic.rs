//! The traffic of all peers: each counts its own, and whoever is asked asks the others.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_cluster::Cluster;
use pontoon_observe::traffic::{Asked, Kind, Series, Told, Traffic};
use tokio::time::{Duration, Instant};

/// Of questions to other peers. It never changes: releases differ.
const TOPIC: &str = "traffic";
/// Longest wait for another peer. Without its answer its traffic is left out.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long the order of the busiest stays as it is.
const ORDER_KEPT: Duration = Duration::from_secs(2);

/// Requests a second by name.
pub type Rates = HashMap<String, f64>;

/// What passes all peers together.
pub struct Everywhere {
    own: Arc<Traffic>,
    cluster: Option<Cluster>,
    busiest: Mutex<HashMap<Kind, (Instant, Arc<Rates>)>>,
}

impl Everywhere {
    /// From now on the other peers hear of the traffic here.
    pub fn new(own: Arc<Traffic>, cluster: Option<Cluster>) -> Self {
        if let Some(cluster) = &cluster {
            let told = own.clone();
            cluster.answer_others(TOPIC, Arc::new(move |question| told.answer(question.bytes)));
        }
        Self { own, cluster, busiest: Mutex::default() }
    }

    /// What the other peers answer, by their names.
    async fn ask(&self, asked: &Asked) -> Vec<(String, Told)> {
        let Some(cluster) = &self.cluster else { return Vec::new() };
        let answers = cluster.ask_others(TOPIC, asked.to_bytes(), PATIENCE).await;
        let read = |(peer, answer): (String, Vec<u8>)| {
            let told = Told::from_bytes(&answer);
            if told.is_none() {
                tracing::debug!(%peer, "cannot decode a peer's traffic statistics");
            }
            Some((peer, told?))
        };
        answers.into_iter().filter_map(read).collect()
    }

    /// All requests, by peer; this one has an empty name.
    pub async fn by_peer(&self, points: usize) -> Vec<(String, Series)> {
        let asked = Asked::whole(points);
        let told = [(String::new(), self.own.tell(&asked))];
        let all = told.into_iter().chain(self.ask(&asked).await);
        all.filter_map(|(peer, told)| Some((peer, told.series().next()?))).collect()
    }

    /// The hour of each name, in their order.
    pub async fn series(&self, kind: Kind, names: Vec<String>, points: usize) -> Vec<Series> {
        let asked = Asked::names(kind, names, points);
        let mut sums: Vec<Series> = self.own.tell(&asked).series().collect();
        for (_, told) in self.ask(&asked).await {
            for (sum, more) in sums.iter_mut().zip(told.series()) {
                sum.add(&more);
            }
        }
        sums
    }

    /// Requests a second of the busiest names of a kind. Who is asked again soon gives the same answer, so that the pages
    /// of a list belong together.
    pub async fn busiest(&self, kind: Kind) -> Arc<Rates> {
        if let Some((made, rates)) = self.busiest.lock().get(&kind)
            && made.elapsed() < ORDER_KEPT
        {
            return rates.clone();
        }
        let asked = Asked::busiest(kind);
        let mut rates = Rates::new();
        let told = [(String::new(), self.own.tell(&asked))];
        for (_, told) in told.into_iter().chain(self.ask(&asked).await) {
            for (name, rate) in told.rates() {
                *rates.entry(name.to_owned()).or_default() += rate;
            }
        }
        let rates = Arc::new(rates);
        self.busiest.lock().insert(kind, (Instant::now(), rates.clone()));
        rates
    }
}
