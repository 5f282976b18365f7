//! Several peers and their leaders in simulated time: whatever happens, they admit no more than the limit.

use std::sync::Arc;
use std::time::Duration;

use pontoon_replica::limits::{Identity, Limits, Rate, Rates};
use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::*;

const STEP: Duration = Duration::from_millis(5);

fn timing() -> Timing {
    Timing::new(Duration::from_millis(50), Duration::from_millis(500))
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
    /// When the question was sent whose answer it waits for.
    sent: Option<Duration>,
    asked: Duration,
    alive: bool,
}

/// How the network and the processes behave.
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
}

const NONE: Faults = Faults { lost: 0, stuck: 0, election_ms: 0, kill_ms: 0 };

struct World {
    start: Instant,
    now: Duration,
    rate: Rate,
    nodes: Vec<Node>,
    /// By term; each with who leads in it, from when.
    leaders: Vec<(usize, Duration, Option<Shares>)>,
    /// When it arrives, at whom.
    messages: Vec<(Duration, usize, Message)>,
    /// When requests passed.
    passed: Vec<Duration>,
    /// Processes that began again.
    starts: usize,
    chance: StdRng,
    faults: Faults,
}

fn node(start: Instant, now: Duration, rate: Rate, members: usize, boot: u64) -> Node {
    let members = u32::try_from(members).unwrap();
    let limits = Limits::shared(timing(), &[1; 32], boot, members, start + now);
    let who = Identity { kind: "rate", name: "a@file", user: "r@file", options: b"" };
    let rates = limits.rates(&who, rate);
    Node { limits, rates, term: 0, sent: None, asked: now, alive: true }
}

impl World {
    fn new(peers: usize, rate: Rate, faults: Faults, seed: u64) -> Self {
        let start = Instant::now();
        let zero = Duration::ZERO;
        let nodes = (0..peers).map(|boot| node(start, zero, rate, peers, boot as u64));
        Self {
            start,
            now: zero,
            rate,
            nodes: nodes.collect(),
            leaders: vec![(0, zero, None)],
            messages: Vec::new(),
            passed: Vec::new(),
            starts: 0,
            chance: StdRng::seed_from_u64(seed),
            faults,
        }
    }

    fn percent(&mut self, share: u32) -> bool {
        self.chance.random_range(0..100) < share
    }

