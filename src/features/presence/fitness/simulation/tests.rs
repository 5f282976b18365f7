//! Each fault, and the properties that hold for any mix of faults.

use std::ops::Range;

use super::*;
use crate::fitness::decision::Check;
use crate::fitness::report::{Grade, Reason};

const SEEDS: Range<u64> = 0..4;
const NO_MOVE: [Vec<usize>; 0] = [];

type Fault = fn(&mut Machine);

const FAULTS: [(Reason, Fault); 11] = [
    (Reason::Link, |it| it.no_carrier = true),
    (Reason::Address, |it| it.no_address = true),
    (Reason::Listeners, |it| it.signals.listeners.clear()),
    (Reason::Resources, |it| it.signals.exhaustion = Some("no descriptors".to_owned())),
    (Reason::Workers, |it| it.signals.workers = Workers::Stalled),
    (Reason::Probes, |it| it.out_of_vlan = true),
    (Reason::Check, |it| it.signals.check = Check::Failing("failed".to_owned())),
    (Reason::Isolation, |it| it.no_private_link = true),
    (Reason::Ports, |it| it.closed_port = Some(443)),
    (Reason::Upstreams, |it| it.no_servers = true),
    (Reason::Load, |it| it.signals.is_at_connection_limit = true),
];

#[test]
fn each_fault_moves_clients_once_and_names_its_reason() {
    for (seed, (reason, fault)) in (0..).zip(FAULTS.into_iter().chain(FAULTS)) {
        let mut world = World::settled(3, seed);
        world.has_clients = seed >= 11;
        let healthy = world.machine(1).clone();
        fault(world.machine(1));
        assert_eq!(world.run(5), [[0, 2]], "{reason:?}, seed {seed}");
        assert_eq!(world.nodes[1].peers.own.verdict(None).reason, Some(reason), "seed {seed}");
        assert!(world.nodes[0].peers.fitness("1", ip(1), world.now) < Grade::Fit);
        *world.machine(1) = healthy;
        assert_eq!(world.run(14).last().unwrap(), &[0, 1, 2], "{reason:?}, seed {seed}");
    }
}

#[test]
fn a_peer_that_is_only_cut_off_leaves_traffic_if_its_routes_need_a_quorum() {
    for (needs_quorum, cut_off, expected) in
        [(false, 1, vec![0, 1, 2]), (true, 1, vec![1, 2]), (true, 3, vec![0, 1, 2])]
    {
        let mut world = World::settled(3, 0);
        for (index, Node { machine, .. }) in world.nodes.iter_mut().enumerate() {
            (machine.has_local_servers, machine.no_private_link) = (true, index < cut_off);
            machine.signals.needs_quorum = needs_quorum;
        }
        world.run(8);
        assert_eq!(world.in_traffic(), expected, "{needs_quorum} {cut_off}");
    }
}

#[test]
fn only_a_peer_that_serves_nearly_nothing_leaves_traffic_and_is_still_measured() {
    for (count, lost, have_owners, leaves) in [
        (1, 1, false, true),
        (2, 1, false, false),
        (10, 8, false, false),
        (10, 9, false, true),
        (10, 9, true, false),
        (10, 10, true, true),
        (90, 1, false, false),
        (90, 90, false, true),
    ] {
        for (checked, is_cut_off) in [(1, false), (count, false), (1, true), (count, true)] {
            let mut world = World::settled(3, 0);
            (world.services, world.checked_services) = (services(count, have_owners), checked);
            let machine = world.machine(1);
            (machine.has_local_servers, machine.no_private_link) = (true, is_cut_off);
            machine.lost_services = lost;
            let case = format!("{lost} of {count}, {have_owners}, {checked}, {is_cut_off}");
            assert_eq!(world.run(8), Vec::from_iter(leaves.then_some([0, 2])), "{case}");
            world.measurements = 0;
            world.run(1);
            assert_eq!(world.measurements > 0, leaves, "{case}");
        }
    }
}

#[test]
fn an_unfit_peer_without_requests_returns_only_after_the_repair() {
    let mut world = World::settled(3, 0);
    world.machine(1).no_servers = true;
    assert_eq!(world.run(6), [[0, 2]]);
    world.checked_services = 0;
    assert_eq!(world.run(20), NO_MOVE);
    world.machine(1).no_servers = false;
    assert_eq!(world.run(14), [[0, 1, 2]]);
}

