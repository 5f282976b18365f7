//! The election on simulated time, with delayed, reordered and lost heartbeats and the slowest possible kernel.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::LIFETIME_MAX;
use super::election::{Election, Sent};
use crate::State;
use crate::heartbeat::Response;
use crate::helper::{Address, Local};
use crate::peers::{Peers, Report};

const TICK: Duration = Duration::from_millis(50);

struct Machine {
    state: State,
    locals: Vec<Local>,
    /// When the kernel removes each address.
    expiry: Vec<Option<Instant>>,
    is_frozen: bool,
}

enum Body {
    Request(Report),
    Response(Response),
}

struct Packet {
    from: usize,
    to: usize,
    /// The process that sent the request.
    run: u64,
    sent: Sent,
    due: Instant,
    body: Body,
}

struct World {
    addresses: Vec<Address>,
    machines: Vec<Machine>,
    packets: Vec<Packet>,
    cut: BTreeSet<[usize; 2]>,
    delay_ms_max: u64,
    random: StdRng,
    now: Instant,
}

impl World {
    fn new(peers: usize, addresses: u8, require_quorum: bool, seed: u64) -> Self {
        let address = |last| Address {
            ip: IpAddr::from([192, 0, 2, last]),
            require_quorum,
            interface: String::new(),
            hook: String::new(),
        };
        let mut world = Self {
            addresses: (0..addresses).map(address).collect(),
            machines: Vec::new(),
            packets: Vec::new(),
            cut: BTreeSet::new(),
            delay_ms_max: 0,
            random: StdRng::seed_from_u64(seed),
            now: Instant::now(),
        };
        world.machines = (0..peers).map(|peer| world.boot(peer, peers)).collect();
        world.run(12);
        world
    }

    fn boot(&mut self, peer: usize, count: usize) -> Machine {
        let names: Vec<String> = (0..count).map(|it| it.to_string()).collect();
        let voters = names.iter().cloned().collect();
        let own = Report { run: self.random.random(), ready: true, voters, ..Report::default() };
        let mut peers = Peers::new(peer.to_string(), own);
        peers.set_members(&[&names[..peer], &names[peer + 1..]].concat());
        let election = Election::new(&self.addresses, self.now, self.random.random());
        Machine {
            state: State { peers, election, helper_error: None },
            locals: vec![Local::default(); self.addresses.len()],
            expiry: vec![None; self.addresses.len()],
            is_frozen: false,
        }
    }

    fn restart(&mut self, peer: usize) {
        let expiry = self.machines[peer].expiry.clone();
        self.machines[peer] = Machine { expiry, ..self.boot(peer, self.machines.len()) };
    }

    fn isolate(&mut self, peer: usize) {
        self.cut.extend((0..self.machines.len()).flat_map(|other| [[peer, other], [other, peer]]));
    }

    fn holders(&self, address: usize) -> Vec<usize> {
        let holds =
            |peer: &usize| self.machines[*peer].expiry[address].is_some_and(|it| self.now < it);
        (0..self.machines.len()).filter(holds).collect()
    }

    fn placement(&self) -> Vec<Vec<usize>> {
        (0..self.addresses.len()).map(|address| self.holders(address)).collect()
    }

    fn run(&mut self, seconds: u32) {
        self.ticks(seconds * 20);
    }

    fn ticks(&mut self, count: u32) {
        for _ in 0..count {
            self.now += TICK;
            for peer in 0..self.machines.len() {
                if !self.machines[peer].is_frozen {
                    self.step(peer);
                }
            }
            self.deliver();
            self.deliver();
            let placement = self.placement();
            assert!(placement.iter().all(|it| it.len() <= 1), "two holders: {placement:?}");
        }
    }

    fn step(&mut self, peer: usize) {
        let (placement, now) = (self.placement(), self.now);
        let Machine { state, locals, expiry, .. } = &mut self.machines[peer];
        for (index, order) in state.election.step(&mut state.peers, locals, now).iter().enumerate()
        {
            match order.renew_until {
                Some(until) if now < until => expiry[index] = Some(now + LIFETIME_MAX),
                Some(_) => {}
                None => expiry[index] = None,
            }
            locals[index] = Local {
                held: Some(expiry[index].is_some_and(|it| now < it)),
                usable: true,
                answered: order.probe && placement[index].iter().any(|it| *it != peer),
                error: None,
            };
        }
        let report = state.request(now);
        let sent = Sent { sequence: report.sequence, at: now };
        for to in (0..self.machines.len()).filter(|to| *to != peer) {
            let body = Body::Request(report.clone());
            self.send(Packet { from: peer, to, run: report.run, sent, due: now, body });
        }
    }

    fn send(&mut self, packet: Packet) {
        let delay = Duration::from_millis(self.random.random_range(0..=self.delay_ms_max));
        if !self.cut.contains(&[packet.from, packet.to]) {
            self.packets.push(Packet { due: self.now + delay, ..packet });
        }
    }

