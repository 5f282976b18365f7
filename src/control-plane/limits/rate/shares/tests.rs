//! Several peers and their leaders in simulated time: whatever happens, they admit no more than the limit.

use std::sync::Arc;
use std::time::Duration;

use pontoon_replica::limits::{Identity, Limits, Rate, Rates, Timing};
use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::*;

const STEP: Duration = Duration::from_millis(5);

fn timing() -> Timing {
    Timing::new(Duration::from_millis(50), Duration::from_millis(500))
}

fn members(peers: usize) -> Vec<Member> {
    (0..peers).map(|index| Member { name: index.to_string(), votes: true }).collect()
}

/// A question or an answer on its way.
enum Message {
    Question { to: usize, asked: Duration, question: Question },
    Answer { asked: Duration, term: u64, grants: Grants },
}

struct Node {
    limits: Arc<Limits>,
    rates: Arc<Rates>,
    /// The leader it knows of.
    term: u64,
    /// When its last question was sent, while that has no answer.
    sent: Option<Duration>,
    asked: Duration,
    started: Duration,
    alive: bool,
    /// It serves, and no message reaches or leaves it.
    is_cut_off: bool,
}

/// How the network and the processes behave, and what they speak.
#[derive(Debug, Clone, Copy)]
struct Faults {
    /// Of messages, in percent.
    lost: u32,
    /// Of messages, in percent: they come seconds later.
    stuck: u32,
    /// Between two changes of leader; 0: none.
    election_ms: u64,
    /// Between two ends of a process; 0: none.
    kill_ms: u64,
    /// Between two times that a peer is cut off or connected again; 0: none.
    cut_ms: u64,
    /// Between a peer and another one.
    round_trip_ms: u64,
    protocol: Protocol,
    /// Whether the limiter yields.
    yields: bool,
}

const NONE: Faults = Faults {
    lost: 0,
    stuck: 0,
    election_ms: 0,
    kill_ms: 0,
    cut_ms: 0,
    round_trip_ms: 0,
    protocol: Protocol::Pipelined,
    yields: false,
};

struct World {
    start: Instant,
    now: Duration,
    rate: Rate,
    nodes: Vec<Node>,
    /// By term; each with who leads in it. A leader answers whoever asks it, for ever.
    leaders: Vec<(usize, Option<Shares>)>,
    /// When it arrives, at whom.
    messages: Vec<(Duration, usize, Message)>,
    /// When requests passed.
    passed: Vec<Duration>,
    offered: usize,
    /// Where requests come at a steady pace: the part of one that each peer is still to get.
    owed: Option<[f64; 3]>,
    /// Processes that began again, and peers that came back after they had yielded.
    starts: usize,
    chance: StdRng,
    faults: Faults,
}

impl World {
    fn new(peers: usize, rate: Rate, faults: Faults, seed: u64) -> Self {
        let mut world = Self {
            start: Instant::now(),
            now: Duration::ZERO,
            rate,
            nodes: Vec::new(),
            leaders: vec![(0, None)],
            messages: Vec::new(),
            passed: Vec::new(),
            offered: 0,
            owed: None,
            starts: 0,
            chance: StdRng::seed_from_u64(seed),
            faults,
        };
        world.nodes = (0..peers).map(|_| world.node(peers, 0)).collect();
        world
    }

    fn node(&mut self, members: usize, term: u64) -> Node {
        let (members, now) = (u32::try_from(members).unwrap(), self.now);
        let limits =
            Limits::shared(timing(), &[1; 32], self.chance.random(), members, self.start + now);
        limits.set_protocol(self.faults.protocol);
        let who = Identity { kind: "rate", name: "a@file", user: "r@file", options: b"" };
        let rates = limits.rates(&who, self.rate);
        if self.faults.yields {
            rates.yield_without_quorum();
        }
        let (sent, alive, is_cut_off) = (None, true, false);
        Node { limits, rates, term, sent, asked: now, started: now, alive, is_cut_off }
    }

