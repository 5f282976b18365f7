//! Runs the keepers of a cluster against a provider with single records, on simulated time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use pontoon_cluster::Leadership;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::keeper::{Keeper, Reading};
use super::owners::Owners;
use super::plan;
use super::provider::{Failure, Published, Step};
use crate::fitness::{self, Grade};
use crate::peers::{Peers, Report};

const TICK: Duration = Duration::from_millis(250);
/// One name begins without records, and the other has a foreign address.
const NAMES: [&str; 2] = ["own.test", "shared.test"];
const FOREIGN: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 1));

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Fit,
    /// It has lost something that only some sites need.
    Degraded,
    Recovering,
    Unreachable,
    Drained,
    Unready,
    Frozen,
    Off,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outage {
    None,
    Reads,
    Writes,
    /// A write takes effect, but its response is lost.
    Responses,
    RateLimit,
}

struct Peer {
    condition: Condition,
    /// Peers hear each other if this is equal.
    side: bool,
    peers: Peers,
    keeper: Keeper,
    /// The remaining steps of each call. One is carried out in each tick.
    calls: BTreeMap<String, VecDeque<Step>>,
}

struct World {
    now: Instant,
    peers: Vec<Peer>,
    leader: usize,
    outage: Outage,
    records: BTreeMap<String, BTreeSet<IpAddr>>,
    reads: usize,
    writes: usize,
}

fn addresses(index: usize) -> Vec<IpAddr> {
    let last = u8::try_from(index + 1).unwrap();
    let ipv6 = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last.into());
    // The first peer has no IPv6.
    [IpAddr::from([192, 0, 2, last])]
        .into_iter()
        .chain((index > 0).then_some(ipv6.into()))
        .collect()
}

impl Peer {
    fn start(index: usize, count: usize, owners: Owners, run: u64) -> Self {
        let voters: BTreeSet<String> = (0..count).map(|it| it.to_string()).collect();
        let name = index.to_string();
        let others: Vec<String> = voters.iter().filter(|it| **it != name).cloned().collect();
        let own = Report { run, addresses: addresses(index), voters, ..Report::default() };
        let mut peers = Peers::new(name, own);
        peers.set_members(&others);
        let names = NAMES.map(str::to_owned).into();
        let keeper = Keeper::new(names, Duration::from_mins(1), false, owners);
        Self { condition: Condition::Fit, side: false, peers, keeper, calls: BTreeMap::new() }
    }

    fn is_running(&self) -> bool {
        !matches!(self.condition, Condition::Frozen | Condition::Off)
    }

    fn report(&mut self) -> Report {
        let own = &mut self.peers.own;
        let grade = match self.condition {
            Condition::Unreachable => Grade::Down,
            Condition::Degraded => Grade::Degraded,
            Condition::Recovering => Grade::Recovering,
            Condition::Fit
            | Condition::Drained
            | Condition::Unready
            | Condition::Frozen
            | Condition::Off => Grade::Fit,
        };
        own.fitness = fitness::Report::with_grade(own.addresses[0], grade);
        own.fitness.drained = self.condition == Condition::Drained;
        own.ready = self.condition != Condition::Unready;
        own.sequence += 1;
        own.clone()
    }
}

impl World {
    /// A cluster that has published all of its addresses.
    fn new(count: usize) -> Self {
        let peers = (0..count).map(|it| Peer::start(it, count, Owners::default(), 0)).collect();
        let records = [(NAMES[0], BTreeSet::new()), (NAMES[1], BTreeSet::from([FOREIGN]))];
        let mut world = Self {
            now: Instant::now() + Duration::from_mins(1),
            peers,
            leader: 0,
            outage: Outage::None,
            records: records.map(|(name, addresses)| (name.to_owned(), addresses)).into(),
            reads: 0,
            writes: 0,
        };
        world.run(5);
        assert_eq!(world.published(), (0..count).collect::<Vec<_>>());
        (world.reads, world.writes) = (0, 0);
        world
    }

