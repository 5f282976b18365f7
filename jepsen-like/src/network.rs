//! The simulated network. Peers reach each other through TCP relays, which identify the caller by its socket. So each
//! direction of each link can be cut, delayed or throttled, without root and without the peers' cooperation.
//!
//! A cut link behaves like total packet loss: data is held as if awaiting retransmission, connections stay open, and new
//! ones hang. No bytes are ever dropped from a stream. A refused link behaves like a rejecting firewall: open connections
//! are closed, and new ones fail at once.

pub(crate) mod owner;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use crate::peers::PEERS_MAX;
use crate::random::Random;

/// The size of one read.
const CHUNK_BYTES: usize = 16 << 10;
/// The chunks in flight in one direction of a connection.
const CHUNKS_MAX: usize = 256;
/// TCP's initial retransmission timeout.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// One direction of the link between two peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) cut: Option<Cut>,
    /// Connections that are opened in this direction end at once.
    pub(crate) refused: bool,
    pub(crate) delay: Duration,
    /// Added to the delay, at random.
    pub(crate) jitter: Duration,
    /// Of a hundred pieces, so many are lost and sent again, which is how programs see losses with TCP.
    pub(crate) lost_percent: usize,
    /// For all connections together; 0: no limit.
    pub(crate) bytes_per_second: u32,
}

/// Since when nothing goes through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cut {
    pub(crate) since: Instant,
    /// The link is cut and whole in turns of so long; `None`: cut for good.
    pub(crate) flaps: Option<Duration>,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    Open,
    ClosedUntil(Instant),
    /// Until told otherwise.
    Closed,
}

impl Cut {
    /// What a moment is like.
    fn state(self, now: Instant) -> State {
        let Some(turn) = self.flaps else { return State::Closed };
        let turns = now.saturating_duration_since(self.since).as_nanos() / turn.as_nanos().max(1);
        let turns = u32::try_from(turns).unwrap_or(u32::MAX - 1);
        if turns.is_multiple_of(2) {
            State::ClosedUntil(self.since + turn * (turns + 1))
        } else {
            State::Open
        }
    }
}

/// Each direction, by who sends and who receives.
pub(crate) type Links = [[Link; PEERS_MAX]; PEERS_MAX];

/// The process of each running peer.
pub(crate) type Processes = Arc<Mutex<[Option<u32>; PEERS_MAX]>>;
/// Until when each direction is busy with what it was given.
type Busy = Arc<Mutex<[[Option<Instant>; PEERS_MAX]; PEERS_MAX]>>;
type Connections = Arc<Mutex<JoinSet<()>>>;

/// The relays of all peers.
pub(crate) struct Network {
    links: watch::Sender<Links>,
    /// The links while there is no fault.
    healthy: Links,
    busy: Busy,
    /// The addresses of each running peer: its relay's and its own.
    routes: [Option<(String, String)>; PEERS_MAX],
    processes: Processes,
    relays: [JoinSet<()>; PEERS_MAX],
    /// They outlive the relay that took them, as connections outlive a listener.
    connections: Connections,
    seed: u64,
}

impl Network {
    pub(crate) fn new(seed: u64, healthy: &Links) -> Self {
        let (links, _) = watch::channel(*healthy);
        Self {
            links,
            healthy: *healthy,
            busy: Arc::default(),
            routes: Default::default(),
            processes: Arc::default(),
            relays: Default::default(),
            connections: Arc::default(),
            seed,
        }
    }

