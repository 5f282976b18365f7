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
fn a_new_member_adds_nothing_to_the_burst_of_a_fast_limit() {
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

/// A client has spent tokens at one peer, and a member joins `time_before` milliseconds later. Returns how many requests of
/// a burst pass `time_after` milliseconds after that, and how many one bucket admits.
fn burst_after_a_join(
    mut world: World,
    spent: usize,
    time_before: u64,
    time_after: u64,
) -> (usize, usize) {
    assert_eq!(burst(&mut world, &[1], 0, spent), spent);
    world.run(time_before);
    world.resize(world.nodes.len() + 1);
    world.run(time_after);
    let passed = burst(&mut world, &[1], 0, 30);
    (passed, ideal(&world) - spent)
}

#[test]
fn a_client_keeps_what_it_had_left_when_a_member_joins() {
    for members in 2..=5 {
        for spent in [1, 10, 20, 30] {
            // Between these times after the join, the full part of the new member discards its refill.
            for (time_before, time_after) in [(100, 10), (900, 10), (100, 2000)] {
                let world = started(members, rate(30, 1, 30), 2, 1);
                let (passed, ideal) = burst_after_a_join(world, spent, time_before, time_after);
                let case = format!("{members} members, {spent} spent {time_before} ms before");
                assert!(passed >= ideal, "{case}, {time_after} ms after: {passed} of {ideal}");
            }
        }
    }
}

#[test]
fn a_slower_limit_has_refilled_in_the_usual_time_after_a_join() {
    for members in 2..=5 {
        let world = started(members, rate(30, 10, 30), 2, 1);
        assert_eq!(burst_after_a_join(world, 30, 100, 10_000), (30, 30), "{members} members");
    }
}
