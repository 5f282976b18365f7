//! The election on simulated time, with delayed, reordered and lost heartbeats and the slowest possible kernel.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::damping::Damping;
use super::election::{Election, Sent};
use super::{LIFETIME_MAX, LINGER_MAX};
use crate::State;
use crate::fitness::{self, Grade};
use crate::heartbeat::Response;
use crate::helper::hook::Attachment;
use crate::helper::{Address, Local};
use crate::peers::{Peers, Report};

const TICK: Duration = Duration::from_millis(50);

struct Machine {
    state: State,
    locals: Vec<Local>,
    /// When the kernel removes each address.
    expiry: Vec<Option<Instant>>,
    is_frozen: bool,
    has_carrier: bool,
    /// The result of `up`; `Detached` while it runs, or without a hook.
    hook: Attachment,
    /// Like a release that knows no fitness, it never steps back, and reports no hook.
    is_old: bool,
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

    /// Peer 0 has attached the only address.
    fn with_hooks() -> Self {
        let mut world = Self::new(3, 1, true, 0);
        world.addresses[0].hook = "/hook".to_owned();
        (0..3).for_each(|peer| world.restart(peer));
        world.machines[0].hook = Attachment::Attached;
        world.run(5);
        assert_eq!(world.placement(), [[0]]);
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
            has_carrier: true,
            hook: Attachment::Detached,
            is_old: false,
        }
    }

    fn restart(&mut self, peer: usize) {
        let expiry = self.machines[peer].expiry.clone();
        self.machines[peer] = Machine { expiry, ..self.boot(peer, self.machines.len()) };
    }

    fn upgrade(&mut self, peer: usize) {
        let mut state = self.boot(peer, self.machines.len()).state;
        let saved = serde_json::to_string(&self.machines[peer].state.hand_over(self.now)).unwrap();
        state.take_over(serde_json::from_str(&saved).unwrap(), self.now);
        let others = (0..self.machines.len()).filter(|it| *it != peer).map(|it| it.to_string());
        state.peers.set_members(&others.collect::<Vec<_>>());
        // Responses go to the process that has called.
        let run = state.peers.own.run;
        self.packets.iter_mut().filter(|it| it.run == run).for_each(|it| it.run = 0);
        self.machines[peer].state = state;
    }

    /// For the first address.
    fn grade(&mut self, peer: usize, grade: Grade) {
        if !self.machines[peer].is_old {
            let report = fitness::Report::with_grade(self.addresses[0].ip, grade);
            self.machines[peer].state.peers.own.fitness = report;
        }
    }

    /// The holder has the first address at every tick.
    fn run_with_holder(&mut self, seconds: u32, holder: usize) {
        for _ in 0..seconds * 20 {
            self.ticks(1);
            assert!(self.holders(0).contains(&holder), "{:?}", self.placement());
        }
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
            let mut placement = self.placement();
            if !self.addresses[0].hook.is_empty() && !self.machines.iter().any(|it| it.is_old) {
                placement[0].retain(|peer| !self.machines[*peer].locals[0].lingering);
            }
            assert!(placement.iter().all(|it| it.len() <= 1), "two holders: {placement:?}");
        }
    }

    fn step(&mut self, peer: usize) {
        let (placement, now) = (self.placement(), self.now);
        let Machine { state, locals, expiry, has_carrier, hook, .. } = &mut self.machines[peer];
        for (index, order) in state.election.step(&mut state.peers, locals, now).iter().enumerate()
        {
            match order.renew_until {
                Some(until) if now < until => expiry[index] = Some(now + LIFETIME_MAX),
                Some(_) => {}
                None => expiry[index] = None,
            }
            let is_held = expiry[index].is_some_and(|it| now < it);
            let attachment = match (locals[index].attachment, is_held) {
                (Attachment::Attached, false) => Attachment::Detached,
                (kept @ Attachment::Attached, true) | (kept, false) => kept,
                (_, true) => *hook,
            };
            locals[index] = Local {
                held: Some(is_held),
                usable: *has_carrier,
                attachment,
                lingering: is_held && order.linger,
                answered: order.probe && placement[index].iter().any(|it| *it != peer),
                ..Local::default()
            };
        }
        let report = state.request(now);
        let sent = Sent { sequence: report.sequence, at: now };
        for to in (0..self.machines.len()).filter(|to| *to != peer) {
            let body = Body::Request(report.clone());
            self.send(Packet { from: peer, to, run: report.run, sent, due: now, body });
        }
    }

    fn send(&mut self, mut packet: Packet) {
        if self.machines[packet.from].is_old || self.machines[packet.to].is_old {
            let (Body::Request(report) | Body::Response(Response { report, .. })) =
                &mut packet.body;
            report.fitness = fitness::Report::default();
            report.floating.hooks.clear();
            report.floating.reserve.clear();
        }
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
        world.machines[0].is_old = seed % 2 == 0;
        for _ in 0..40 {
            let [peer, other] = [0; 2].map(|_| world.random.random_range(0..peers));
            match world.random.random_range(0..12) {
                0 => world.isolate(peer),
                1 => _ = world.cut.insert([peer, other]),
                2 => world.machines[peer].is_frozen ^= true,
                3 => world.restart(peer),
                4 => world.machines[peer].state.peers.own.ready ^= true,
                5 => world.delay_ms_max = [0, 100, 300, 2000][other % 4],
                6 => world.upgrade(peer),
                7 | 8 => world.grade(peer, [Grade::Down, Grade::Degraded, Grade::Fit][other % 3]),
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
        world.run(8);
        assert!(world.placement().iter().all(|it| it.len() == 1), "seed {seed}");
        for peer in 0..peers {
            world.grade(peer, Grade::Fit);
            world.machines[peer].state.election.damping = Damping::default();
        }
        world.run(7);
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

#[test]
fn an_address_goes_to_the_fittest_peer_and_stays_among_equals() {
    use Grade::{Degraded, Down, Drained, Fit, Recovering, Standby};
    let mut world = World::new(3, 1, false, 0);
    for (grades, holder) in [
        ([Degraded, Down, Fit], 2),
        ([Fit, Fit, Recovering], 2),
        ([Standby, Drained, Degraded], 0),
        ([Standby, Down, Recovering], 2),
        ([Down, Drained, Down], 1),
        ([Down, Down, Down], 1),
    ] {
        (0..3).for_each(|peer| world.grade(peer, grades[peer]));
        world.run(1);
        assert_eq!(world.holders(0), [holder], "{grades:?}");
        world.run_with_holder(6, holder);
    }
}

#[test]
fn an_older_release_takes_the_address_from_unfit_peers_without_an_overlap() {
    for mut world in [World::new(3, 1, true, 0), World::with_hooks()] {
        world.machines[2].is_old = true;
        world.run(1);
        (0..2).for_each(|peer| world.grade(peer, Grade::Down));
        world.run(1);
        assert_eq!(world.placement(), [[2]]);
    }
}

#[test]
fn a_flapping_peer_gets_no_address_back_until_it_is_stable() {
    let faults: [fn(&mut Machine, bool); 2] =
        [|it, is_on| it.has_carrier = !is_on, |it, is_on| it.is_frozen = is_on];
    for fault in faults {
        let mut world = World::new(3, 3, true, 0);
        for (seconds, is_back) in [(7, false), (7, false), (12, true), (15, false), (22, true)] {
            fault(&mut world.machines[0], true);
            world.run(3);
            fault(&mut world.machines[0], false);
            world.run(seconds);
            assert_eq!(world.placement().concat().contains(&0), is_back, "after {seconds} s");
        }
    }
}

#[test]
fn a_stopping_holder_keeps_the_address_until_a_hook_has_moved_it() {
    let mut world = World::with_hooks();
    world.machines[0].state.peers.own.ready = false;
    world.run_with_holder(5, 0);
    assert_eq!(world.holders(0), [0, 1]);
    world.machines[1].hook = Attachment::Failed;
    world.run_with_holder(5, 0);
    assert_eq!(world.holders(0), [0, 2]);
    world.machines[2].hook = Attachment::Attached;
    world.run(1);
    assert_eq!(world.holders(0), [2]);
}

#[test]
fn lingering_ends_at_its_limit_or_with_the_quorum() {
    for is_isolated in [false, true] {
        let mut world = World::with_hooks();
        world.machines[0].state.peers.own.ready = false;
        world.run_with_holder(1, 0);
        if is_isolated {
            world.isolate(0);
        }
        world.run(if is_isolated { 2 } else { LINGER_MAX.as_secs().try_into().unwrap() });
        assert_eq!(world.holders(0), [1]);
    }
}

#[test]
fn a_drained_holder_keeps_serving_if_no_hook_can_move_the_address() {
    let mut world = World::with_hooks();
    world.machines.iter_mut().for_each(|it| it.hook = Attachment::Failed);
    world.grade(0, Grade::Drained);
    world.run_with_holder(40, 0);
    assert_eq!(world.holders(0), [0]);
}

#[test]
fn an_upgrade_keeps_the_address_with_a_majority_half_of_the_votes_or_none() {
    for (peers, alive) in [(1, 1), (3, 3), (3, 2), (2, 1), (3, 1)] {
        let mut world = World::new(peers, 1, false, 0);
        world.machines[alive..].iter_mut().for_each(|it| it.is_frozen = true);
        world.run(8);
        for peer in 0..alive {
            world.upgrade(peer);
            world.run_with_holder(4, 0);
        }
    }
}