    fn terms(&self) -> Terms {
        timing().terms(self.faults.protocol)
    }

    fn percent(&mut self, share: u32) -> bool {
        self.chance.random_range(0..100) < share
    }

    /// Sends between `peer` and the leader of `term`.
    fn send(&mut self, peer: usize, term: usize, message: Message) {
        let leader = self.leaders[term].0;
        let mut delay = 0;
        if peer != leader {
            let is_cut = self.nodes[peer].is_cut_off || self.nodes[leader].is_cut_off;
            if is_cut || self.percent(self.faults.lost) {
                return;
            }
            let most = if self.percent(self.faults.stuck) { 3000 } else { 20 };
            delay = self.faults.round_trip_ms / 2 + self.chance.random_range(0..most);
        }
        self.messages.push((self.now + Duration::from_millis(delay), peer, message));
    }

    /// One step, in which each peer is sent so many requests.
    fn step(&mut self, requests: &[f64]) {
        self.now += STEP;
        self.fail();
        self.deliver();
        for (index, wanted) in requests.iter().take(self.nodes.len()).enumerate() {
            self.ask(index);
            // A part of a request comes as often as it is large.
            let mut left = wanted + self.chance.random::<f64>();
            if let Some(owed) = &mut self.owed {
                left = owed[index] + wanted;
                owed[index] = left.fract();
            }
            while left >= 1.0 {
                left -= 1.0;
                self.offered += 1;
                let node = &self.nodes[index];
                if node.alive
                    && let Ok(wait) = node.rates.take(b"ann", self.start + self.now)
                {
                    self.passed.push(self.now + wait);
                }
            }
        }
    }

    fn run(&mut self, time: Duration, requests: &[f64]) {
        let end = self.now + time;
        while self.now < end {
            self.step(requests);
        }
    }

    /// True about once in so many milliseconds.
    fn happens(&mut self, every_ms: u64) -> bool {
        let step = STEP.as_millis() as f64;
        every_ms > 0 && self.chance.random::<f64>() < step / every_ms as f64
    }

    fn fail(&mut self) {
        if self.happens(self.faults.election_ms) {
            let leader = self.chance.random_range(0..self.nodes.len());
            self.elect(leader);
        }
        if self.happens(self.faults.kill_ms) {
            let index = self.chance.random_range(0..self.nodes.len());
            self.kill_or_start(index);
        }
        if self.happens(self.faults.cut_ms) {
            let index = self.chance.random_range(0..self.nodes.len());
            self.starts += usize::from(self.faults.yields && self.nodes[index].is_cut_off);
            self.nodes[index].is_cut_off ^= true;
        }
    }

    /// Takes no time, as a transfer. The smallest majority knows of it at once.
    fn elect(&mut self, leader: usize) {
        let (peers, term) = (self.nodes.len(), self.leaders.len() as u64);
        self.leaders.push((leader, None));
        for voter in leader..=leader + peers / 2 {
            self.nodes[voter % peers].term = term;
        }
    }

    fn kill_or_start(&mut self, index: usize) {
        if self.nodes[index].alive {
            self.nodes[index].alive = false;
            return;
        }
        self.starts += 1;
        self.nodes[index] = self.node(self.nodes.len(), self.nodes[index].term);
        for (leader, shares) in &mut self.leaders {
            if *leader == index {
                *shares = None;
            }
        }
    }

    fn ask(&mut self, index: usize) {
        let (now, newest, terms) = (self.now, self.leaders.len() as u64 - 1, self.terms());
        // News of a leader travel, but never backwards.
        if !self.nodes[index].is_cut_off && self.percent(2) {
            self.nodes[index].term = newest;
        }
        let node = &mut self.nodes[index];
        let waits = terms.protocol == Protocol::Sequential
            && node.sent.is_some_and(|sent| now <= sent + terms.more);
        if !node.alive || waits || now < node.asked + terms.interval {
            return;
        }
        (node.sent, node.asked) = (Some(now), now);
        let question = node.limits.question(self.start + now).unwrap();
        let to = usize::try_from(node.term).unwrap();
        self.send(index, to, Message::Question { to, asked: now, question });
    }

