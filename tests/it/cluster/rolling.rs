//! A rolling update under load: each peer is told to end and started again while routes change, and no client sees it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::news::wait_ready;
use super::peers::{ALL, Peers, exchange, json, router};
use crate::support::h1::Reader;
use crate::support::running::{ask, eventually, get};

/// Together 200 requests a second.
const CLIENTS: usize = 50;
const ASKS_EVERY: Duration = Duration::from_millis(250);
/// How often the balancer asks `/ready`, and how long it waits for the answer.
const CHECKS_EVERY: Duration = Duration::from_secs(1);
const WRITES_EVERY: Duration = Duration::from_millis(100);
/// A route is in force everywhere so long after one peer has said that it is in force there.
const IN_FORCE_AFTER: Duration = Duration::from_millis(500);
/// How often all peers are started again. One round takes some twenty seconds.
const ROUNDS: &str = "PONTOON_TEST_ROUNDS";

/// A peer as a balancer knows it.
#[derive(Clone, Copy)]
struct Place {
    web: SocketAddr,
    api: SocketAddr,
    is_up: bool,
    /// It gets no more requests, whatever `/ready` says.
    is_out: bool,
}

/// A balancer that gives each connection to the next peer that is up, and what its clients have seen.
pub(super) struct Balancer {
    places: Mutex<Vec<Place>>,
    turn: AtomicUsize,
    routes: Mutex<Vec<(String, Instant)>>,
    answered: AtomicUsize,
    /// Shared by all requests in flight.
    asking: tokio::sync::RwLock<()>,
    failures: Mutex<Vec<String>>,
}

impl Balancer {
    fn before(peers: &Peers) -> Self {
        let place =
            |peer| Place { web: peers.web(peer), api: peers.api(peer), is_up: true, is_out: false };
        Self {
            places: Mutex::new(ALL.map(place).to_vec()),
            turn: AtomicUsize::new(0),
            routes: Mutex::new(vec![("/all".to_owned(), Instant::now())]),
            answered: AtomicUsize::new(0),
            asking: tokio::sync::RwLock::default(),
            failures: Mutex::default(),
        }
    }

    /// Starts the health checks, the writer and the clients. They run while the set lives.
    pub(super) fn start(peers: &Peers) -> (Arc<Self>, JoinSet<()>) {
        let balancer = Arc::new(Self::before(peers));
        let mut tasks = JoinSet::new();
        let (checker, writer, token) = (balancer.clone(), balancer.clone(), peers.write.clone());
        tasks.spawn(async move { checker.check().await });
        tasks.spawn(async move { writer.write(&token).await });
        for client in 0..CLIENTS {
            let balancer = balancer.clone();
            tasks.spawn(async move { balancer.ask(client).await });
        }
        (balancer, tasks)
    }

    /// Sends a peer no more requests, and waits for those in flight.
    pub(super) async fn take_out(&self, peer: usize) {
        self.places.lock().unwrap()[peer].is_out = true;
        drop(self.asking.write().await);
    }

    /// Takes a restarted peer, at its new ports, once a health check has passed.
    pub(super) fn put_back(&self, peers: &Peers, peer: usize) {
        let place =
            Place { web: peers.web(peer), api: peers.api(peer), is_up: false, is_out: false };
        self.places.lock().unwrap()[peer] = place;
    }

    fn is_out(&self, stream: &TcpStream) -> bool {
        let (address, places) = (stream.peer_addr().ok(), self.places.lock().unwrap());
        !places.iter().any(|place| Some(place.web) == address && !place.is_out)
    }

    /// Waits until so many more routes have been written.
    pub(super) async fn wait_for_routes(&self, more: usize) {
        let written = || self.routes.lock().unwrap().len();
        let wanted = written() + more;
        eventually("more writes", || async { (written() >= wanted).then_some(()) }).await;
    }

    /// No request has failed, and every peer has every route that was acknowledged.
    pub(super) async fn assert_nothing_lost(&self, peers: &Peers) {
        let (answered, failures) =
            (self.answered.load(Ordering::Relaxed), self.failures.lock().unwrap().clone());
        assert!(failures.is_empty(), "{answered} answered: {failures:?}");
        let routes = self.routes.lock().unwrap().clone();
        assert!(
            answered > 500 && routes.len() > 20,
            "{answered} answered, {} routes",
            routes.len()
        );
        for peer in ALL {
            let document = json(&peers.call(peer, "GET", "/api/config").await);
            let lacks = |route: &&String| document["http"]["routers"][&route[1..]].is_null();
            let lost: Vec<_> = routes.iter().map(|(route, _)| route).filter(lacks).collect();
            assert!(lost.is_empty(), "peer {peer} has lost {lost:?}");
        }
    }

