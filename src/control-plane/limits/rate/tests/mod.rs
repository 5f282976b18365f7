//! The model test: compares a cluster-wide limit with one ideal bucket, in both directions, on seeded traffic.

mod absence;
mod cost;
mod joining;
mod world;

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_replica::limits::{OnNoQuorum, Rate};
use rand::RngExt as _;

use self::world::{World, millis};

fn rate(average: u32, period: u32, burst: u32) -> Rate {
    let interval = f64::from(period) / f64::from(average);
    Rate { interval, burst: burst.into(), wait_max: 0.5 / f64::from((average / period).max(1)) }
}

/// A cluster whose peers have their shares.
fn started(peers: usize, rate: Rate, round_trip: u64, seed: u64) -> World {
    let mut world = World::new(peers, rate, round_trip, seed);
    world.run(1000 + 3 * round_trip);
    world
}

fn admitted(world: &World) -> usize {
    world.outcomes.iter().filter(|outcome| outcome.taken.is_ok()).count()
}

/// What Traefik's bucket admits of the same requests.
fn ideal(world: &World) -> usize {
    let (rate, mut buckets, mut outcomes) = (world.rate, BTreeMap::new(), world.outcomes.clone());
    outcomes.sort_by_key(|outcome| outcome.sent);
    outcomes.retain(|outcome| {
        let (tokens, at) = buckets.entry(outcome.source).or_insert((rate.burst, 0));
        *tokens = rate.burst.min(*tokens + (outcome.sent - *at) as f64 / 1e3 / rate.interval);
        let passes = (1.0 - *tokens) * rate.interval <= rate.wait_max;
        (*tokens, *at) = (*tokens - f64::from(passes), outcome.sent);
        passes
    });
    outcomes.len()
}

/// The most requests above the average that began and passed within any window.
fn peak(world: &World) -> f64 {
    peak_above(world, 1.0)
}

/// As [`peak`], above `factor` times the average.
fn peak_above(world: &World, factor: f64) -> f64 {
    let mut edges = Vec::new();
    for outcome in &world.outcomes {
        if let Ok(wait) = outcome.taken {
            edges.push((Duration::from_millis(outcome.sent), false));
            edges.push((Duration::from_millis(outcome.decided) + wait, true));
        }
    }
    edges.sort_unstable();
    let (mut begun, mut ended, mut lowest, mut peak) = (0.0, 0.0, f64::MAX, 0.0_f64);
    for (at, is_end) in edges {
        let refill = factor * at.as_secs_f64() / world.rate.interval;
        if is_end {
            ended += 1.0;
            peak = peak.max(ended - refill - lowest);
        } else {
            lowest = lowest.min(begun - refill);
            begun += 1.0;
        }
    }
    peak
}

#[derive(Debug, Clone, Copy)]
enum Route {
    OnePeer,
    Moving,
    RoundRobin,
    Random,
}

#[derive(Debug, Clone, Copy)]
enum Load {
    /// At this multiple of the average.
    Steady(f64),
    Random(f64),
    /// The whole burst at once, whenever it has refilled.
    Bursts,
}

/// Peers that are down must be the last ones.
fn offer(world: &mut World, route: Route, load: Load, requests: usize) {
    let peers = world.nodes.iter().filter(|node| node.is_up).count();
    let (rate, start) = (world.rate, world.now);
    let mut seconds = 0.0;
    for number in 0..requests {
        let peer = match route {
            Route::OnePeer => 1,
            Route::Moving => 4 * number / requests,
            Route::RoundRobin => number,
            Route::Random => world.random.random_range(0..peers),
        };
        world.request(peer % peers, 0);
        seconds += rate.interval
            * match load {
                Load::Steady(load) => 1.0 / load,
                Load::Random(load) => -(1.0 - world.random.random::<f64>()).ln() / load,
                Load::Bursts if (number + 1) as f64 % rate.burst < 0.5 => 1.02 * rate.burst,
                Load::Bursts => 0.0,
            };
        let pause = (start + millis(Duration::from_secs_f64(seconds))).saturating_sub(world.now);
        if rate.interval > 1.0 { world.pause(pause) } else { world.run(pause) }
    }
    world.settle();
}