#[test]
fn no_mix_of_faults_and_drains_excludes_all_peers() {
    for seed in 0..8 {
        let count = 2 + usize::try_from(seed).unwrap() % 4;
        let mut world = World::settled(count, seed);
        let healthy = world.machine(0).clone();
        for round in 0..3 {
            for node in &mut world.nodes {
                node.machine = healthy.clone();
                FAULTS[world.random.random_range(0..FAULTS.len())].1(&mut node.machine);
                node.peers.own.fitness.drained = world.random.random_bool(0.2);
            }
            world.run(6);
            assert!(!world.in_traffic().is_empty(), "seed {seed}, round {round}");
        }
    }
}

#[test]
fn nothing_moves_when_all_servers_fail_and_return() {
    for seed in 0..12 {
        let mut world = World::settled(3, seed);
        for no_servers in [true, false] {
            for node in &mut world.nodes {
                node.machine.no_servers = no_servers;
            }
            assert_eq!(world.run(5), NO_MOVE, "seed {seed}");
        }
    }
}

#[test]
fn load_excludes_at_most_a_minority_even_if_it_fails_probes() {
    for (count, loaded, excluded) in [(2, 1, 0), (3, 1, 1), (3, 2, 1), (3, 3, 0), (5, 4, 2)] {
        let mut world = World::settled(count, 0);
        for index in 0..loaded {
            world.machine(index).signals.is_at_connection_limit = true;
            world.machine(index).signals.workers = Workers::Slow;
        }
        world.run(7);
        assert_eq!(world.in_traffic().len(), count - excluded, "{loaded} of {count}");
    }
}

#[test]
fn a_probe_that_never_passes_counts_only_without_nat_and_if_other_peers_pass() {
    let run = |machines: Range<usize>, fault: Fault| {
        let mut world = World::new(3, 0);
        for index in machines {
            fault(world.machine(index));
        }
        world.run(6)
    };
    assert_eq!(run(0..1, |it| it.no_address = true), NO_MOVE);
    assert_eq!(run(0..3, |it| it.no_address = true), NO_MOVE);
    assert_eq!(run(0..3, |it| it.blocks_probes = true), NO_MOVE);
    assert_eq!(run(0..1, |it| it.closed_port = Some(443)), NO_MOVE);
    assert_eq!(run(0..1, |it| it.out_of_vlan = true), [[1, 2]]);
}

#[test]
fn broken_probers_accuse_nobody() {
    for seed in SEEDS {
        let mut world = World::settled(3, seed);
        world.machine(0).blocks_outgoing = true;
        assert_eq!(world.run(5), NO_MOVE, "seed {seed}");
        world.machine(1).blocks_outgoing = true;
        assert_eq!(world.run(5), NO_MOVE, "seed {seed}");
    }
}

#[test]
fn arriving_clients_refute_failed_probes() {
    let mut world = World::settled(3, 0);
    (world.has_clients, world.machine(0).blocks_probes) = (true, true);
    assert_eq!(world.run(8), NO_MOVE);
    world.has_clients = false;
    assert_eq!(world.run(8), NO_MOVE);
}

#[test]
fn of_two_peers_the_one_with_a_carrier_or_with_clients_stays() {
    for seed in SEEDS {
        let mut world = World::settled(2, seed);
        world.machine(0).no_carrier = true;
        assert_eq!(world.run(6), [[1]], "seed {seed}");

        let mut world = World::settled(2, seed);
        world.machine(0).out_of_vlan = true;
        assert_eq!(world.run(6), NO_MOVE, "seed {seed}");
        assert!(world.nodes[0].peers.own.fitness.addresses[&ip(0)].undecided);
        world.has_clients = true;
        assert_eq!(world.run(3), [[1]], "seed {seed}");
    }
}

#[test]
fn of_two_peers_with_a_floating_address_only_the_broken_one_is_down() {
    let floating = ip(100);
    for (seed, broken) in SEEDS.zip([0, 1, 0, 1]) {
        let mut world = World::new(2, seed);
        for node in &mut world.nodes {
            node.peers.own.addresses.clear();
            node.settings.addresses = [(floating, Some("eth0".to_owned()))].into();
            node.replace_process(world.now);
        }
        world.nodes[0].peers.own.floating.holds.insert(floating, true);
        world.has_clients = true;
        world.run(4);
        world.machine(broken).out_of_vlan = true;
        world.run(5);
        let grade = |it: usize| world.nodes[0].peers.fitness(&it.to_string(), floating, world.now);
        assert_eq!([grade(broken), grade(1 - broken)], [Grade::Down, Grade::Fit], "seed {seed}");
    }
}