    fn deliver(&mut self) {
        let now = self.now;
        let (due, later) =
            std::mem::take(&mut self.messages).into_iter().partition(|one| one.0 <= now);
        self.messages = later;
        let due: Vec<_> = due;
        for (_, index, message) in due {
            match message {
                Message::Question { to, asked, question } => {
                    if let Some(grants) = self.answer(to, index, &question) {
                        let term = to as u64 + 1;
                        self.send(index, to, Message::Answer { asked, term, grants });
                    }
                }
                Message::Answer { asked, term, grants } => {
                    let is_awaited = now <= asked + self.terms().more;
                    let node = &mut self.nodes[index];
                    node.sent.take_if(|sent| *sent == asked);
                    if node.alive && is_awaited && asked > node.started {
                        let (sent, now) = (self.start + asked, self.start + now);
                        node.limits.follow(term, &grants, sent, now);
                    }
                }
            }
        }
    }

    fn answer(&mut self, term: usize, from: usize, question: &Question) -> Option<Grants> {
        let (now, peers, terms) = (self.now, self.nodes.len(), self.terms());
        let fingerprint = self.nodes[0].limits.fingerprint(terms.protocol);
        let (leader, shares) = self.leaders.get_mut(term)?;
        if !self.nodes[*leader].alive {
            return None;
        }
        let shares =
            shares.get_or_insert_with(|| Shares::new(terms, fingerprint, members(peers), now));
        shares.offers_yielded = self.faults.yields;
        let this_term = question.term == term as u64 + 1;
        shares.answer(&from.to_string(), question, this_term, now)
    }

    /// The most that passed in any window above what the rate lets pass in it.
    fn most_at_once(&self) -> f64 {
        let mut passed = self.passed.clone();
        passed.sort();
        let (mut level, mut at, mut most) = (0.0_f64, Duration::ZERO, 0.0_f64);
        for time in passed {
            level =
                (level - time.saturating_sub(at).as_secs_f64() / self.rate.interval).max(0.0) + 1.0;
            at = time;
            most = most.max(level);
        }
        most
    }

    fn admitted_since(&self, since: Duration) -> f64 {
        let count = self.passed.iter().filter(|time| **time >= since && **time < self.now).count();
        count as f64 / self.now.saturating_sub(since).as_secs_f64()
    }
}