/// Each combination of route and load keeps the upper bound, and gets 99% of what the ideal bucket admits; a load that moves
/// gets `moving`.
fn compare(rate: Rate, peers: usize, round_trip: u64, requests: usize, moving: f64) {
    let (mut seed, mut lowest) = (0, f64::MAX);
    for route in [Route::OnePeer, Route::Moving, Route::RoundRobin, Route::Random] {
        for load in [Load::Steady(0.98), Load::Random(0.8), Load::Random(3.0), Load::Bursts] {
            seed += 1;
            let mut world = started(peers, rate, round_trip, seed);
            offer(&mut world, route, load, requests);
            let (admitted, ideal, peak) = (admitted(&world), ideal(&world), peak(&world));
            let case = format!("{rate:?}, {peers} peers, {round_trip} ms, {route:?}, {load:?}");
            let ratio = admitted as f64 / ideal as f64;
            let least = if matches!(route, Route::Moving) { moving } else { 0.99 };
            assert!(ratio >= least, "{case}: {admitted} of {ideal}");
            assert!(peak <= rate.burst + peers as f64, "{case}: {peak} above the average");
            lowest = lowest.min(ratio);
        }
    }
    println!("{rate:?}, {peers} peers, {round_trip} ms: at least {lowest:.3} of the ideal bucket");
}

#[test]
fn slow_limits_admit_what_one_bucket_admits() {
    for (peers, round_trip) in [(3, 1), (5, 40), (3, 300)] {
        compare(rate(5, 60, 5), peers, round_trip, 60, 0.99);
        compare(rate(5, 60, 1), peers, round_trip, 30, 0.99);
    }
    compare(rate(100, 3600, 100), 3, 1, 300, 0.99);
}

#[test]
fn small_limits_admit_what_one_bucket_admits() {
    for (peers, round_trip) in [(3, 1), (5, 1), (3, 80)] {
        compare(rate(1, 1, 1), peers, round_trip, 30, 0.99);
        compare(rate(2, 1, 5), peers, round_trip, 60, 0.99);
        compare(rate(10, 1, 20), peers, round_trip, 300, 0.99);
    }
    compare(rate(10, 1, 1), 3, 1, 200, 0.99);
    compare(rate(50, 1, 10), 3, 1, 500, 0.99);
    compare(rate(100, 1, 50), 3, 1, 1000, 0.99);
}

/// Tokens are lost whenever a lease follows the load to another peer.
#[test]
fn leased_limits_admit_most_of_what_one_bucket_admits() {
    compare(rate(500, 1, 100), 3, 1, 10_000, 0.95);
    compare(rate(50, 1, 10), 3, 80, 1000, 0.95);
    compare(rate(500, 1, 100), 3, 80, 5000, 0.9);
    compare(rate(30, 1, 30), 3, 300, 400, 0.8);
}

#[test]
fn an_overload_at_all_peers_starves_none() {
    for (limit, peers, round_trip) in
        [(rate(5, 1, 5), 3, 10), (rate(40, 1, 20), 5, 20), (rate(40, 1, 20), 3, 300)]
    {
        let mut world = started(peers, limit, round_trip, 1);
        offer(&mut world, Route::Random, Load::Steady(10.0), 4000);
        for peer in 0..peers {
            let passed =
                world.outcomes.iter().filter(|it| it.peer == peer && it.taken.is_ok()).count();
            assert!(4 * passed * peers > 3 * ideal(&world), "{limit:?}: {passed} at peer {peer}");
        }
    }
}

/// Sends `count` requests at once, in turn to `peers`. Returns how many pass.
fn burst(world: &mut World, peers: &[usize], source: u32, count: usize) -> usize {
    let before = admitted(world);
    peers.iter().cycle().take(count).for_each(|peer| world.request(*peer, source));
    world.settle();
    admitted(world) - before
}

#[test]
fn concurrent_requests_get_exactly_the_burst_from_the_first_moment() {
    for seed in 0..100 {
        let (peers, size) = (3 + seed % 3, 5 + seed % 17);
        let limit = rate(5, 3600, size.try_into().unwrap());
        let mut world = World::new(peers, limit, 1 + seed as u64 % 4 * 10, seed as u64);
        for (source, count) in [(0, size), (1, size), (2, 4 * size)] {
            let route: Vec<_> = (0..7).map(|_| world.random.random_range(0..peers)).collect();
            assert_eq!(burst(&mut world, &route, source, count), size, "seed {seed}, {source}");
        }
    }
}

#[test]
fn a_client_gets_its_last_token_while_late_messages_move_it() {
    for seed in 0..100 {
        for rotates in [true, false] {
            let mut world = started(3, rate(5, 3600, 5), 1, seed);
            world.run(3000);
            world.jitter = 60;
            for number in 0..5 {
                let peer = if rotates { number % 3 } else { world.random.random_range(0..3) };
                assert_eq!(burst(&mut world, &[peer], 0, 1), 1, "seed {seed}, request {number}");
                let pause = world.random.random_range(0..200);
                world.run(pause);
            }
        }
    }
}

