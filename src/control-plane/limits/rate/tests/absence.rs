//! What clients get while peers are absent, and when those return.

use std::time::Duration;

use pontoon_replica::limits::{OnNoQuorum, Rate};
use rand::RngExt as _;

use super::world::{World, millis};
use super::{Load, Route, admitted, burst, ideal, offer, peak, rate, started};

/// Milliseconds until every peer has noticed a silent one.
const DETECTION: u64 = 2000;
/// Milliseconds until a new leader also knows that the silent one has yielded.
const YIELDING: u64 = 8000;

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// To the others, a frozen peer looks the same.
    Kill,
    Stop,
    Cut,
}

const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Stop, Fault::Cut];

fn cluster(peers: usize, limit: Rate, round_trip: u64, mode: OnNoQuorum) -> World {
    let mut world = World::with_mode(peers, limit, round_trip, 1, mode);
    world.run(1000 + 3 * round_trip);
    world
}

/// Peer 1 stays, and takes over if the leader is among the absent.
fn inflict(world: &mut World, fault: Fault, absent: &[usize]) {
    for &peer in absent {
        match fault {
            Fault::Kill => world.nodes[peer].is_up = false,
            Fault::Stop => world.stop_gracefully(peer),
            Fault::Cut => world.nodes[peer].is_isolated = true,
        }
        world.run(20);
    }
    if absent.contains(&0) {
        world.elect(Some(1));
    }
}

/// The size of a cluster, and a minority in it.
const MINORITIES: [(usize, &[usize]); 4] = [(3, &[2]), (3, &[0]), (5, &[4]), (5, &[0, 3])];