fn rate(average: f64, burst: f64) -> Rate {
    Rate { interval: 1.0 / average, burst, wait_max: 0.5 / average.max(1.0) }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn uneven_demand_of_five_times_the_limit_uses_nearly_all_of_it() {
    let mut world = World::new(3, rate(1000.0, 100.0), NONE, 1);
    let requests = [20.0, 4.0, 1.0];
    world.run(3 * SECOND, &requests);
    let since = world.now;
    world.run(5 * SECOND, &requests);
    let used = world.admitted_since(since);
    assert!((970.0..=1001.0).contains(&used), "{used}");
    assert!(world.most_at_once() <= 103.0, "{}", world.most_at_once());
}

#[test]
fn a_source_that_one_peer_sees_gets_nearly_the_whole_limit_and_its_burst() {
    let mut world = World::new(3, rate(10.0, 60.0), NONE, 1);
    world.run(2 * SECOND, &[0.0; 3]);
    let before = world.passed.len();
    world.run(SECOND, &[0.5, 0.0, 0.0]);
    let burst = world.passed.len() - before;
    assert!(burst >= 60, "{burst} of about 100 that came within a second");
    let since = world.now;
    world.run(10 * SECOND, &[0.5, 0.0, 0.0]);
    let used = world.admitted_since(since);
    assert!(used > 9.4, "{used}");
    // After a rest all peers have their even share again.
    world.run(60 * SECOND, &[0.0; 3]);
    let before = world.passed.len();
    world.step(&[100.0; 3]);
    assert_eq!(world.passed.len() - before, 60);
    assert!(world.most_at_once() <= 63.0, "{}", world.most_at_once());
}

/// The part of `load` times the limit that passes in 30 s, from its first request on; for each distance and spread that is under 95 %.
fn shortfalls(average: f64, burst: f64, load: f64, is_steady: bool) -> Vec<String> {
    let spreads =
        [[1.0, 0.0, 0.0], [0.0, 1.0, 0.0], [0.34, 0.33, 0.33], [0.05, 0.8, 0.15], [0.0, 0.5, 0.5]];
    let mut shortfalls = Vec::new();
    for round_trip_ms in [0, 80, 160, 300] {
        for spread in spreads {
            let faults = Faults { round_trip_ms, ..NONE };
            let mut world = World::new(3, rate(average, burst), faults, round_trip_ms);
            world.run(SECOND, &[0.0; 3]);
            world.owed = is_steady.then_some([0.0, 0.3, 0.6]);
            world.run(30 * SECOND, &spread.map(|part| load * part * average * STEP.as_secs_f64()));
            let passed = world.passed.len() as f64 / world.offered as f64;
            if passed < 0.95 {
                shortfalls
                    .push(format!("{round_trip_ms} ms, {average}/{burst}, {spread:?}: {passed}"));
            }
            assert!(world.most_at_once() <= burst + 3.5, "{}", world.most_at_once());
        }
    }
    shortfalls
}

#[test]
fn a_steady_load_below_the_limit_passes_at_any_distance() {
    let limits = [(10.0, 1.0), (10.0, 20.0), (60.0, 12.0), (1000.0, 100.0)];
    let all = limits.map(|(average, burst)| shortfalls(average, burst, 0.9, true)).concat();
    assert!(all.is_empty(), "{all:#?}");
}

#[test]
fn a_random_load_below_the_limit_passes_at_any_distance() {
    let limits = [(10.0, 30.0), (100.0, 30.0), (1000.0, 100.0)];
    let all = limits.map(|(average, burst)| shortfalls(average, burst, 0.8, false)).concat();
    assert!(all.is_empty(), "{all:#?}");
}

#[test]
fn shares_follow_a_load_that_moves_to_another_peer() {
    let mut world = World::new(3, rate(30.0, 12.0), NONE, 1);
    world.run(SECOND, &[0.0; 3]);
    world.owed = Some([0.0; 3]);
    for peer in [1, 2, 0, 2] {
        let mut requests = [0.0; 3];
        requests[peer] = 25.0 * STEP.as_secs_f64();
        world.run(5 * SECOND, &requests);
    }
    let passed = world.passed.len() as f64 / world.offered as f64;
    assert!(passed >= 0.95, "{passed}");
}

#[test]
fn shares_follow_a_moderate_change_of_a_low_rate() {
    let mut world = World::new(3, rate(24.0, 12.0), NONE, 1);
    world.owed = Some([0.0, 0.3, 0.6]);
    let per_step = |rates: [f64; 3]| rates.map(|rate| rate * STEP.as_secs_f64());
    world.run(30 * SECOND, &per_step([18.0, 0.0, 18.0]));
    world.run(3 * SECOND, &per_step([6.4; 3]));
    let (passed, offered) = (world.passed.len() as f64, world.offered as f64);
    world.run(8 * SECOND, &per_step([6.4; 3]));
    let passed = (world.passed.len() as f64 - passed) / (world.offered as f64 - offered);
    assert!(passed >= 0.95, "{passed}");
}

#[test]
fn a_slow_source_keeps_its_lease_between_requests() {
    let mut world = World::new(3, rate(0.2, 6.0), NONE, 1);
    for _ in 0..50 {
        world.run(6 * SECOND, &[0.0; 3]);
        world.step(&[0.0, 1.0, 0.0]);
    }
    assert!(world.passed.len() >= 48, "{} of 50", world.passed.len());
}

#[test]
fn the_share_of_a_silent_peer_is_lent_only_where_the_peer_yields_it() {
    for (yields, expected) in [(false, 640.0..=670.0), (true, 960.0..=985.0)] {
        let mut world = World::new(3, rate(1000.0, 100.0), Faults { yields, ..NONE }, 1);
        world.run(3 * SECOND, &[10.0; 3]);
        world.nodes[2].is_cut_off = true;
        world.run(6 * SECOND, &[10.0; 3]);
        let since = world.now;
        world.run(3 * SECOND, &[10.0, 10.0, 0.0]);
        let used = world.admitted_since(since);
        assert!(expected.contains(&used), "{used}");
        world.run(3 * SECOND, &[10.0; 3]);
        world.nodes[2].is_cut_off = false;
        world.run(3 * SECOND, &[10.0; 3]);
        assert!(world.most_at_once() <= 103.0, "{}", world.most_at_once());
    }
}

#[test]
fn a_peer_that_returns_gets_its_share_once_the_others_have_stopped_using_it() {
    let mut shares =
        Shares::new(timing().terms(Protocol::Pipelined), 7, members(3), Duration::ZERO);
    shares.offers_yielded = true;
    let mut marks = [0; 3];
    // Returns whether the answer is provisional, and how many grants it has.
    let mut ask = |peer: usize, at_ms: u64| {
        let question = Question { mark: marks[peer], members: 3, ..question(at_ms, Vec::new()) };
        let now = Duration::from_millis(at_ms);
        let answer = shares.answer(&peer.to_string(), &question, true, now).unwrap();
        marks[peer] = answer.mark;
        (answer.outlook.unwrap().is_provisional, answer.grants.len())
    };
    for at_ms in (100..6000).step_by(100) {
        assert_eq!([ask(0, at_ms).1, ask(1, at_ms).1], [0, 0], "at {at_ms} ms");
    }
    assert_eq!([ask(0, 6000), ask(1, 6000)], [(false, 1); 2]);
    assert_eq!(ask(2, 6010), (true, 0));
    assert_eq!([ask(0, 6020), ask(1, 6020), ask(0, 6030)], [(false, 0); 3]);
    assert_eq!(ask(2, 6040), (true, 0), "peer 1 has not acknowledged the end");
    ask(1, 6050);
    assert_eq!(ask(2, 6060), (false, 0));
}

#[test]
fn a_transfer_of_leadership_does_not_interrupt_leases() {
    let mut world = World::new(3, rate(1000.0, 100.0), NONE, 1);
    let requests = [0.0, 0.0, 4.5];
    world.run(3 * SECOND, &requests);
    let (offered, passed) = (world.offered, world.passed.len());
    world.elect(1);
    world.run(3 * SECOND, &requests);
    let passed = (world.passed.len() - passed) as f64 / (world.offered - offered) as f64;
    assert!(passed > 0.95, "{passed}");
}

#[test]
fn a_new_leader_waits_out_the_leases_of_a_dead_one() {
    let mut world = World::new(3, rate(1000.0, 100.0), NONE, 1);
    let requests = [20.0, 4.0, 1.0];
    world.run(3 * SECOND, &requests);
    world.kill_or_start(0);
    world.elect(1);
    world.run(5 * SECOND / 2, &requests);
    let since = world.now;
    world.run(3 * SECOND, &requests);
    let used = world.admitted_since(since);
    assert!(used > 640.0, "{used}");
    assert!(world.most_at_once() <= 103.0, "{}", world.most_at_once());
}

fn question(sequence: u64, claims: Vec<Claim>) -> Question {
    let protocol = Protocol::Pipelined;
    Question { protocol, fingerprint: 7, boot: 1, sequence, term: 1, mark: 0, members: 2, claims }
}

fn claim(source: u64, demand: f32) -> Claim {
    let of = LeaseOf { limiter: 1, source };
    Claim { of, part: 0.5, demand, returned: 0.0, fresh: false, yields: false }
}

fn two() -> Shares {
    Shares::new(timing().terms(Protocol::Pipelined), 7, members(2), Duration::ZERO)
}

#[test]
fn of_too_many_sources_the_busiest_have_leases() {
    let mut shares = two();
    let mut claims: Vec<Claim> = (0..4096).map(|source| claim(source, 1.0)).collect();
    let mut marks = [0; 2];
    let mut ask = |sequence, claims: &[Claim]| {
        let now = Duration::from_millis(50 * sequence);
        let mut ask = |peer: usize, claims| {
            let question = Question { mark: marks[peer], ..question(sequence, claims) };
            let answer = shares.answer(&peer.to_string(), &question, true, now).unwrap();
            marks[peer] = answer.mark;
            answer.grants
        };
        ask(1, Vec::new());
        ask(0, claims.to_vec())
    };
    assert!(ask(1, &claims).is_empty(), "nobody has acknowledged this leader");
    assert_eq!(ask(2, &claims).len(), 4096);
    claims.push(claim(5000, 100.0));
    let has = |grants: &[Grant]| grants.iter().any(|grant| grant.of.source == 5000);
    assert!(!has(&ask(3, &claims)), "there is no room yet");
    let grants = ask(4, &claims);
    assert!(has(&grants) && grants.len() == 4096);
}

#[test]
fn who_speaks_otherwise_or_too_late_gets_no_leases() {
    let mut shares = two();
    let now = Duration::from_secs(1);
    let stranger = Question { fingerprint: 8, ..question(1, vec![claim(1, 1.0)]) };
    let answer = shares.answer("0", &stranger, true, now).unwrap();
    assert_eq!(answer.grants, []);
    assert!(shares.answer("0", &question(1, Vec::new()), true, now).is_none(), "overtaken");
    assert!(shares.answer("c", &question(1, Vec::new()), true, now).is_none(), "nobody");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn no_window_has_more_than_the_limit_and_one_for_each_peer(
        peers in 2..6_usize,
        average in prop_oneof![Just(1.0), Just(20.0), Just(1000.0)],
        burst in prop_oneof![Just(1.0), Just(10.0), Just(200.0)],
        lost in prop_oneof![Just(0), 0..60_u32],
        stuck in prop_oneof![Just(0), 0..20_u32],
        election_ms in prop_oneof![Just(0), 50..5000_u64],
        cut_ms in prop_oneof![Just(0), 300..8000_u64],
        round_trip_ms in prop_oneof![Just(0), 0..600_u64],
        protocol in prop_oneof![Just(Protocol::Pipelined), Just(Protocol::Sequential)],
        yields: bool,
        kill_ms in prop_oneof![Just(0), 300..5000_u64],
        phases in prop::collection::vec((prop::collection::vec(0..4_u8, 6), 50..6000_u64), 1..12),
        seed: u64,
    ) {
        let rate = rate(average, burst);
        let faults =
            Faults { lost, stuck, election_ms, kill_ms, cut_ms, round_trip_ms, protocol, yields };
        let mut world = World::new(peers, rate, faults, seed);
        for (demand, time) in phases {
            // None, a little, as much as the limit, and much more.
            let full = average * STEP.as_secs_f64();
            let requests = |demand: &u8| [0.0, full / 10.0, full, 10.0 * full][usize::from(*demand)];
            let requests: Vec<f64> = demand.iter().map(requests).collect();
            world.run(Duration::from_millis(time), &requests);
        }
        let most = world.most_at_once();
        // A process that begins again has forgotten what it let pass.
        let forgotten = world.starts as f64 * (burst / peers as f64).max(1.0);
        prop_assert!(most <= (burst + peers as f64 + forgotten) * 1.001, "{most} at once");
    }
}
