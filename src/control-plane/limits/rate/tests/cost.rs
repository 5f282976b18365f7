//! What clients far below and far above a limit cost in rounds and in waiting.

use super::{admitted, burst, peak, rate, started};

#[test]
fn clients_far_below_a_limit_cause_next_to_no_rounds() {
    let limits = [
        (rate(600, 60, 100), 5, 0),
        (rate(100, 1, 200), 10, 0),
        (rate(5, 1, 10), 1, 45),
        (rate(5, 60, 5), 1, 45),
        (rate(1000, 86_400, 1000), 10, 45),
    ];
    for (limit, requests, rounds_max) in limits {
        let mut world = started(3, limit, 1, 1);
        let before = world.rounds_begun;
        for source in 0..1000 {
            (0..requests).for_each(|_| world.request(source as usize % 3, source));
            world.run(20);
        }
        let rounds = world.rounds_begun - before;
        assert!(rounds <= rounds_max, "{limit:?}: {rounds} rounds");
        assert_eq!(admitted(&world), 1000 * requests);
    }
}

#[test]
fn a_silent_peer_is_probed_only_while_the_limit_is_used() {
    let mut world = started(3, rate(30, 3600, 30), 1, 1);
    world.nodes[2].is_up = false;
    world.run(2000);
    assert_eq!(burst(&mut world, &[0], 0, 30), 30);
    world.run(20_000);
    let before = world.rounds_begun;
    world.run(20_000);
    assert_eq!(world.rounds_begun, before);
}

/// Each client sends its next request 3 ms after a response.
#[test]
fn looping_clients_far_above_a_limit_are_rejected_without_waiting() {
    for limit in
        [rate(200, 1, 40), rate(200, 1, 200), rate(500, 1, 100), rate(100, 1, 50), rate(20, 1, 20)]
    {
        for (busy, round_trip) in [(1, 1), (2, 1), (3, 1), (3, 20)] {
            let mut world = started(3, limit, round_trip, 1);
            let (end, mut answered) = (world.now + 6000, 0);
            (0..7).for_each(|client| world.request(client % busy, 0));
            while world.now < end {
                world.run(1);
                while let Some(last) = world.outcomes.get(answered).copied()
                    && last.decided + 3 <= world.now
                {
                    world.request(last.peer, 0);
                    answered += 1;
                }
            }
            assert!(peak(&world) <= limit.burst + 3.0);
            world.outcomes.retain(|outcome| outcome.sent >= end - 3000);
            let (responses, used) =
                (world.outcomes.len(), admitted(&world) as f64 * limit.interval / 3.0);
            let late = world
                .outcomes
                .iter()
                .filter(|it| it.taken.is_err() && it.decided > it.sent)
                .count();
            let case = format!(
                "{limit:?}, {busy} peers, {round_trip} ms: {responses} of 7000 responses, {late} late rejections, {used:.2} used"
            );
            println!("{case}");
            assert!(responses >= 3500 && 50 * late < responses && used >= 0.95, "{case}");
        }
    }
}