    fn deliver(&mut self) {
        let (now, machines) = (self.now, &self.machines);
        let is_due = |it: &mut Packet| it.due <= now && !machines[it.to].is_frozen;
        let due: Vec<_> = self.packets.extract_if(.., is_due).collect();
        for Packet { from, to, run, sent, due, body } in due {
            let state = &mut self.machines[to].state;
            match body {
                Body::Request(report) => {
                    let body =
                        Body::Response(state.respond(&from.to_string(), report, now).unwrap().0);
                    self.send(Packet { from: to, to: from, run, sent, due, body });
                }
                Body::Response(response) if state.peers.own.run == run => {
                    state.receive(&from.to_string(), sent, response, now);
                }
                Body::Response(_) => {}
            }
        }
    }
}

#[test]
fn no_faults_give_two_holders_and_every_address_is_held_afterwards() {
    for seed in 0..12 {
        let peers = [3, 4, 5][usize::try_from(seed).unwrap() % 3];
        let mut world = World::new(peers, 2, true, seed);
        for _ in 0..40 {
            let [peer, other] = [0; 2].map(|_| world.random.random_range(0..peers));
            match world.random.random_range(0..9) {
                0 => world.isolate(peer),
                1 => _ = world.cut.insert([peer, other]),
                2 => world.machines[peer].is_frozen ^= true,
                3 => world.restart(peer),
                4 => world.machines[peer].state.peers.own.ready ^= true,
                5 => world.delay_ms_max = [0, 100, 300, 2000][other % 4],
                _ => {
                    world.cut.clear();
                    world.machines.iter_mut().for_each(|it| it.is_frozen = false);
                }
            }
            let ticks = world.random.random_range(1..70);
            world.ticks(ticks);
        }
        (world.cut, world.delay_ms_max) = (BTreeSet::new(), 0);
        for machine in &mut world.machines {
            (machine.is_frozen, machine.state.peers.own.ready) = (false, true);
        }
        world.run(12);
        let placement = world.placement();
        assert!(placement.iter().all(|it| it.len() == 1), "seed {seed}: {placement:?}");
        assert_ne!(placement[0], placement[1], "seed {seed}");
    }
}

#[test]
fn the_address_of_a_frozen_holder_moves_within_three_seconds_and_stays_there() {
    let mut world = World::new(3, 1, false, 0);
    assert_eq!(world.placement(), [[0]]);
    world.machines[0].is_frozen = true;
    world.ticks(54);
    assert_eq!(world.placement(), [[1]]);
    world.machines[0].is_frozen = false;
    for _ in 0..200 {
        world.ticks(1);
        assert_eq!(world.placement(), [[1]]);
    }
}

#[test]
fn a_draining_holder_hands_over_at_once_and_gets_its_share_back() {
    let mut world = World::new(3, 3, false, 0);
    let holders = |world: &World| {
        let mut holders = world.placement().concat();
        holders.sort_unstable();
        holders
    };
    assert_eq!(holders(&world), [0, 1, 2]);
    world.machines[0].state.peers.own.ready = false;
    world.ticks(6);
    assert_eq!(holders(&world), [1, 1, 2]);
    world.restart(0);
    world.run(9);
    assert_eq!(holders(&world), [0, 1, 2]);
}

#[test]
fn the_last_survivor_serves_unless_a_quorum_is_required() {
    for (require_quorum, expected) in [(false, vec![2]), (true, vec![])] {
        let mut world = World::new(3, 1, require_quorum, 0);
        (world.machines[0].is_frozen, world.machines[1].is_frozen) = (true, true);
        world.run(7);
        assert_eq!(world.holders(0), expected);
        world.restart(0);
        world.restart(1);
        world.run(5);
        assert_eq!(world.holders(0), [2]);
    }
}

#[test]
fn an_isolated_peer_leaves_an_address_for_which_another_host_answers() {
    let mut world = World::new(3, 1, false, 0);
    world.isolate(0);
    world.run(20);
    assert_eq!(world.placement(), [[1]]);
}

#[test]
fn the_holder_among_two_voters_keeps_the_address_without_a_gap() {
    let mut world = World::new(2, 1, false, 0);
    world.machines[1].is_frozen = true;
    for _ in 0..200 {
        world.ticks(1);
        assert_eq!(world.placement(), [[0]]);
    }
}

#[test]
fn a_peer_that_missed_membership_changes_gets_no_majority_by_its_old_list() {
    let mut world = World::new(5, 1, true, 0);
    for (peer, count) in [(0, 3), (1, 4)] {
        world.machines[peer].state.peers.own.voters = (0..count).map(|it| it.to_string()).collect();
        world.cut.extend((2..5).flat_map(|other| [[peer, other], [other, peer]]));
    }
    world.run(10);
    assert_eq!(world.placement(), [[2]]);
}
