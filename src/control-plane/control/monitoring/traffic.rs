//! The traffic of all peers: each counts its own, and whoever is asked asks the others.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_cluster::Cluster;
use pontoon_observe::traffic::{Asked, Kind, POINTS_MAX, Series, Told, Traffic};
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Of questions to other peers. It never changes: releases differ.
const TOPIC: &str = "traffic";
/// Longest wait for another peer. Without its answer its traffic is left out.
const PATIENCE: Duration = Duration::from_millis(500);
/// How long the order of the busiest stays as it is.
const ORDER_KEPT: Duration = Duration::from_secs(2);

/// How often the last hour of each other peer is copied, which then outlives that peer.
const COPY_INTERVAL: Duration = Duration::from_secs(10);
const HOUR: Duration = Duration::from_hours(1);
/// Copies of processes that have ended.
const ENDED_MAX: usize = 64;

/// The last hour of one process of a peer, as it has last reported it.
struct LastHour {
    peer: String,
    at: Instant,
    uptime: u32,
    series: Series,
}

#[derive(Default)]
struct Copies {
    /// By peer.
    latest: HashMap<String, LastHour>,
    /// Of peers that have restarted since, oldest first.
    ended: VecDeque<LastHour>,
}

impl Copies {
    fn note(&mut self, peer: &str, told: &Told, points: usize) {
        if self.latest.get(peer).is_some_and(|copy| told.uptime.saturating_add(2) < copy.uptime) {
            self.ended.extend(self.latest.remove(peer));
        }
        if let Some(series) = told.series().next().filter(|_| points == POINTS_MAX) {
            let copy =
                LastHour { peer: peer.to_owned(), at: Instant::now(), uptime: told.uptime, series };
            self.latest.insert(peer.to_owned(), copy);
        }
        self.latest.retain(|_, copy| copy.at.elapsed() < HOUR);
        self.ended.retain(|copy| copy.at.elapsed() < HOUR);
        self.ended.drain(..self.ended.len().saturating_sub(ENDED_MAX));
    }

    /// Adds the past of processes that have not responded. `all` begins with this peer.
    fn complete(&self, all: &mut Vec<(String, Series)>) {
        let Some(shape) = all.first().map(|(_, own)| own.clone()) else { return };
        let is_silent = |copy: &&LastHour| all.iter().all(|(peer, _)| *peer != copy.peer);
        let silent: Vec<&LastHour> = self.latest.values().filter(is_silent).collect();
        for copy in silent.into_iter().chain(&self.ended) {
            let past = copy.series.aged(copy.at.elapsed().as_secs(), &shape);
            match all.iter_mut().find(|(peer, _)| *peer == copy.peer) {
                Some((_, series)) => series.add(&past),
                None => all.push((copy.peer.clone(), past)),
            }
        }
    }
}

/// Requests a second by name.
pub type Rates = HashMap<String, f64>;

/// What passes all peers together.
pub struct Everywhere {
    own: Arc<Traffic>,
    cluster: Option<Cluster>,
    busiest: Mutex<HashMap<Kind, (Instant, Arc<Rates>)>>,
    copies: Mutex<Copies>,
}

impl Everywhere {
    /// From now on the other peers hear of the traffic here.
    pub fn new(own: Arc<Traffic>, cluster: Option<Cluster>) -> Self {
        if let Some(cluster) = &cluster {
            let told = own.clone();
            cluster.answer_others(TOPIC, Arc::new(move |question| told.answer(question.bytes)));
        }
        Self { own, cluster, busiest: Mutex::default(), copies: Mutex::default() }
    }

    /// Keeps a copy of the last hour of each other peer until `stop`.
    pub async fn keep_others(self: Arc<Self>, stop: CancellationToken) {
        while stop.run_until_cancelled(tokio::time::sleep(COPY_INTERVAL)).await.is_some() {
            self.by_peer(POINTS_MAX).await;
        }
    }

    /// The peers whose part is missing from the figures of single names: they are unreachable, or have restarted within the hour.
    pub fn missing(&self) -> Vec<String> {
        let peers = self.cluster.iter().flat_map(|cluster| cluster.status().peers);
        let mut missing: Vec<_> =
            peers.filter(|peer| !peer.reachable).map(|peer| peer.name).collect();
        missing.extend(self.copies.lock().ended.iter().map(|copy| copy.peer.clone()));
        missing.sort_unstable();
        missing.dedup();
        missing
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
        let (own, others) = (self.own.tell(&asked), self.ask(&asked).await);
        let mut copies = self.copies.lock();
        for (peer, told) in &others {
            copies.note(peer, told, points);
        }
        let all = [(String::new(), own)].into_iter().chain(others);
        let mut all = all.filter_map(|(peer, told)| Some((peer, told.series().next()?))).collect();
        copies.complete(&mut all);
        all
    }

    /// The hour of each name, in their order.
    pub async fn series(&self, asked: &Asked) -> Vec<Series> {
        let mut sums: Vec<Series> = self.own.tell(asked).series().collect();
        for (_, told) in self.ask(asked).await {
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
