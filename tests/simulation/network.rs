//! The paths between peers: delay, loss, bandwidth and partitions, as TCP shows them.
//!
//! turmoil's connections carry the bytes without delay. [`crate::connection`] holds each write back until it is due.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use pontoon_cluster::platform::{Connection, Dialer};
use tokio::time::sleep;
use turmoil::net::{TcpListener, TcpStream};

use crate::connection::{Pipes, Stream};
use crate::time::{Dice, ms, now, seconds};

const PORT: u16 = 7946;
/// Linux's shortest retransmission timeout.
const RETRANSMIT_MIN: Duration = ms(200);

pub(crate) fn name(peer: usize) -> String {
    format!("p{peer}")
}

pub(crate) fn address(peer: usize) -> String {
    format!("p{peer}:{PORT}")
}

fn peer_of(name: &str) -> Option<usize> {
    name.strip_prefix('p')?.split(':').next()?.parse().ok()
}

/// What a partition does to one direction between two peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// All packets in this direction are dropped, acknowledgements included.
    Packets,
    /// A firewall drops the packets of connections that were opened in this direction.
    Connections,
    /// A firewall resets and refuses connections in this direction.
    Refused,
}

/// One direction between two peers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Path {
    pub(crate) delay: Duration,
    pub(crate) bytes_per_second: Option<u32>,
    /// The probability that a write needs a retransmission.
    pub(crate) loss: f64,
    pub(crate) cut: Option<Cut>,
}

/// What a peer's machine does with a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Listening,
    /// No process runs: the kernel resets.
    Closed,
    /// The machine is off: nothing answers.
    Off,
}

pub(crate) struct Network {
    pub(crate) paths: Vec<Vec<Path>>,
    pub(crate) presence: Vec<Presence>,
    /// Bytes that each peer has read.
    pub(crate) received: Vec<usize>,
    /// When each direction's queue is empty. All connections share it.
    idle_at: Vec<Vec<Duration>>,
    /// Connections of which only one end exists yet, by the client and its port.
    half_open: BTreeMap<(usize, u16), Arc<Mutex<Pipes>>>,
    connections: Vec<Weak<Mutex<Pipes>>>,
    dice: Dice,
    /// Of every byte that was sent, and when.
    trace: DefaultHasher,
}

pub(crate) type Shared = Arc<Mutex<Network>>;

impl Network {
    pub(crate) fn new(paths: Vec<Vec<Path>>, dice: Dice) -> Self {
        let peers = paths.len();
        Self {
            paths,
            presence: vec![Presence::Off; peers],
            received: vec![0; peers],
            idle_at: vec![vec![Duration::ZERO; peers]; peers],
            half_open: BTreeMap::new(),
            connections: Vec::new(),
            dice,
            trace: DefaultHasher::new(),
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        self.trace.finish()
    }

    pub(crate) fn round_trip(&self, one: usize, other: usize) -> Duration {
        self.paths[one][other].delay + self.paths[other][one].delay
    }

    pub(crate) fn retransmit_timeout(&self, from: usize, to: usize) -> Duration {
        RETRANSMIT_MIN + self.round_trip(from, to)
    }

    /// Whether a packet gets through, on a connection that `client` has opened.
    pub(crate) fn passes(&self, from: usize, to: usize, client: usize) -> bool {
        let server = from + to - client;
        self.paths[from][to].cut != Some(Cut::Packets)
            && self.paths[client][server].cut != Some(Cut::Connections)
    }

    /// Queues a write, and returns when it arrives.
    pub(crate) fn send(&mut self, from: usize, to: usize, bytes: &[u8]) -> Duration {
        let (path, now) = (self.paths[from][to], now());
        (now, from, to, bytes).hash(&mut self.trace);
        let sending = path.bytes_per_second.map_or(0.0, |rate| {
            // With the headers of IP, TCP and TLS.
            (bytes.len() + 80 * bytes.len().div_ceil(1400)) as f64 / f64::from(rate)
        });
        let idle_at = self.idle_at[from][to].max(now) + Duration::from_secs_f64(sending);
        self.idle_at[from][to] = idle_at;
        let (mut arrives, mut timeout) = (idle_at + path.delay, self.retransmit_timeout(from, to));
        while self.dice.chance(path.loss) {
            arrives += timeout;
            timeout *= 2;
        }
        arrives
    }

    /// The open connections.
    pub(crate) fn connections(&mut self) -> Vec<Arc<Mutex<Pipes>>> {
        self.connections.retain(|pipes| pipes.strong_count() > 0);
        self.connections.iter().filter_map(Weak::upgrade).collect()
    }

    /// Resets the connections that `client` has opened to `server`.
    pub(crate) fn reset(&mut self, client: usize, server: usize) {
        for pipes in self.connections() {
            let mut pipes = pipes.lock();
            if pipes.peers == [client, server] {
                pipes.reset();
            }
        }
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize, cut: Cut) {
        self.paths[from][to].cut = Some(cut);
        if cut == Cut::Refused {
            self.reset(from, to);
        }
    }

    fn pipes(&mut self, client: usize, port: u16, server: usize) -> Arc<Mutex<Pipes>> {
        self.half_open.remove(&(client, port)).unwrap_or_else(|| {
            let pipes = Arc::new(Mutex::new(Pipes::new(client, server)));
            self.half_open.insert((client, port), Arc::clone(&pipes));
            self.connections.push(Arc::downgrade(&pipes));
            pipes
        })
    }

    fn answers_syn(&self, client: usize, server: usize) -> bool {
        self.passes(client, server, client)
            && self.passes(server, client, client)
            && self.presence[server] != Presence::Off
            && !self.dice.chance(self.paths[client][server].loss)
    }
}

/// One peer's access to the network.
#[derive(Clone)]
pub(crate) struct Interface {
    pub(crate) network: Shared,
    pub(crate) peer: usize,
}

impl Interface {
    pub(crate) async fn listen(self) -> io::Result<BoxStream<'static, Box<dyn Connection>>> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
        self.network.lock().presence[self.peer] = Presence::Listening;
        let accept = |(this, listener): (Self, TcpListener)| async move {
            let (carrier, origin) = listener.accept().await.ok()?;
            let client = peer_of(&turmoil::reverse_lookup(origin.ip())?)?;
            let pipes = this.network.lock().pipes(client, origin.port(), this.peer);
            let stream = Stream::server(carrier, pipes, Arc::clone(&this.network));
            Some((Box::new(stream) as Box<dyn Connection>, (this, listener)))
        };
        Ok(stream::unfold((self, listener), accept).boxed())
    }

    async fn dial(self, address: String) -> io::Result<Box<dyn Connection>> {
        let server = peer_of(&address).ok_or(io::ErrorKind::InvalidInput)?;
        let Self { network, peer: client } = self;
        let mut retransmit = seconds(1);
        while !network.lock().answers_syn(client, server) {
            sleep(retransmit).await;
            retransmit *= 2;
        }
        let round_trip = network.lock().round_trip(client, server);
        sleep(round_trip).await;
        let is_refused = {
            let network = network.lock();
            network.presence[server] != Presence::Listening
                || network.paths[client][server].cut == Some(Cut::Refused)
        };
        if is_refused {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let carrier = TcpStream::connect(address).await?;
        let pipes = network.lock().pipes(client, carrier.local_addr()?.port(), server);
        let stream = Stream::client(carrier, pipes, network);
        // The TLS handshake.
        sleep(round_trip).await;
        Ok(Box::new(stream))
    }
}

impl Dialer for Interface {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Connection>>> {
        self.clone().dial(address.to_owned()).boxed()
    }
}