    fn send(&mut self, to: usize, message: Message) {
        if self.percent(self.faults.lost) {
            return;
        }
        let most = if self.percent(self.faults.stuck) { 3000 } else { 20 };
        let delay = Duration::from_millis(self.chance.random_range(0..most));
        self.messages.push((self.now + delay, to, message));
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
            while left >= 1.0 {
                left -= 1.0;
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
        // Not before the leader's last word has been forgotten by those who would elect another one.
        let (_, since, _) = self.leaders.last().unwrap();
        let calm = self.now > *since + 2 * timing().confirmed;
        if calm && self.happens(self.faults.election_ms) {
            let leader = self.chance.random_range(0..self.nodes.len());
            self.elect(leader);
        }
        if self.happens(self.faults.kill_ms) {
            let index = self.chance.random_range(0..self.nodes.len());
            self.kill_or_start(index);
        }
    }

    fn elect(&mut self, leader: usize) {
        self.leaders.push((leader, self.now, None));
    }

    fn kill_or_start(&mut self, index: usize) {
        if self.nodes[index].alive {
            self.nodes[index].alive = false;
            return;
        }
        self.starts += 1;
        let boot = self.chance.random();
        self.nodes[index] = node(self.start, self.now, self.rate, self.nodes.len(), boot);
        for (leader, _, shares) in &mut self.leaders {
            if *leader == index {
                *shares = None;
            }
        }
    }

    fn ask(&mut self, index: usize) {
        let (now, newest) = (self.now, self.leaders.len() as u64 - 1);
        // News of a leader travel, but never backwards.
        if self.nodes[index].term < newest && self.percent(5) {
            self.nodes[index].term = newest;
        }
        let node = &mut self.nodes[index];
        if node.sent.is_some_and(|sent| now > sent + timing().answer) {
            node.sent = None;
        }
        if !node.alive || node.sent.is_some() || now < node.asked + timing().interval {
            return;
        }
        (node.sent, node.asked) = (Some(now), now);
        let question = node.limits.question(self.start + now).unwrap();
        let to = usize::try_from(node.term).unwrap();
        self.send(index, Message::Question { to, asked: now, question });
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
                        self.send(index, Message::Answer { asked, term, grants });
                    }
                }
                Message::Answer { asked, term, grants } => {
                    let node = &mut self.nodes[index];
                    // Who has given a question up does not hear its answer.
                    if node.alive && node.sent.take_if(|sent| *sent == asked).is_some() {
                        let (sent, now) = (self.start + asked, self.start + now);
                        node.limits.follow(term, &grants, sent, now);
                    }
                }
            }
        }
    }

    fn answer(&mut self, term: usize, from: usize, question: &Question) -> Option<Grants> {
        let (now, peers) = (self.now, self.nodes.len());
        let ended = self.leaders.get(term + 1).map(|(_, since, _)| *since + timing().confirmed);
        let fingerprint = self.nodes[0].limits.fingerprint();
        let gone: Vec<usize> = (0..peers).filter(|index| !self.nodes[*index].alive).collect();
        let looks = self.percent(20);
        let (leader, _, shares) = self.leaders.get_mut(term)?;
        if !self.nodes[*leader].alive || ended.is_some_and(|ended| now > ended) {
            return None;
        }
        let names = || (0..peers).map(|index| index.to_string()).collect();
        let shares = shares.get_or_insert_with(|| Shares::new(timing(), fingerprint, names(), now));
        if looks {
            for index in gone {
                shares.gone(&index.to_string(), now);
            }
        }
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

#[test]
fn the_share_of_a_process_that_has_ended_is_used_by_the_others() {
    let mut world = World::new(3, rate(1000.0, 100.0), NONE, 1);
    world.run(3 * SECOND, &[10.0; 3]);
    world.kill_or_start(2);
    world.run(SECOND, &[10.0; 3]);
    let since = world.now;
    world.run(3 * SECOND, &[10.0; 3]);
    let used = world.admitted_since(since);
    assert!(used > 960.0, "{used}");
    world.kill_or_start(2);
    world.run(3 * SECOND, &[10.0; 3]);
    assert!(world.most_at_once() <= 103.0, "{}", world.most_at_once());
}

#[test]
fn a_new_leader_gives_shares_within_a_second() {
    let mut world = World::new(3, rate(1000.0, 100.0), NONE, 1);
    let requests = [20.0, 4.0, 1.0];
    world.run(3 * SECOND, &requests);
    world.kill_or_start(0);
    world.run(SECOND, &requests);
    world.elect(1);
    world.run(SECOND, &requests);
    let since = world.now;
    world.run(3 * SECOND, &requests);
    let used = world.admitted_since(since);
    assert!(used > 950.0, "{used}");
    assert!(world.most_at_once() <= 103.0, "{}", world.most_at_once());
}

fn question(sequence: u64, claims: Vec<Claim>) -> Question {
    Question { fingerprint: 7, boot: 1, sequence, term: 1, mark: 0, members: 2, claims }
}

fn claim(source: u64, demand: f32) -> Claim {
    let of = LeaseOf { limiter: 1, source };
    Claim { of, part: 0.5, demand, returned: 0.0, fresh: false }
}

fn two() -> Shares {
    Shares::new(timing(), 7, vec!["a".to_owned(), "b".to_owned()], Duration::ZERO)
}

#[test]
fn of_too_many_sources_the_busiest_have_leases() {
    let mut shares = two();
    let mut claims: Vec<Claim> = (0..4096).map(|source| claim(source, 1.0)).collect();
    let mut ask = |sequence, claims: &[Claim]| {
        let now = Duration::from_millis(50 * sequence);
        let grants = shares.answer("a", &question(sequence, claims.to_vec()), true, now).unwrap();
        shares.answer("b", &question(sequence, Vec::new()), true, now).unwrap();
        grants.grants
    };
    assert_eq!(ask(1, &claims).len(), 4096);
    claims.push(claim(5000, 100.0));
    let has = |grants: &[Grant]| grants.iter().any(|grant| grant.of.source == 5000);
    assert!(!has(&ask(2, &claims)), "there is no room yet");
    let grants = ask(3, &claims);
    assert!(has(&grants) && grants.len() == 4096);
}

#[test]
fn who_speaks_otherwise_or_too_late_gets_no_leases() {
    let mut shares = two();
    let now = Duration::from_secs(1);
    let stranger = Question { fingerprint: 8, ..question(1, vec![claim(1, 1.0)]) };
    let answer = shares.answer("a", &stranger, true, now).unwrap();
    assert!(answer.grants.is_empty());
    assert!(shares.answer("a", &question(1, Vec::new()), true, now).is_none(), "overtaken");
    assert!(shares.answer("c", &question(1, Vec::new()), true, now).is_none(), "nobody");
    assert_eq!(shares.silent(now), ["b"]);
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
        election_ms in prop_oneof![Just(0), 500..5000_u64],
        kill_ms in prop_oneof![Just(0), 300..5000_u64],
        phases in prop::collection::vec((prop::collection::vec(0..4_u8, 6), 50..3000_u64), 1..12),
        seed: u64,
    ) {
        let rate = rate(average, burst);
        let mut world = World::new(peers, rate, Faults { lost, stuck, election_ms, kill_ms }, seed);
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