    /// The peers whose IPv4 address is in the records. Both names must agree.
    fn published(&self) -> Vec<usize> {
        let records = &self.records[NAMES[0]];
        assert_eq!(records | &BTreeSet::from([FOREIGN]), self.records[NAMES[1]]);
        (0..self.peers.len()).filter(|it| records.contains(&addresses(*it)[0])).collect()
    }

    fn set(&mut self, index: usize, condition: Condition) {
        let count = self.peers.len();
        let peer = &mut self.peers[index];
        if peer.condition == Condition::Off {
            let (owners, run) = (peer.keeper.owners.clone(), peer.peers.own.run + 1);
            *peer = Peer { side: peer.side, ..Peer::start(index, count, owners, run) };
        }
        peer.condition = condition;
    }

    fn has_quorum(&self, index: usize) -> bool {
        let side = self.peers[index].side;
        let heard = self.peers.iter().filter(|peer| peer.is_running() && peer.side == side);
        self.peers[index].is_running() && 2 * heard.count() > self.peers.len()
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 4 {
            self.now += TICK;
            if !self.has_quorum(self.leader) {
                let successor = (0..self.peers.len()).find(|it| self.has_quorum(*it));
                self.leader = successor.unwrap_or(self.leader);
            }
            let running: Vec<usize> =
                (0..self.peers.len()).filter(|it| self.peers[*it].is_running()).collect();
            for &index in &running {
                let (report, now) = (self.peers[index].report(), self.now);
                for peer in self.neighbors(index) {
                    peer.peers.hear(&index.to_string(), report.clone(), now);
                }
            }
            for index in running {
                self.step(index);
            }
        }
    }

    fn neighbors(&mut self, index: usize) -> impl Iterator<Item = &mut Peer> {
        let side = self.peers[index].side;
        let others = self.peers.iter_mut().enumerate().filter(move |(it, _)| *it != index);
        others.map(|(_, peer)| peer).filter(move |peer| peer.is_running() && peer.side == side)
    }

    fn step(&mut self, index: usize) {
        // Raft notices the loss of a quorum late, so a leader believes in itself until there is another one.
        let leader = Some(self.leader.to_string());
        let leadership = Leadership { leader, term: 1, me: index == self.leader };
        let peer = &mut self.peers[index];
        peer.keeper.observe(&peer.peers, &leadership, self.now);
        for name in NAMES {
            let Some(result) = self.advance(index, name) else { continue };
            let (peer, published) = (&mut self.peers[index], result.as_ref().ok().cloned());
            peer.calls.remove(name);
            peer.keeper.finish(name, result, self.now);
            if let Some(reading) = peer.keeper.reading(name).filter(|_| published.is_some()) {
                let reading = Reading { published, ..reading };
                self.neighbors(index).for_each(|peer| peer.keeper.hear(reading.clone()));
            }
        }
    }

    /// Begins or continues a call, and returns its result once there is one.
    fn advance(&mut self, index: usize, name: &str) -> Option<Result<Published, Failure>> {
        let retry_after = (self.outage == Outage::RateLimit).then_some(Duration::from_secs(30));
        let failure = Some(Err(Failure { message: "outage".to_owned(), retry_after }));
        let (peer, records) = (&mut self.peers[index], self.records.get_mut(name).unwrap());
        let published = Published { addresses: records.clone(), ttl_seconds: None };
        let Some(steps) = peer.calls.get_mut(name) else {
            if !peer.keeper.is_due(&peer.keeper.names[name], self.now) {
                return None;
            }
            peer.keeper.begin(name, self.now);
            self.reads += 1;
            if matches!(self.outage, Outage::Reads | Outage::RateLimit) {
                return failure;
            }
            let steps = peer.keeper.decide(name, &published, self.now);
            let removes = steps.iter().any(|step| matches!(step, Step::Remove(_)));
            let heard = peer.peers.alive(self.now).count();
            assert!(!removes || (index == self.leader && 2 * heard > peer.peers.own.voters.len()));
            peer.calls.insert(name.to_owned(), steps.into());
            return None;
        };
        let Some(step) = steps.pop_front() else { return Some(Ok(published)) };
        self.writes += 1;
        if matches!(self.outage, Outage::None | Outage::Responses) {
            *records = plan::apply(published.addresses.clone(), &[step]);
            let has_ipv4 = |addresses: &BTreeSet<IpAddr>| addresses.iter().any(IpAddr::is_ipv4);
            assert!(has_ipv4(records) || !has_ipv4(&published.addresses), "{name} was emptied");
            assert_eq!(records.contains(&FOREIGN), published.addresses.contains(&FOREIGN));
        }
        failure.filter(|_| self.outage != Outage::None)
    }