#[test]
fn a_flapping_link_stays_out_of_traffic() {
    for (seconds_up, moves) in [(7, 1), (15, 3)] {
        let mut world = World::settled(3, 0);
        let mut states = Vec::new();
        for _ in 0..4 {
            world.machine(2).no_carrier = true;
            states.extend(world.run(3));
            world.machine(2).no_carrier = false;
            states.extend(world.run(seconds_up));
        }
        assert_eq!(states.len(), moves, "{states:?}");
    }
}

#[test]
fn an_upgrade_moves_no_clients() {
    for (seed, (reason, fault)) in (0..).zip(FAULTS) {
        let mut world = World::settled(3, seed);
        fault(world.machine(1));
        world.run(5);
        for node in &mut world.nodes {
            node.replace_process(world.now);
        }
        assert_eq!(world.run(6), NO_MOVE, "{reason:?}");
    }
}

#[test]
fn reports_of_other_releases_are_fit_if_ready() {
    let decode = |json: &str| serde_json::from_str::<Report>(json).unwrap().grade(Some(ip(0)));
    assert_eq!(decode(r#"{"ready": true, "addresses": ["192.0.2.0"]}"#), Grade::Fit);
    assert_eq!(decode(r#"{"ready": false}"#), Grade::Unready);
    let later = r#"{"ready": true, "fitness": {"verdict": {"grade": "new", "reason": "new"}}}"#;
    assert_eq!(decode(later), Grade::Fit);
}

/// Peers from `first_standby` on are standbys.
fn with_standbys(first_standby: usize) -> World {
    let mut world = World::new(3, 0);
    for node in &mut world.nodes[first_standby..] {
        node.settings.is_standby = true;
        node.replace_process(world.now);
    }
    world.run(2);
    world
}

#[test]
fn a_standby_gets_clients_only_while_no_other_peer_works() {
    // A cut-off pair is the subject of the next test, and a strained peer still works.
    let faults =
        FAULTS.into_iter().filter(|(it, _)| ![Reason::Isolation, Reason::Load].contains(it));
    for (reason, fault) in faults {
        let mut world = with_standbys(2);
        let healthy = world.machine(0).clone();
        assert_eq!(world.in_traffic(), [0, 1]);
        assert!(crate::fitness::status::problems(&world.nodes[2].peers, world.now).is_empty());
        world.has_clients = true;
        fault(world.machine(0));
        assert_eq!(world.run(6), [[1]], "{reason:?}");
        world.nodes[1].peers.own.fitness.drained = true;
        world.run(2);
        assert_eq!(world.in_traffic(), [2], "{reason:?}");
        *world.machine(0) = healthy;
        world.run(5);
        assert_eq!(world.in_traffic(), [0], "{reason:?}");
    }
}

#[test]
fn a_standby_that_is_cut_off_takes_clients_only_once_the_regular_peers_fail_its_probes() {
    let mut world = with_standbys(1);
    for Node { machine, .. } in &mut world.nodes {
        (machine.has_local_servers, machine.no_private_link) = (true, true);
    }
    let answers = |world: &World| {
        Vec::from_iter(crate::dns::answers::select(&world.nodes[2].peers, world.now))
    };
    assert_eq!(world.run(6), NO_MOVE);
    assert_eq!((world.in_traffic(), answers(&world)), (vec![0], vec![ip(0)]));
    world.machine(0).no_carrier = true;
    world.run(4);
    // The regular peer hears no better one, so it does not withdraw itself, but nobody reaches it.
    assert_eq!((world.in_traffic(), answers(&world)), (vec![0, 1, 2], vec![ip(2)]));
}

#[test]
fn a_standby_is_sent_with_a_grade_that_older_releases_know() {
    let mut world = with_standbys(2);
    let node = &mut world.nodes[2];
    let sent = serde_json::to_value(&node.peers.own).unwrap();
    assert_eq!(sent["fitness"]["verdict"]["grade"], "degraded");
    assert_eq!(serde_json::from_value::<Report>(sent).unwrap().grade(None), Grade::Standby);

    node.settings.is_standby = false;
    node.replace_process(world.now);
    assert_eq!(world.run(1), [[0, 1, 2]], "an upgrade has removed the option");
}