    /// Changes what links are like, also for what is on its way.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Links)) {
        self.links.send_modify(change);
    }

    /// Changes each link for which `chosen(from, to)` is true.
    pub(crate) fn change_where(
        &self,
        chosen: impl Fn(usize, usize) -> bool,
        change: impl Fn(&mut Link),
    ) {
        self.change(|links| {
            for (from, row) in links.iter_mut().enumerate() {
                let links = row.iter_mut().enumerate();
                links.filter(|(to, _)| chosen(from, *to)).for_each(|(_, link)| change(link));
            }
        });
    }

    /// Connections to a peer are refused although it runs, exactly as if it did not; open ones end.
    pub(crate) async fn refuse(&mut self, peer: usize) {
        self.change_where(|_, to| to == peer, |link| link.refused = true);
        if let Some(relays) = self.relays.get_mut(peer) {
            relays.shutdown().await;
        }
    }

    /// Ends all faults of links.
    pub(crate) async fn repair(&mut self) -> anyhow::Result<()> {
        self.links.send_replace(self.healthy);
        for (to, route) in self.routes.clone().into_iter().enumerate() {
            if let Some((relay, address)) = route
                && self.relays.get(to).is_some_and(JoinSet::is_empty)
            {
                self.listen(to, &relay, &address).await?;
            }
        }
        Ok(())
    }

    /// From now on `relay` leads to `address`, where peer `to` listens, or will listen soon.
    pub(crate) async fn open(
        &mut self,
        to: usize,
        relay: &str,
        address: &str,
    ) -> anyhow::Result<()> {
        self.close(to).await;
        if let Some(route) = self.routes.get_mut(to) {
            *route = Some((relay.to_owned(), address.to_owned()));
        }
        self.listen(to, relay, address).await
    }

    async fn listen(&mut self, to: usize, relay: &str, address: &str) -> anyhow::Result<()> {
        let listener = TcpListener::bind(relay)
            .await
            .with_context(|| format!("listening at {relay} for peer {}", to + 1))?;
        let relay = Relay {
            to,
            address: address.to_owned(),
            links: self.links.subscribe(),
            busy: self.busy.clone(),
            processes: self.processes.clone(),
            connections: self.connections.clone(),
            random: Random::for_client(self.seed, 5000 + u64::try_from(to).unwrap_or(0)),
        };
        if let Some(relays) = self.relays.get_mut(to) {
            relays.spawn(relay.run(listener));
        }
        Ok(())
    }

    pub(crate) fn processes(&self) -> &Processes {
        &self.processes
    }

    /// Attributes the connections of a process to a peer.
    pub(crate) fn register_process(&self, peer: usize, process: Option<u32>) {
        let mut processes = self.processes.lock();
        if let Some(known) = processes.get_mut(peer) {
            *known = process;
        }
    }

    /// New connections to a peer are refused, as they are where no process listens. Open ones end with the process.
    pub(crate) async fn close(&mut self, to: usize) {
        if let Some(relays) = self.relays.get_mut(to) {
            relays.shutdown().await;
        }
        if let Some(route) = self.routes.get_mut(to) {
            *route = None;
        }
        self.register_process(to, None);
    }
}

/// What takes connections to one peer.
struct Relay {
    to: usize,
    address: String,
    links: watch::Receiver<Links>,
    busy: Busy,
    processes: Processes,
    connections: Connections,
    random: Random,
}

impl Relay {
    async fn run(mut self, listener: TcpListener) {
        loop {
            let Ok((stream, client)) = listener.accept().await else {
                // Too many open files: some will be closed.
                sleep(Duration::from_millis(10)).await;
                continue;
            };
            let processes = *self.processes.lock();
            // Nobody's connection: its process has ended, or it is this program that looks.
            let own = stream.local_addr();
            // All other links would stand still while the peers' open files are listed.
            let owner = spawn_blocking(move || owner::find(client, own.ok()?, &processes));
            let from = owner.await.ok().flatten();
            let way =
                Route { from, to: self.to, links: self.links.clone(), busy: self.busy.clone() };
            let random = Random::new(self.random.next());
            let mut connections = self.connections.lock();
            while connections.try_join_next().is_some() {}
            connections.spawn(relay_connection(stream, self.address.clone(), way, random));
        }
    }
}

/// The two peers of a connection, and the links between them.
#[derive(Clone)]
struct Route {
    from: Option<usize>,
    to: usize,
    links: watch::Receiver<Links>,
    busy: Busy,
}

impl Route {
    fn link(&mut self, back: bool) -> Link {
        let Some(from) = self.from else { return Link::default() };
        let (from, to) = if back { (self.to, from) } else { (from, self.to) };
        let links = self.links.borrow_and_update();
        links.get(from).and_then(|row| row.get(to)).copied().unwrap_or_default()
    }

