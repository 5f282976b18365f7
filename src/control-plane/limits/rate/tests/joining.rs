//! A member joins while a client uses a limit.

use pontoon_replica::limits::Rate;
use rand::RngExt as _;

use super::world::World;
use super::{burst, ideal, peak, rate, started};

/// For `time` milliseconds, sends a request to one of the first `peers` in about every other millisecond.
fn overload(world: &mut World, peers: usize, time: u64) {
    for _ in 0..time {
        if world.random.random_bool(0.5) {
            let peer = world.random.random_range(0..peers);
            world.request(peer, 0);
        }
        world.run(1);
    }
}

/// The most requests above the average in an overload during which a fourth member joins. One of the others learns of that
/// `lag` milliseconds late.
fn peak_across_a_join(limit: Rate, lag: u64, seed: u64) -> f64 {
    let mut world = started(3, limit, 1 + seed % 3 * 3, seed);
    let busy_peers = world.random.random_range(1..=3);
    let time_before = world.random.random_range(0..2000);
    overload(&mut world, busy_peers, time_before);
    world.nodes[1].outdated_members = (lag > 0).then_some(3);
    world.resize(4);
    overload(&mut world, busy_peers, lag);
    world.nodes[1].outdated_members = None;
    overload(&mut world, busy_peers, 1500);
    world.settle();
    peak(&world)
}

#[test]
fn a_new_member_adds_nothing_to_a_bucket_that_refills_within_a_second() {
    for limit in [rate(100, 1, 30), rate(500, 1, 100)] {
        for lag in [0, 400, 1500] {
            for seed in 0..30 {
                let peak = peak_across_a_join(limit, lag, seed);
                let case = format!("{limit:?}, a lag of {lag} ms, seed {seed}");
                assert!(peak <= limit.burst + 3.0, "{case}: {peak} above the average");
            }
        }
    }
}

/// The members before and after a join.
const GROWTHS: [(usize, usize); 7] = [(1, 2), (1, 3), (2, 3), (3, 4), (3, 5), (4, 5), (5, 6)];

/// A client has spent tokens at one peer, and the cluster has just grown, `time_before` milliseconds later.
fn joined(limit: Rate, (before, after): (usize, usize), spent: usize, time_before: u64) -> World {
    let mut world = started(before, limit, 2, 1);
    // A single peer hears from no leader, so only time ends the smaller share with which its process begins.
    world.run(1000);
    assert_eq!(burst(&mut world, &[before - 1], 0, spent), spent);
    world.run(time_before);
    world.resize(after);
    world
}

/// Checks that a burst gets what one bucket admits: at the peer that the client has used, the first and the newest.
fn assert_nothing_is_lost(growth: (usize, usize), spent: usize, time_before: u64) {
    for time_after in [10, 200, 600, 1000, 1500, 2000, 2500] {
        for peer in [growth.0 - 1, 0, growth.1 - 1] {
            let mut world = joined(rate(30, 1, 30), growth, spent, time_before);
            world.run(time_after);
            let passed = burst(&mut world, &[peer], 0, 30);
            let expected = ideal(&world) - spent;
            assert!(
                passed >= expected,
                "{growth:?} members, {spent} spent {time_before} ms before: \
                 {passed} of {expected} passed at peer {peer} after {time_after} ms"
            );
        }
    }
}

#[test]
fn a_client_keeps_its_tokens_and_their_refill_when_members_join() {
    for growth in GROWTHS {
        for spent in [1, 10, 20, 30] {
            for time_before in [10, 100, 900] {
                assert_nothing_is_lost(growth, spent, time_before);
            }
        }
    }
}

#[test]
fn a_slower_limit_has_refilled_in_the_usual_time_after_a_join() {
    for growth in GROWTHS {
        let mut world = joined(rate(30, 10, 30), growth, 30, 100);
        world.run(10_000);
        assert_eq!(burst(&mut world, &[0], 0, 30), 30, "{growth:?} members");
    }
}