#[test]
fn requests_that_contend_for_the_last_tokens_are_decided_within_a_few_rounds() {
    for seed in 0..20 {
        let mut world = started(3, rate(5, 3600, 30), 1, seed);
        let route: Vec<_> = (0..7).map(|_| world.random.random_range(0..3)).collect();
        assert_eq!(burst(&mut world, &route, 0, 120), 30);
        let longest = world.outcomes.iter().map(|outcome| outcome.decided - outcome.sent).max();
        assert!(longest < Some(150), "seed {seed}: {longest:?} ms");
    }
}

#[test]
fn retry_after_is_the_time_of_the_next_token_at_every_peer() {
    for route in [&[1][..], &[0, 1, 2]] {
        let mut world = started(3, rate(100, 3600, 100), 1, 1);
        assert_eq!(burst(&mut world, route, 0, 100), 100);
        world.run(6000);
        for peer in [0, 1, 2, 0] {
            assert_eq!(burst(&mut world, &[peer], 0, 1), 0);
            let wait = millis(world.outcomes.last().unwrap().taken.unwrap_err());
            assert!((29_800..=30_100).contains(&wait), "{wait} ms at peer {peer}");
        }
        world.pause(30_000);
        assert_eq!(burst(&mut world, &[2], 0, 2), 1);
    }
}

#[test]
fn a_client_keeps_its_burst_through_routine_operations() {
    let operations: [fn(&mut World); 10] = [
        |world| world.elect(None),
        |world| world.elect(Some(1)),
        |world| world.stop_gracefully(2),
        |world| world.restart(2, true),
        |world| world.stop_gracefully(0),
        |world| world.restart(0, true),
        |world| world.resize(4),
        |world| world.resize(3),
        |world| world.resize(2),
        |world| world.nodes[0].rates = None,
    ];
    let mut world = started(3, rate(10, 3600, 10), 2, 1);
    for (step, operation) in (0..).zip(operations) {
        assert_eq!(burst(&mut world, &[1], step, 4), 4, "before step {step}");
        world.run(100);
        operation(&mut world);
        world.run(10);
        assert_eq!(burst(&mut world, &[1], step, 10), 6, "across step {step}");
        assert_eq!(burst(&mut world, &[1], 100 + step, 12), 10, "after step {step}");
    }
}

#[test]
fn neither_side_of_a_partition_keeps_waiting_for_the_other() {
    let mut world = started(3, rate(30, 3600, 30), 1, 1);
    world.nodes[2].is_isolated = true;
    burst(&mut world, &[0, 1, 2], 0, 60);
    world.run(100);
    world.outcomes.clear();
    assert_eq!((burst(&mut world, &[0], 1, 30), burst(&mut world, &[2], 1, 30)), (30, 10));
    assert!(world.outcomes.iter().all(|outcome| outcome.decided < outcome.sent + 50));
    world.nodes[2].is_isolated = false;
    world.run(300);
    assert_eq!(burst(&mut world, &[2], 2, 40), 30);
}

#[test]
fn a_flood_makes_few_calls_and_delays_no_other_client() {
    let mut world = started(3, rate(5, 60, 5), 1, 1);
    for number in 0..5000 {
        world.request(number % 3, 0);
        world.run(1);
    }
    assert!(admitted(&world) == 5 && world.rounds_begun < 50, "{}", world.rounds_begun);
    (2..40_000).for_each(|source| world.request(0, source));
    let start = world.now;
    assert_eq!(burst(&mut world, &[0], 1, 5), 5);
    assert!(world.now < start + 30);
    world.run(2000);
    assert!(world.rounds_begun < 100, "{}", world.rounds_begun);
}

#[test]
fn a_large_limit_is_decided_locally() {
    let mut world = started(3, rate(1000, 1, 1000), 1, 1);
    offer(&mut world, Route::OnePeer, Load::Random(0.8), 5000);
    assert_eq!(admitted(&world), 5000);
    assert!(world.outcomes.iter().all(|outcome| outcome.decided == outcome.sent));
    offer(&mut world, Route::OnePeer, Load::Random(3.0), 6000);
    world.outcomes.clear();
    offer(&mut world, Route::OnePeer, Load::Random(3.0), 6000);
    let longest = world.outcomes.iter().map(|outcome| outcome.decided - outcome.sent).max();
    assert!(longest < Some(100), "a request above the limit waited {longest:?} ms");
}