    fn disturb(&mut self, random: &mut StdRng) {
        use Condition::{Degraded, Drained, Fit, Frozen, Off, Unreachable, Unready};
        use Outage::{RateLimit, Reads, Responses, Writes};
        let index = random.random_range(0..self.peers.len());
        match random.random_range(0..10) {
            0 => self.peers[index].side ^= true,
            1 => self.leader = if self.has_quorum(index) { index } else { self.leader },
            2 => self.outage = [Reads, Writes, Responses, RateLimit][random.random_range(0..4)],
            3 | 4 => self.outage = Outage::None,
            _ => {
                let conditions =
                    [Fit, Fit, Fit, Fit, Degraded, Unreachable, Drained, Unready, Frozen, Off];
                self.set(index, conditions[random.random_range(0..conditions.len())]);
                // The client gives up on a call that has outlasted its deadline.
                if self.peers[index].condition == Frozen {
                    self.peers[index].calls.clear();
                }
            }
        }
    }
}

#[test]
fn no_history_empties_a_name_or_alters_a_foreign_address_and_all_end_correct() {
    let mut writes = 0;
    for seed in 0..24 {
        println!("seed {seed}");
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new(if seed % 4 == 0 { 5 } else { 3 });
        for _ in 0..60 {
            world.disturb(&mut random);
            world.run(random.random_range(0..10));
        }
        writes += world.writes;
        let count = world.peers.len();
        for index in 0..count {
            world.set(index, if index == 1 { Condition::Off } else { Condition::Fit });
            world.peers[index].side = false;
        }
        world.outage = Outage::None;
        let living = (0..count).filter(|it| *it != 1).flat_map(addresses);
        let expected: [BTreeSet<IpAddr>; 2] =
            [living.clone().collect(), living.chain([FOREIGN]).collect()];
        // The longest hold is ten minutes.
        let is_correct = (0..22).any(|_| {
            world.run(30);
            world.records.values().eq(&expected)
        });
        assert!(is_correct, "{:?}", world.records);
    }
    assert!(writes > 500, "the histories have caused only {writes} writes");
}

#[test]
fn a_dead_leader_or_follower_is_withdrawn_within_eight_seconds_and_returns() {
    for (victim, rest) in [(0, [1, 2]), (2, [0, 1])] {
        let mut world = World::new(3);
        world.set(victim, Condition::Off);
        world.run(8);
        assert_eq!(world.published(), rest);
        world.set(victim, Condition::Fit);
        world.run(7);
        assert_eq!(world.published(), [0, 1, 2]);
    }
}

#[test]
fn a_drained_peer_is_withdrawn_at_once_however_often_that_happens() {
    let mut world = World::new(3);
    for _ in 0..5 {
        world.set(0, Condition::Drained);
        world.run(1);
        assert_eq!(world.published(), [1, 2]);
        world.set(0, Condition::Fit);
        world.run(3);
        assert_eq!(world.published(), [0, 1, 2]);
    }
}