#[test]
fn a_new_client_gets_exactly_its_burst_from_a_majority() {
    for mode in [OnNoQuorum::Share, OnNoQuorum::Allow] {
        for (peers, absent) in MINORITIES {
            for (fault, size) in FAULTS.into_iter().flat_map(|it| [(it, 5), (it, 30)]) {
                let mut world = cluster(peers, rate(1, 3600, size), 1, mode);
                let present: Vec<_> = (0..peers).filter(|peer| !absent.contains(peer)).collect();
                let case = format!("{mode:?}, {fault:?} of {absent:?} among {peers}");
                inflict(&mut world, fault, absent);
                // The second pause outlasts a handover.
                for (source, pause) in [(0, DETECTION), (2, 40_000)] {
                    world.run(pause);
                    assert_eq!(burst(&mut world, &[1], source, 60), size as usize, "{case}");
                    assert_eq!(
                        burst(&mut world, &present, source + 1, 60),
                        size as usize,
                        "{case}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_client_that_arrives_before_a_failure_is_noticed_gets_its_burst() {
    let mut world = started(3, rate(30, 3600, 30), 1, 1);
    world.run(20_000);
    inflict(&mut world, Fault::Kill, &[2]);
    for number in 0..40 {
        burst(&mut world, &[number % 2], 0, 1);
        world.run(40);
    }
    assert_eq!(admitted(&world), 30);
}

#[test]
fn the_checkpoints_of_other_members_take_no_inherited_tokens() {
    for (peers, absent) in MINORITIES {
        for (fault, spent) in FAULTS.into_iter().flat_map(|it| [(it, 2), (it, 15), (it, 29)]) {
            for busy in [1, if absent.contains(&0) { 2 } else { 0 }] {
                let mut world = started(peers, rate(1, 3600, 30), 1, 1);
                inflict(&mut world, fault, absent);
                world.run(DETECTION);
                assert_eq!(burst(&mut world, &[busy], 0, spent), spent);
                world.run(100);
                world.restore_checkpoints(1);
                let rest = burst(&mut world, &[busy], 0, 60);
                let case = format!("{fault:?} of {absent:?} among {peers}, {spent} at {busy}");
                assert_eq!(spent + rest, 30, "{case}");
            }
        }
    }
}

#[test]
fn a_client_keeps_what_it_had_left_and_gets_nothing_back() {
    for (peers, absent) in MINORITIES {
        for (fault, spent) in FAULTS.into_iter().flat_map(|it| [(it, 1), (it, 12), (it, 30)]) {
            for route in [&[1][..], &[0, 1, 2], absent] {
                let mut world = started(peers, rate(1, 3600, 30), 1, 1);
                assert_eq!(burst(&mut world, route, 0, spent), spent);
                world.run(12_000);
                inflict(&mut world, fault, absent);
                world.run(DETECTION);
                let rest = burst(&mut world, &[1, 1], 0, 60);
                // Parts are only nearly level, which can cost the last token.
                assert!(
                    (29..=30).contains(&(spent + rest)),
                    "{fault:?} of {absent:?} among {peers}: {rest} after {spent} at {route:?}"
                );
            }
        }
    }
}

/// The part of the ideal bucket's requests that a smallest majority admits, once the absent shares have refilled.
fn compare(limit: Rate, round_trip: u64, mode: OnNoQuorum, load: Load, requests: usize) -> f64 {
    let mut lowest = f64::MAX;
    for (peers, absent, route) in
        [(3, &[2][..], Route::OnePeer), (3, &[2], Route::Random), (5, &[3, 4], Route::OnePeer)]
    {
        let mut world = cluster(peers, limit, round_trip, mode);
        inflict(&mut world, Fault::Kill, absent);
        world.run(YIELDING + millis(Duration::from_secs_f64(limit.burst * limit.interval)));
        offer(&mut world, route, load, requests);
        let peak = peak(&world);
        assert!(peak <= limit.burst + peers as f64, "{limit:?}, {mode:?}, {route:?}: {peak}");
        lowest = lowest.min(admitted(&world) as f64 / ideal(&world) as f64);
    }
    println!("{limit:?}, {round_trip} ms, {mode:?}, {load:?}: {lowest:.3} of the ideal bucket");
    lowest
}

#[test]
fn a_majority_admits_what_one_bucket_admits() {
    let limits = [
        (rate(1, 1, 5), 1, 40),
        (rate(10, 1, 1), 1, 100),
        (rate(10, 1, 20), 40, 200),
        (rate(100, 1, 50), 1, 500),
        (rate(500, 1, 100), 1, 3000),
        (rate(500, 1, 100), 80, 3000),
    ];
    for (limit, round_trip, requests) in limits {
        for mode in [OnNoQuorum::Share, OnNoQuorum::Deny] {
            // Leases lose tokens while they move to an overload.
            for (load, least) in [(Load::Steady(0.9), 0.99), (Load::Random(3.0), 0.9)] {
                assert!(compare(limit, round_trip, mode, load, requests) >= least);
            }
        }
    }
}

#[test]
fn a_partition_adds_the_share_of_the_peers_that_are_cut_off() {
    for (peers, absent) in MINORITIES {
        let mut world = started(peers, rate(10, 1, 30), 1, 1);
        inflict(&mut world, Fault::Cut, absent);
        world.run(DETECTION);
        for _ in 0..300 {
            (0..3 * peers).for_each(|number| world.request(number % peers, 0));
            world.run(100);
        }
        world.settle();
        let expected = 330.0 * (1.0 + absent.len() as f64 / peers as f64);
        let admitted = admitted(&world) as f64;
        assert!(
            (0.97 * expected..=expected + peers as f64).contains(&admitted),
            "{absent:?} among {peers}: {admitted} of {expected}"
        );
    }
}

#[test]
fn a_peer_that_comes_and_goes_adds_its_share_only_once() {
    let mut world = started(3, rate(1, 3600, 30), 1, 1);
    for _ in 0..10 {
        world.nodes[2].is_isolated = true;
        world.run(DETECTION);
        burst(&mut world, &[0, 1], 0, 60);
        world.nodes[2].is_isolated = false;
        world.run(6000);
        burst(&mut world, &[2, 0], 0, 60);
    }
    assert!((30..=40).contains(&admitted(&world)), "{}", admitted(&world));
    assert_eq!(burst(&mut world, &[0, 1, 2], 1, 60), 30, "after the last return");
}

#[test]
fn a_peer_that_is_absent_from_the_start_takes_nothing_with_it() {
    let mut world = World::new(3, rate(1, 3600, 30), 1, 1);
    world.nodes[2].is_up = false;
    world.run(3000);
    assert_eq!(burst(&mut world, &[1], 0, 60), 30);
}

#[test]
fn a_minority_has_only_its_own_shares() {
    for (peers, absent, expected) in [(2, &[0][..], 15), (3, &[0, 2], 10), (5, &[0, 3, 4], 12)] {
        let mut world = started(peers, rate(1, 3600, 30), 1, 1);
        inflict(&mut world, Fault::Kill, absent);
        world.run(DETECTION);
        assert_eq!(burst(&mut world, &[1], 0, 60), expected, "of {peers}");
    }
}

/// The peer that is cut off may have admitted its part to anybody before it yielded.
#[test]
fn deny_gives_the_burst_of_an_absent_peer_only_as_it_refills() {
    for (peers, absent) in MINORITIES {
        let mut world = cluster(peers, rate(30, 60, 30), 1, OnNoQuorum::Deny);
        inflict(&mut world, Fault::Cut, absent);
        world.run(4000);
        assert_eq!(burst(&mut world, absent, 0, 60), 30 * absent.len() / peers);
        world.run(4000);
        burst(&mut world, &[1], 0, 60);
        assert!(peak(&world) <= 30.0, "{absent:?} among {peers}: {}", peak(&world));
        world.run(65_000);
        assert_eq!(burst(&mut world, &[1], 1, 60), 30, "{absent:?} among {peers}");
    }
}

#[test]
fn deny_keeps_the_upper_bound_through_long_partitions() {
    let limits = [rate(30, 60, 30), rate(1, 1, 1), rate(10, 1, 30), rate(200, 1, 60)];
    for (seed, limit) in (0..24).zip(limits.into_iter().cycle()) {
        let peers = 3 + seed % 3;
        let round_trip = [1, 200][seed / 12];
        let mut world = World::with_mode(peers, limit, round_trip, seed as u64, OnNoQuorum::Deny);
        world.run(2000);
        for _ in 0..3 {
            let absent = world.random.random_range(0..peers);
            world.outcomes.clear();
            world.nodes[absent].is_isolated = true;
            world.elect(Some((absent + 1) % peers));
            for _ in 0..8 {
                load_at_random(&mut world);
            }
            assert!(peak(&world) <= limit.burst + peers as f64, "seed {seed}: {}", peak(&world));
            world.nodes[absent].is_isolated = false;
            for _ in 0..2 {
                load_at_random(&mut world);
            }
            let bound = limit.burst + peers as f64 + (limit.burst / peers as f64).max(1.0);
            assert!(peak(&world) <= bound, "seed {seed}, after the return: {}", peak(&world));
        }
    }
}

/// For a second and a half, none, some or all of the peers get an overload.
fn load_at_random(world: &mut World) {
    let peers = world.nodes.len();
    let first = world.random.random_range(0..peers);
    let busy = world.random.random_range(0..=peers);
    for _ in 0..30 {
        for peer in first..first + busy {
            (0..12).for_each(|_| world.request(peer % peers, 0));
        }
        world.run(50);
    }
}

#[test]
fn a_majority_has_all_slots_for_concurrent_requests() {
    for (peers, absent) in MINORITIES {
        for busy in [&[1][..], &[1, 3 % peers]] {
            let busy: Vec<_> = busy.iter().filter(|peer| !absent.contains(peer)).collect();
            let mut world = started(peers, rate(1, 1, 1), 1, 1);
            // The first request gives a peer its limiter.
            (0..peers).for_each(|peer| world.hold(peer, 9));
            world.turns.clear();
            inflict(&mut world, Fault::Kill, absent);
            world.run(DETECTION);
            for number in 0..100 {
                world.hold(*busy[number % busy.len()], 9);
                world.run(50);
            }
            let held = world.turns.len();
            assert!((9..=9 + peers).contains(&held), "{absent:?} among {peers}, {busy:?}: {held}");
        }
    }
}