    fn next(&self) -> Option<Place> {
        let places = self.places.lock().unwrap();
        let up: Vec<_> = places.iter().filter(|place| place.is_up && !place.is_out).collect();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        up.get(turn % up.len().max(1)).map(|place| **place)
    }

    async fn check(&self) {
        let mut ticks = interval(CHECKS_EVERY);
        loop {
            ticks.tick().await;
            for peer in ALL {
                let api = self.places.lock().unwrap()[peer].api;
                let ready = timeout(CHECKS_EVERY, get(api, "/ready")).await;
                let is_up = matches!(ready, Ok(Ok(answer)) if answer.status == 200);
                let place = &mut self.places.lock().unwrap()[peer];
                // It may have been started again meanwhile.
                place.is_up = is_up && place.api == api;
            }
        }
    }

    /// Adds one route after the other.
    async fn write(&self, token: &str) {
        let headers = [
            ("Content-Type", "application/json".to_owned()),
            ("Authorization", format!("Bearer {token}")),
        ];
        let mut ticks = interval(WRITES_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0..=usize::MAX {
            ticks.tick().await;
            let Some(place) = self.next() else { continue };
            let (path, route) =
                (format!("/api/config/http/routers/r{number}"), format!("/r{number}"));
            let body = router(&route, 100);
            let written = exchange(place.api, "PUT", &path, &headers, body.as_bytes());
            // One that is not answered, or not now, may fail: there is no such route then.
            if let Ok(Ok(answer)) = timeout(Duration::from_secs(5), written).await
                && answer.status == 201
            {
                self.routes.lock().unwrap().push((route, Instant::now()));
            }
        }
    }

    /// The newest route that all peers must have, or an older one.
    fn route(&self, number: usize) -> String {
        let routes = self.routes.lock().unwrap();
        let known = routes.partition_point(|(_, written)| written.elapsed() >= IN_FORCE_AFTER);
        let back = if number.is_multiple_of(2) { 0 } else { number * 7919 % known.max(1) };
        routes[known.saturating_sub(1 + back)].0.clone()
    }

    /// Asks again and again, on one connection as long as nobody ends it.
    async fn ask(&self, client: usize) {
        let mut connection: Option<Reader<TcpStream>> = None;
        tokio::time::sleep(ASKS_EVERY * u32::try_from(client).unwrap() / 50).await;
        let mut ticks = interval(ASKS_EVERY);
        for number in client..=usize::MAX {
            ticks.tick().await;
            let _asking = self.asking.read().await;
            if connection
                .as_ref()
                .is_some_and(|open| has_ended(&open.stream) || self.is_out(&open.stream))
            {
                connection = None;
            }
            let path = self.route(number);
            match self.exchange(&mut connection, &path).await {
                Ok(200) => drop(self.answered.fetch_add(1, Ordering::Relaxed)),
                Ok(status) => self.fail(format!("{path}: {status}")),
                Err(error) => {
                    connection = None;
                    self.fail(format!("{path}: {error}"));
                }
            }
        }
    }

    async fn exchange(
        &self,
        connection: &mut Option<Reader<TcpStream>>,
        path: &str,
    ) -> std::io::Result<u16> {
        if connection.is_none() {
            let place = self.next().ok_or_else(|| std::io::Error::other("no peer is up"))?;
            *connection = Some(Reader::new(TcpStream::connect(place.web).await?));
        }
        let open = connection.as_mut().unwrap();
        let answer = ask(open, path).await?;
        if answer.header("connection").is_some_and(|value| value == "close") {
            *connection = None;
        }
        Ok(answer.status)
    }

    fn fail(&self, what: String) {
        self.failures.lock().unwrap().push(what);
    }
}

/// Whether the other side has closed a connection on which nothing is awaited.
fn has_ended(stream: &TcpStream) -> bool {
    let read = stream.try_read(&mut [0]);
    !read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_update_fails_no_request() {
    let rounds = std::env::var(ROUNDS).map_or(1, |rounds| rounds.parse().unwrap());
    let mut peers = Peers::serving("").await;
    let (balancer, _load) = Balancer::start(&peers);
    for _ in 0..rounds {
        for peer in ALL {
            let leader = peers.wait_leader(&ALL).await;
            peers.signal("TERM", &[peer]);
            peers.wait_end(peer).await;
            if leader == peer {
                assert!(peers.log(peer).contains("transferring leadership"), "{}", peers.log(peer));
            }
            peers.spawn(&[peer]).await;
            balancer.put_back(&peers, peer);
            wait_ready(&peers, peer).await;
        }
        balancer.assert_nothing_lost(&peers).await;
    }
}
