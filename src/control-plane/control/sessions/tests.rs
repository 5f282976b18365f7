//! Several peers, their log and their requests in an order that a seed decides: no session moves that need not (P8).
//!
//! Peers apply the log late, start again, report under a leader that answers too late or never, and get the list of servers
//! at different times. What is real are `replica::sessions` and the replicated state.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_cluster::{LearnScope, LearnSessions, Sessions as All};
use pontoon_replica::sessions::{Limits, Scope, Sessions, may_wait};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

const LIMITS: Limits = Limits { ttl_ms: 3_600_000, sessions_max: 1000 };
const PEERS: usize = 3;
const KEYS: u128 = 12;
/// Servers that never leave. Those with higher numbers come and go.
const STAYING: [u64; 3] = [1, 2, 3];

enum Entry {
    Learn(LearnSessions, u64),
    Servers(Vec<u64>),
}

struct Peer {
    sessions: Sessions,
    scope: Arc<Scope>,
    state: All,
    servers: Vec<u64>,
    /// Entries of the log that it has applied.
    applied: usize,
}

/// A process that starts with what its peer had applied.
fn start(state: All, servers: Vec<u64>, applied: usize) -> Peer {
    let sessions = Sessions::default();
    sessions.set_secret([1; 16]);
    let scope = sessions.scope("app@p", LIMITS);
    sessions.follow(|| state.clone());
    Peer { sessions, scope, state, servers, applied }
}

impl Peer {
    /// The server of a session, found or chosen as `service::learned` does it.
    fn serve(&self, key: u128) -> u64 {
        let bound = self.scope.find(key);
        if let Some(server) = bound.filter(|server| self.servers.contains(server)) {
            return server;
        }
        let number = u64::try_from(key).unwrap();
        let rank = |server: &&u64| (**server).wrapping_mul(0x9e37_79b9).wrapping_add(number) % 97;
        let server = *self.servers.iter().max_by_key(rank).unwrap();
        self.scope.bind(key, server, bound.unwrap_or(0), LIMITS);
        server
    }

    fn apply(&mut self, log: &[Entry]) {
        let Some(entry) = log.get(self.applied) else { return };
        self.applied += 1;
        match entry {
            Entry::Learn(learn, stamp) => {
                self.state.learn(learn, *stamp);
                let state = &self.state;
                self.sessions.follow(|| state.clone());
            }
            Entry::Servers(servers) => self.servers.clone_from(servers),
        }
    }
}

struct World {
    peers: Vec<Peer>,
    log: Vec<Entry>,
    /// What peers have sent each other directly. It may arrive again at any time.
    announced: Vec<LearnScope>,
    now_ms: u64,
    chance: StdRng,
    /// Where sessions were when all peers agreed, if their server never leaves.
    homes: BTreeMap<u128, u64>,
}

impl World {
    fn new(seed: u64) -> Self {
        let peer = |_| start(All::default(), STAYING.to_vec(), 0);
        let chance = StdRng::seed_from_u64(seed);
        let peers = (0..PEERS).map(peer).collect();
        Self {
            peers,
            log: Vec::new(),
            announced: Vec::new(),
            now_ms: 1,
            chance,
            homes: BTreeMap::new(),
        }
    }

    fn request(&mut self, peer: usize, key: u128) {
        let server = self.peers[peer].serve(key);
        if let Some(home) = self.homes.get(&key) {
            assert_eq!(server, *home, "session {key} at peer {peer}");
        }
    }

    /// A report that comes into the log or not, and whose sender hears of it or not.
    fn report(&mut self, peer: usize, comes: bool, heard: bool) {
        let noted = self.peers[peer].sessions.noted(100);
        if comes {
            self.now_ms += self.chance.random_range(1..1000);
            let learn = LearnSessions { scopes: noted.clone() };
            self.log.push(Entry::Learn(learn, self.now_ms));
        }
        if comes && heard {
            // An answer comes when the peer that asked has applied what it proposed.
            while self.peers[peer].applied < self.log.len() {
                self.peers[peer].apply(&self.log);
            }
            self.peers[peer].sessions.settle(&noted);
        }
    }

    fn share(&mut self, peer: usize) {
        let (own, now) = (&self.peers[peer].sessions, Instant::now());
        for report in own.unshared(100).into_iter().filter(may_wait) {
            let mut others = (0..PEERS).filter(|other| *other != peer);
            if others.all(|other| self.peers[other].sessions.adopt(&report, now)) {
                own.mark_shared(&report, now);
            }
            self.announced.push(report);
        }
    }

    fn step(&mut self) {
        let peer = self.chance.random_range(0..PEERS);
        match self.chance.random_range(0..120) {
            0..50 => {
                let key = self.chance.random_range(1..=KEYS);
                self.request(peer, key);
            }
            50..65 => self.peers[peer].apply(&self.log),
            65..85 => {
                let comes = self.chance.random_range(0..3) > 0;
                let heard = self.chance.random_range(0..3) > 0;
                self.report(peer, comes, heard);
            }
            85..93 => {
                let passing = (4..7_u64).filter(|_| self.chance.random_range(0..2) > 0);
                let servers = STAYING.into_iter().chain(passing).collect();
                self.log.push(Entry::Servers(servers));
            }
            93..98 => {
                let old = &self.peers[peer];
                self.peers[peer] = start(old.state.clone(), old.servers.clone(), old.applied);
            }
            98..100 => self.agree(),
            100..105 if !self.announced.is_empty() => {
                let late = &self.announced[self.chance.random_range(0..self.announced.len())];
                self.peers[peer].sessions.adopt(late, Instant::now());
            }
            _ => self.share(peer),
        }
    }

    /// All is well for a while: everything is reported and applied, and all peers must say the same.
    fn agree(&mut self) {
        for peer in (0..PEERS).chain(0..PEERS) {
            self.report(peer, true, true);
        }
        for peer in 0..PEERS {
            while self.peers[peer].applied < self.log.len() {
                self.peers[peer].apply(&self.log);
            }
        }
        for key in 1..=KEYS {
            let bound: Vec<Option<u64>> =
                self.peers.iter().map(|peer| peer.scope.find(key)).collect();
            assert!(bound.iter().all(|other| *other == bound[0]), "session {key}: {bound:?}");
            if let Some(server) = bound[0].filter(|server| STAYING.contains(server)) {
                let home = self.homes.entry(key).or_insert(server);
                assert_eq!(*home, server, "session {key}");
            }
        }
    }
}

#[test]
fn no_session_leaves_a_server_that_stays_in_a_thousand_orders() {
    let mut kept = 0;
    for seed in 0..1000 {
        let mut world = World::new(seed);
        let run = std::panic::AssertUnwindSafe(|| {
            for _ in 0..360 {
                world.step();
            }
            world.agree();
            world.homes.len()
        });
        match std::panic::catch_unwind(run) {
            Ok(homes) => kept += homes,
            Err(said) => panic!("seed {seed}: {said:?}"),
        }
    }
    assert!(kept > 5000, "only {kept} sessions were looked at");
}