    /// Takes the link for as long as `bytes` need, after what other connections have given it.
    async fn transmit(&mut self, back: bool, bytes: usize) {
        let speed = self.link(back).bytes_per_second;
        let Some(from) = self.from.filter(|_| speed > 0) else { return };
        let (from, to) = if back { (self.to, from) } else { (from, self.to) };
        let time = Duration::from_secs_f64(bytes as f64 / f64::from(speed));
        let done = {
            let (mut busy, now) = (self.busy.lock(), Instant::now());
            let Some(until) = busy.get_mut(from).and_then(|row| row.get_mut(to)) else { return };
            *until.insert(until.map_or(now, |until| until.max(now)) + time)
        };
        sleep_until(done).await;
    }

    /// Waits until the link is refused.
    async fn until_refused(&mut self) {
        while !self.link(false).refused {
            if self.links.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Waits while the link is cut.
    async fn until_open(&mut self, back: bool) {
        loop {
            let now = Instant::now();
            let state = self.link(back).cut.map_or(State::Open, |cut| cut.state(now));
            let opens = async {
                match state {
                    State::ClosedUntil(moment) => sleep_until(moment).await,
                    State::Open | State::Closed => std::future::pending().await,
                }
            };
            if state == State::Open {
                return;
            }
            tokio::select! {
                () = opens => {}
                changed = self.links.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Relays a connection until one side aborts it, or both have closed.
async fn relay_connection(client: TcpStream, address: String, mut way: Route, mut random: Random) {
    // Where nobody listens yet the client's connection ends, which is the closest to a refusal that is left.
    let Ok(server) = TcpStream::connect(&address).await else { return };
    if client.set_nodelay(true).and(server.set_nodelay(true)).is_err() {
        return;
    }
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let (one, other) = (Random::new(random.next()), Random::new(random.next()));
    let there = forward(from_client, to_server, way.clone(), false, one);
    let back = forward(from_server, to_client, way.clone(), true, other);
    tokio::select! {
        biased;
        () = way.until_refused() => {}
        // An error on either side ends both.
        _ended = async { tokio::try_join!(there, back) } => {}
    }
}

/// Forwards one direction, subject to the state of its link.
async fn forward(
    mut from: OwnedReadHalf,
    to: OwnedWriteHalf,
    mut way: Route,
    back: bool,
    mut random: Random,
) -> std::io::Result<()> {
    let (pieces, waiting) = mpsc::channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
    let reading = {
        let mut way = way.clone();
        async move {
            let mut arrives = Instant::now();
            loop {
                let mut piece = Vec::with_capacity(CHUNK_BYTES);
                if from.read_buf(&mut piece).await? == 0 {
                    return std::io::Result::Ok(());
                }
                let link = way.link(back);
                let mut delay = link.delay + random.up_to(link.jitter);
                let mut again = RETRANSMISSION_TIMEOUT;
                while random.percent(link.lost_percent.min(90)) {
                    delay += again;
                    again *= 2;
                }
                // TCP keeps the order.
                arrives = arrives.max(Instant::now() + delay);
                if pieces.send((arrives, piece)).await.is_err() {
                    return Ok(());
                }
            }
        }
    };
    let writing = deliver(waiting, to, &mut way, back);
    tokio::try_join!(reading, writing).map(|((), ())| ())
}

async fn deliver(
    mut waiting: mpsc::Receiver<(Instant, Vec<u8>)>,
    mut to: OwnedWriteHalf,
    way: &mut Route,
    back: bool,
) -> std::io::Result<()> {
    while let Some((arrives, piece)) = waiting.recv().await {
        sleep_until(arrives).await;
        way.until_open(back).await;
        way.transmit(back, piece.len()).await;
        to.write_all(&piece).await?;
    }
    // That one side has no more to say is lost with the packets, too.
    way.until_open(back).await;
    to.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A peer that says back what it hears, behind a relay; this process is peer 0.
    async fn echo(tasks: &mut JoinSet<()>) -> (Network, String) {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap().to_string();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = server.accept().await {
                connections.spawn(async move {
                    let (mut from, mut to) = stream.into_split();
                    tokio::io::copy(&mut from, &mut to).await.unwrap();
                });
            }
        });
        let held = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = held.local_addr().unwrap().to_string();
        drop(held);
        let mut network = Network::new(1, &Links::default());
        network.open(1, &relay, &address).await.unwrap();
        network.register_process(0, Some(std::process::id()));
        (network, relay)
    }

    async fn echoes(stream: &mut TcpStream, within: Duration) -> bool {
        stream.write_all(b"hello").await.unwrap();
        let mut heard = [0; 5];
        tokio::time::timeout(within, stream.read_exact(&mut heard)).await.is_ok_and(|read| {
            read.unwrap();
            heard == *b"hello"
        })
    }

    const TIMEOUT: Duration = Duration::from_secs(10);
    const MOMENT: Duration = Duration::from_millis(100);

    #[tokio::test]
    async fn a_cut_holds_back_what_is_sent_in_its_direction_only() {
        let mut tasks = JoinSet::new();
        let (network, relay) = echo(&mut tasks).await;
        let mut stream = TcpStream::connect(&relay).await.unwrap();
        assert!(echoes(&mut stream, TIMEOUT).await);
        for (from, to) in [(0, 1), (1, 0)] {
            let cut = Some(Cut { since: Instant::now(), flaps: None });
            network.change(|links| links[from][to].cut = cut);
            assert!(!echoes(&mut stream, MOMENT).await, "{from} to {to}");
            network.change(|links| links[from][to].cut = None);
            // Nothing is lost: it comes now.
            let mut late = [0; 5];
            stream.read_exact(&mut late).await.unwrap();
            assert_eq!(late, *b"hello");
        }
        let cut = Some(Cut { since: Instant::now(), flaps: None });
        network.change(|links| links[0][2].cut = cut);
        assert!(echoes(&mut stream, TIMEOUT).await, "another link is cut");
    }

    #[tokio::test]
    async fn links_are_slow_and_lossy_when_told() {
        let mut tasks = JoinSet::new();
        let (network, relay) = echo(&mut tasks).await;
        let mut stream = TcpStream::connect(&relay).await.unwrap();
        network.change(|links| links[0][1].delay = Duration::from_millis(150));
        let start = Instant::now();
        assert!(echoes(&mut stream, TIMEOUT).await);
        assert!(start.elapsed() >= Duration::from_millis(150));
        network.change(|links| links[0][1] = Link { lost_percent: 90, ..Link::default() });
        let start = Instant::now();
        assert!(echoes(&mut stream, 6 * TIMEOUT).await);
        // Nine of ten such pieces are lost at least once; this seed's is.
        assert!(start.elapsed() >= RETRANSMISSION_TIMEOUT);
    }

    #[tokio::test]
    async fn a_closed_relay_refuses() {
        let mut tasks = JoinSet::new();
        let (mut network, relay) = echo(&mut tasks).await;
        network.close(1).await;
        let error = TcpStream::connect(&relay).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_refused_peer_loses_its_connections_until_the_link_is_repaired() {
        let mut tasks = JoinSet::new();
        let (mut network, relay) = echo(&mut tasks).await;
        let mut stream = TcpStream::connect(&relay).await.unwrap();
        assert!(echoes(&mut stream, TIMEOUT).await);
        network.refuse(1).await;
        assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
        let error = TcpStream::connect(&relay).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
        network.repair().await.unwrap();
        assert!(echoes(&mut TcpStream::connect(&relay).await.unwrap(), TIMEOUT).await);
    }

    #[tokio::test]
    async fn connections_share_the_bandwidth_of_their_link() {
        let mut tasks = JoinSet::new();
        let (network, relay) = echo(&mut tasks).await;
        network.change(|links| links[0][1].bytes_per_second = 50);
        let mut one = TcpStream::connect(&relay).await.unwrap();
        let mut other = TcpStream::connect(&relay).await.unwrap();
        let start = Instant::now();
        assert_eq!(
            tokio::join!(echoes(&mut one, TIMEOUT), echoes(&mut other, TIMEOUT)),
            (true, true)
        );
        assert!(start.elapsed() >= Duration::from_millis(200));
    }

    #[test]
    fn a_flapping_link_is_cut_in_every_other_turn() {
        let since = Instant::now();
        let turn = Duration::from_millis(100);
        let cut = Cut { since, flaps: Some(turn) };
        assert_eq!(cut.state(since), State::ClosedUntil(since + turn));
        assert_eq!(cut.state(since + turn), State::Open);
        assert_eq!(cut.state(since + turn * 5 / 2), State::ClosedUntil(since + turn * 3));
        assert_eq!(Cut { since, flaps: None }.state(since), State::Closed);
    }
}