#[test]
fn restarts_write_nothing() {
    use Condition::{Fit, Off, Unready};
    let mut world = World::new(3);
    let orderly = [(Unready, 5), (Off, 10), (Unready, 5), (Fit, 5)];
    let after_a_crash = [(Off, 4), (Unready, 10), (Fit, 5)];
    for index in 0..3 {
        for (condition, seconds) in orderly.into_iter().chain(after_a_crash) {
            world.set(index, condition);
            world.run(seconds);
        }
    }
    assert_eq!(world.writes, 0);
}

#[test]
fn a_short_fault_writes_nothing_during_its_hold_down_unless_it_returns() {
    let mut world = World::new(3);
    for (condition, seconds) in [(Condition::Unreachable, 2), (Condition::Recovering, 10)] {
        world.set(1, condition);
        world.run(seconds);
    }
    assert_eq!(world.writes, 0);
    world.set(1, Condition::Unreachable);
    world.run(1);
    assert_eq!(world.published(), [0, 2]);
}

#[test]
fn a_quiet_cluster_only_reads_and_an_outage_causes_no_more_than_a_call_a_minute() {
    let mut world = World::new(3);
    world.run(600);
    assert_eq!(world.writes, 0);
    assert!((20..=28).contains(&world.reads), "{}", world.reads);
    (world.outage, world.reads) = (Outage::Reads, 0);
    world.run(600);
    assert!(world.reads <= 3 * NAMES.len() * 16, "{}", world.reads);
    for peer in &world.peers {
        assert!(peer.keeper.names.values().all(|name| name.error() == Some("outage")));
    }
}

#[test]
fn a_flapping_peer_is_held_back() {
    let mut world = World::new(3);
    for _ in 0..30 {
        world.set(2, Condition::Off);
        world.run(10);
        world.set(2, Condition::Fit);
        world.run(10);
    }
    assert_eq!(world.published(), [0, 1]);
    // It was removed twice and added once, in two IP families.
    assert_eq!(world.writes, 3 * 2 * NAMES.len());
    world.run(30);
    assert_eq!(world.published(), [0, 1, 2]);
}

#[test]
fn the_last_survivor_restores_its_own_address_if_it_serves_and_removes_none() {
    use Condition::{Degraded, Drained, Fit, Off, Unready};
    for (condition, is_restored) in
        [(Fit, true), (Degraded, true), (Drained, true), (Unready, false)]
    {
        let mut world = World::new(3);
        world.set(2, Off);
        world.run(10);
        world.set(0, Off);
        world.set(1, Off);
        world.set(2, condition);
        for seconds in [7, 120] {
            world.run(seconds);
            let expected: &[usize] = if is_restored { &[0, 1, 2] } else { &[0, 1] };
            assert_eq!(world.published(), expected, "{condition:?}");
        }
        let keeper = &world.peers[2].keeper;
        let wanted = keeper.wanted(&keeper.names[NAMES[0]]);
        assert_eq!(wanted.iter().eq(&addresses(2)), is_restored, "{wanted:?}");
    }
}

#[test]
fn the_sides_of_a_partition_rarely_undo_each_other() {
    let mut world = World::new(3);
    world.peers[2].side = true;
    world.run(1800);
    // Each round removes and adds in two IP families, and the pauses grow to five minutes.
    assert!(world.writes <= 10 * 4 * NAMES.len(), "{}", world.writes);
}

#[test]
fn a_leader_removes_the_address_of_a_peer_that_died_before_its_own_start() {
    let mut world = World::new(3);
    world.outage = Outage::Writes;
    world.set(2, Condition::Off);
    world.run(10);
    world.set(0, Condition::Off);
    world.peers[0].keeper.owners = Owners::default();
    world.set(0, Condition::Fit);
    // It has lost its disk too, so it learns the address from the other peer's next reading.
    world.run(300);
    world.outage = Outage::None;
    world.run(61);
    assert_eq!((world.leader, world.published()), (0, vec![0, 1]));
}