/// Such a client is slowed down instead of rejected, so it never looks like an overload.
#[test]
fn a_client_that_awaits_each_response_gets_a_fast_limit_from_far_peers() {
    let mut world = started(3, rate(200, 1, 40), 100, 1);
    let end = world.now + 6000;
    while world.now < end {
        world.request(1, 0);
        world.settle();
        world.run(2);
    }
    world.outcomes.retain(|outcome| outcome.sent >= end - 3000);
    assert!(admitted(&world) >= 570, "{} of 600", admitted(&world));
}

#[test]
fn the_upper_bound_holds_under_faults_and_between_releases() {
    let limits =
        [rate(5, 60, 5), rate(1, 1, 1), rate(10, 1, 30), rate(100, 1, 40), rate(200, 1, 20)];
    let seeds = (0..60).zip(limits.into_iter().cycle());
    for ((seed, limit), mode) in
        seeds.flat_map(|it| [(it, OnNoQuorum::Share), (it, OnNoQuorum::Deny)])
    {
        let peers = 2 + seed % 4;
        let round_trip = [1, 30, 200][seed % 3];
        let mut world = World::with_mode(peers, limit, round_trip, seed as u64, mode);
        world.run(1000 + 3 * round_trip);
        let mut restarts = 0.0;
        for _ in 0..12 {
            let peer = world.random.random_range(0..peers);
            match world.random.random_range(0..if seed < 30 { 4 } else { 7 }) {
                0 => world.nodes[peer].is_isolated ^= true,
                1 => world.loss = 0.3 - world.loss,
                2 => world.elect(Some(peer)),
                3 => world.run(3000),
                kind => {
                    if kind == 4 {
                        world.stop_gracefully(peer);
                        world.run(200);
                        (0..50).for_each(|_| world.request((peer + 1) % peers, 0));
                        world.run(500);
                    }
                    world.restart(peer, kind != 5);
                    restarts += 1.0;
                }
            }
            let busy = world.random.random_range(1..=peers);
            for _ in 0..30 {
                let count = world.random.random_range(0..30);
                (0..count).for_each(|number| world.request((peer + number % busy) % peers, 0));
                world.run(30);
            }
        }
        // With lost messages, each peer may count itself in a smallest majority.
        let factor =
            if mode == OnNoQuorum::Deny { 1.0 } else { peers as f64 / (peers / 2 + 1) as f64 };
        let forgotten = restarts * (limit.burst / peers as f64).max(1.0);
        let bound = factor * (limit.burst + forgotten) + peers as f64;
        let peak = peak_above(&world, factor);
        assert!(peak <= bound, "seed {seed}, {mode:?}: {peak} above the average");
    }
}

#[test]
fn concurrent_requests_get_all_slots_at_any_peer_and_no_more() {
    for seed in 0..30 {
        let (peers, amount) = (3 + seed % 3, [2, 5, 8, 20, 100][seed % 5]);
        let mut world = World::new(peers, rate(1, 1, 1), 1 + seed as u64 % 2 * 40, seed as u64);
        for step in 0..20 {
            let ending = world.random.random::<f64>();
            world.turns.retain(|_| !world.random.random_bool(ending));
            let [first, busy] = [(); 2].map(|()| world.random.random_range(1..=peers));
            for number in world.turns.len()..amount * (1 + step % 2) {
                world.hold((first + number % busy) % peers, amount.try_into().unwrap());
            }
            world.settle();
            let held = world.turns.len();
            assert!((amount..amount + peers).contains(&held), "seed {seed}, step {step}: {held}");
            world.run([0, 100, 2500][step % 3]);
        }
    }
}

#[test]
fn an_overload_keeps_the_slots_in_use() {
    for (peers, busy, round_trip) in [(3, 3, 1), (5, 5, 80), (3, 3, 300), (5, 5, 300), (5, 1, 300)]
    {
        let mut world = started(peers, rate(1, 1, 1), round_trip, 1);
        let (mut sum, mut peak) = (0, 0);
        for number in 0..1000 {
            world.turns.retain(|_| !world.random.random_bool(0.02));
            world.hold(number % busy, 20);
            world.run(12);
            (sum, peak) = (sum + world.turns.len(), peak.max(world.turns.len()));
        }
        let case =
            format!("{busy} of {peers} peers, {round_trip} ms: mean {}, peak {peak}", sum / 1000);
        assert!(sum >= 12_000 && (20..20 + peers).contains(&peak), "{case}");
    }
}
