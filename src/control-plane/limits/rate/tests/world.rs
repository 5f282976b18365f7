//! Peers with real limiters, brokers and leases, on a simulated network and clock. Times are in milliseconds.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use pontoon_replica::limits::borrowing::{Broker, Peer, Request, Response, Round};
use pontoon_replica::limits::{
    Decision, Flights, Identity, Limits, OnNoQuorum, Origin, Pending, Protocol, Rate, Rates, Taken,
    Timing, Turn,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use crate::rate::shares::{Member, Shares};

type Event = Box<dyn FnOnce(&mut World)>;

/// Between two rounds, and between two questions to the leader.
const TICK: u64 = 10;
const SYNC: u64 = 50;
/// Until the reports of a silent peer are missed.
const REPORT_TIMEOUT: u64 = 1000;

fn timing() -> Timing {
    Timing::new(Duration::from_millis(SYNC), Duration::from_millis(500))
}

fn identity(kind: &'static str) -> Identity<'static> {
    Identity { kind, name: "limit", user: "router", options: b"" }
}

pub(super) fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap()
}

pub(super) struct Node {
    limits: Arc<Limits>,
    /// `None` in a release that does not lend.
    broker: Option<Arc<Broker>>,
    pub(super) rates: Option<Arc<Rates>>,
    flights: Option<Arc<Flights>>,
    pub(super) is_up: bool,
    pub(super) is_isolated: bool,
    /// The members that it counts for as long as it has not applied a change of them.
    pub(super) outdated_members: Option<u32>,
    /// When it was last up and connected.
    reported: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Outcome {
    pub(super) peer: usize,
    pub(super) source: u32,
    pub(super) sent: u64,
    pub(super) decided: u64,
    pub(super) taken: Taken,
}

pub(super) struct World {
    epoch: Instant,
    pub(super) now: u64,
    pub(super) rate: Rate,
    mode: OnNoQuorum,
    pub(super) nodes: Vec<Node>,
    pub(super) random: StdRng,
    round_trip: u64,
    /// Of messages between peers.
    pub(super) loss: f64,
    /// Every other message takes up to so much longer than the peers expect, as between busy machines.
    pub(super) jitter: u64,
    term: u64,
    leader: Option<(usize, Shares)>,
    events: BTreeMap<u64, Vec<Event>>,
    rounds: BTreeMap<usize, (Round, Vec<Option<Response>>)>,
    pub(super) rounds_begun: usize,
    waiting: Vec<(Outcome, Pending<Taken>)>,
    pub(super) outcomes: Vec<Outcome>,
    waiting_turns: Vec<Pending<Option<Turn>>>,
    pub(super) turns: Vec<Turn>,
}

impl World {
    /// A cluster that has just elected its first leader.
    pub(super) fn new(peers: usize, rate: Rate, round_trip: u64, seed: u64) -> Self {
        Self::with_mode(peers, rate, round_trip, seed, OnNoQuorum::Share)
    }

    /// The mode decides only about shares. Admitting or rejecting everything without a quorum is up to the middleware.
    pub(super) fn with_mode(
        peers: usize,
        rate: Rate,
        round_trip: u64,
        seed: u64,
        mode: OnNoQuorum,
    ) -> Self {
        let mut world = Self {
            epoch: Instant::now(),
            now: 0,
            rate,
            mode,
            nodes: Vec::new(),
            random: StdRng::seed_from_u64(seed),
            round_trip,
            loss: 0.0,
            jitter: 0,
            term: 0,
            leader: None,
            events: BTreeMap::new(),
            rounds: BTreeMap::new(),
            rounds_begun: 0,
            waiting: Vec::new(),
            outcomes: Vec::new(),
            waiting_turns: Vec::new(),
            turns: Vec::new(),
        };
        world.resize(peers);
        world
    }

    fn instant(&self) -> Instant {
        self.epoch + Duration::from_millis(self.now)
    }

    fn node(&mut self, members: usize, lends: bool) -> Node {
        let (boot, members) = (self.random.random(), members.try_into().unwrap());
        let limits = Limits::shared(timing(), &[1; 32], boot, members, self.instant());
        let broker = lends.then(|| Arc::new(Broker::new(limits.clone())));
        let rates = limits.rates(&identity("rate"), self.rate);
        match self.mode {
            OnNoQuorum::Share => {}
            OnNoQuorum::Allow => rates.watch_quorum(),
            OnNoQuorum::Deny => rates.yield_without_quorum(),
        }
        Node {
            limits,
            broker,
            rates: Some(rates),
            flights: None,
            is_up: true,
            is_isolated: false,
            outdated_members: None,
            reported: self.now,
        }
    }

    /// Adds members, or removes the last ones.
    pub(super) fn resize(&mut self, peers: usize) {
        self.nodes.truncate(peers);
        while self.nodes.len() < peers {
            let node = self.node(peers, true);
            self.nodes.push(node);
        }
        self.elect(Some(0));
        (0..peers).for_each(|peer| self.sync(peer));
    }

    pub(super) fn elect(&mut self, leader: Option<usize>) {
        let member = |peer: usize| Member { name: peer.to_string(), votes: true };
        let members = (0..self.nodes.len()).map(member).collect();
        let fingerprint = self.nodes[0].limits.fingerprint(Protocol::Pipelined);
        let (terms, now) = (timing().terms(Protocol::Pipelined), Duration::from_millis(self.now));
        self.term += 1;
        let mut shares = Shares::new(terms, fingerprint, members, now);
        shares.offers_yielded = self.mode != OnNoQuorum::Share;
        self.leader = leader.map(|peer| (peer, shares));
    }

    pub(super) fn stop_gracefully(&mut self, peer: usize) {
        if let Some(broker) = self.nodes[peer].broker.clone()
            && self.nodes[peer].is_up
            && let Some(round) = broker.hand_over(self.instant())
        {
            self.call(peer, &broker, round);
        }
        self.nodes[peer].is_up = false;
    }

    pub(super) fn restart(&mut self, peer: usize, lends: bool) {
        self.nodes[peer] = self.node(self.nodes.len(), lends);
        self.sync(peer);
    }

    /// Gives `reader` the checkpoints of the other peers, as the log does in the first seconds of a process.
    pub(super) fn restore_checkpoints(&mut self, reader: usize) {
        let now = self.instant();
        for (_, writer) in self.nodes.iter().enumerate().filter(|(peer, _)| *peer != reader) {
            for (of, checkpoint) in writer.limits.take_changes(1024, 0, now) {
                self.nodes[reader].limits.restore(of, &checkpoint, Origin::Member, now);
            }
        }
    }

    pub(super) fn request(&mut self, peer: usize, source: u32) {
        let (rates, sent) = (self.nodes[peer].rates.as_ref().unwrap(), self.now);
        let outcome = Outcome { peer, source, sent, decided: sent, taken: Err(Duration::ZERO) };
        match rates.acquire(&source.to_le_bytes(), self.instant()) {
            Decision::Ready(taken) => self.outcomes.push(Outcome { taken, ..outcome }),
            Decision::Pending(pending) => self.waiting.push((outcome, pending)),
        }
    }

    /// A request that stays in flight until it is removed from `turns`.
    pub(super) fn hold(&mut self, peer: usize, amount: u32) {
        let (now, node) = (self.instant(), &mut self.nodes[peer]);
        let flights = node.flights.insert(node.limits.flights(&identity("flight"), amount));
        match flights.acquire(b"source", now) {
            Decision::Ready(turn) => self.turns.extend(turn),
            Decision::Pending(pending) => self.waiting_turns.push(pending),
        }
    }

    /// Runs until every request is decided, which must happen within the documented time.
    pub(super) fn settle(&mut self) {
        let deadline = self.now + 500 + 2 * (5 * self.round_trip).max(500);
        while !self.waiting.is_empty() || !self.waiting_turns.is_empty() {
            assert!(self.now < deadline, "a request still waits");
            self.run(1);
        }
    }

    /// As [`Self::run`], but skips the middle of a long pause, in which only buckets refill.
    pub(super) fn pause(&mut self, time: u64) {
        let (end, active) = (self.now + time, 100 + 8 * self.round_trip);
        if time > 1000 + active {
            self.settle();
            self.run(active);
            self.now = self.now.max(end - 1);
        }
        self.run(end.saturating_sub(self.now));
    }

    pub(super) fn run(&mut self, time: u64) {
        let end = self.now + time;
        while self.now < end {
            let event = self.events.keys().next().map_or(end, |at| (*at).max(self.now + 1));
            self.now = (self.now + 1).next_multiple_of(TICK).min(event).min(end);
            if self.now.is_multiple_of(TICK) {
                (0..self.nodes.len()).for_each(|peer| self.tick(peer));
            }
            while let Some(due) = self.events.first_entry().filter(|it| *it.key() <= self.now) {
                for event in due.remove() {
                    event(self);
                }
            }
            self.waiting.retain_mut(|(outcome, pending)| {
                let Some(taken) = pending.try_take() else { return true };
                self.outcomes.push(Outcome { decided: self.now, taken, ..*outcome });
                false
            });
            self.waiting_turns
                .retain_mut(|it| it.try_take().map(|turn| self.turns.extend(turn)).is_none());
        }
    }

    fn tick(&mut self, peer: usize) {
        if !self.nodes[peer].is_up {
            return;
        }
        if !self.nodes[peer].is_isolated {
            self.nodes[peer].reported = self.now;
        }
        // The longest interval saves time where no lease moves.
        let is_slow = self.rate.interval >= 0.1 && !self.nodes[peer].limits.is_new();
        if self.now.is_multiple_of(if is_slow { 5 * SYNC } else { SYNC }) {
            self.sync(peer);
        }
        let Some(broker) = self.nodes[peer].broker.clone() else { return };
        if pin!(broker.notified()).poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            return;
        }
        for round in broker.begin(self.instant()).into_iter().chain(broker.probes(self.instant())) {
            self.call(peer, &broker, round);
        }
    }

    fn sync(&mut self, peer: usize) {
        let (limits, sent, term) = (self.nodes[peer].limits.clone(), self.instant(), self.term);
        let members = self.nodes.len().try_into().unwrap();
        limits.set_members(self.nodes[peer].outdated_members.unwrap_or(members), sent);
        if let Some(broker) = &self.nodes[peer].broker {
            let others = (0..self.nodes.len()).filter(|other| *other != peer).map(|other| {
                let level = if self.nodes[other].broker.is_some() { 5 } else { 4 };
                let is_reachable = [peer, other].into_iter().all(|end| self.is_reporting(end));
                Peer { name: other.to_string(), level, is_reachable }
            });
            broker.update(others.collect(), Duration::from_millis(self.round_trip), sent);
        }
        let Some((leader, _)) = self.leader else { return };
        // A single peer has nobody to share with.
        let Some(question) = limits.question(sent) else { return };
        self.send(peer, leader, move |world| {
            let (name, now) = (peer.to_string(), Duration::from_millis(world.now));
            if world.term == term
                && let Some((_, shares)) = &mut world.leader
                && let Some(grants) = shares.answer(&name, &question, question.term == term, now)
            {
                world
                    .send(leader, peer, move |it| limits.follow(term, &grants, sent, it.instant()));
            }
        });
    }

    fn is_reporting(&self, peer: usize) -> bool {
        let node = &self.nodes[peer];
        (node.is_up && !node.is_isolated) || self.now < node.reported + REPORT_TIMEOUT
    }

    fn call(&mut self, caller: usize, broker: &Arc<Broker>, round: Round) {
        self.rounds_begun += 1;
        let id = self.rounds_begun;
        for (index, name) in round.peers.iter().enumerate() {
            let (callee, broker) = (name.parse::<usize>().unwrap(), broker.clone());
            let request = Request::decode(&round.request.encode()).unwrap();
            self.send(caller, callee, move |world| {
                let Some(lender) = &world.nodes[callee].broker else { return };
                let response = lender.respond(&caller.to_string(), &request, world.instant());
                world.send(callee, caller, move |world| {
                    let Some((_, responses)) = world.rounds.get_mut(&id) else { return };
                    responses[index] = response;
                    if responses.iter().all(Option::is_some) {
                        world.finish(id, &broker);
                    }
                });
            });
        }
        let timeout = if round.peers.is_empty() { 0 } else { millis(round.timeout) };
        let (responses, broker) = (vec![None; round.peers.len()], broker.clone());
        self.rounds.insert(id, (round, responses));
        self.schedule(timeout, Box::new(move |world| world.finish(id, &broker)));
    }

    fn finish(&mut self, id: usize, broker: &Broker) {
        if let Some((round, responses)) = self.rounds.remove(&id) {
            broker.finish(&round, &responses, self.instant());
        }
    }

    fn send(&mut self, from: usize, to: usize, event: impl FnOnce(&mut Self) + 'static) {
        let is_cut =
            [from, to].iter().any(|at| self.nodes.get(*at).is_none_or(|it| it.is_isolated));
        if from != to && (is_cut || self.random.random_bool(self.loss)) {
            return;
        }
        let mut latency =
            self.round_trip / 2 + self.random.random_range(0..=1 + self.round_trip / 20);
        if self.jitter > 0 && self.random.random_bool(0.5) {
            latency += self.random.random_range(0..=self.jitter);
        }
        let deliver = move |world: &mut Self| {
            if world.nodes.get(to).is_some_and(|node| node.is_up) {
                event(world);
            }
        };
        self.schedule(if from == to { 0 } else { latency }, Box::new(deliver));
    }

    fn schedule(&mut self, delay: u64, event: Event) {
        self.events.entry(self.now + delay).or_default().push(event);
    }
}
