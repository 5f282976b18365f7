//! A valid round, and one invalid round for each kind of violation.

use super::*;
use crate::journal::Calm;
use crate::nemesis::lasting::LastingFault;

/// From second 100 to 160 peer 2 has a fault, and stays current. Peer 0 leads in term 1; the revision is the second.
fn round() -> Round {
    let write = |peer, second| Probe {
        peer,
        span: Span::from_seconds(second, second),
        revision: Some(second),
    };
    let look = |peer, second| {
        let (name, leader) = (format!("edge-{peer}"), Some("edge-0".to_owned()));
        let status = Status { name, leader, term: 1, revision: second, plan_digest: String::new() };
        StatusSample { peer, at: Timestamp::second(second), ready: Some(200), status: Some(status) }
    };
    Round {
        fault: LastingFault { harm: Impairment::Bridge, leader: false },
        span: Span::from_seconds(100, 160),
        majority: vec![0, 1],
        unreachable: Vec::new(),
        writes: (101..160).flat_map(|second| [0, 1].map(|peer| write(peer, second))).collect(),
        looks: (99..165).flat_map(|second| [0, 1, 2].map(|peer| look(peer, second))).collect(),
        recovered: true,
    }
}

/// With the writes through peer 1 failing in the chosen seconds.
fn failing(chosen: impl Fn(u64) -> bool) -> Round {
    let mut round = round();
    for write in round.writes.iter_mut().filter(|write| write.peer == 1) {
        write.revision = write.revision.filter(|second| !chosen(*second));
    }
    round
}

fn changed(
    mut round: Round,
    peers: &[usize],
    span: Span,
    change: impl Fn(&mut StatusSample),
) -> Round {
    let chosen = |look: &&mut StatusSample| peers.contains(&look.peer) && span.contains(look.at);
    round.looks.iter_mut().filter(chosen).for_each(change);
    round
}

fn elected(round: Round, second: u64, term: u64, leader: usize) -> Round {
    changed(round, &[0, 1, 2], Span::from_seconds(second, 200), |look| {
        let status = look.status.as_mut().unwrap();
        (status.term, status.leader) = (term, Some(format!("edge-{leader}")));
    })
}

#[track_caller]
fn holds(round: &Round) {
    assert_eq!(check_round(round, &[]), Vec::<String>::new());
}

#[track_caller]
fn finds(round: &Round, text: &str) {
    let wrong = check_round(round, &[]);
    assert!(wrong.len() == 1 && wrong[0].contains(text), "{wrong:?}");
}

#[test]
fn writes_resume_after_the_failover_and_go_on() {
    holds(&round());
    holds(&failing(|second| second < 110));
    finds(&failing(|second| second < 111), "no write succeeded through peer 2 from 100.000s");
    finds(&failing(|second| (130..135).contains(&second)), "from 129.000s to 135.000s");
    finds(&failing(|second| second > 150), "from 150.000s to 160.000s");
    finds(&failing(|second| second % 2 == 0), "only 25 of 50 writes");
}

#[test]
fn a_stall_excuses_only_its_own_length() {
    let round = failing(|second| (130..138).contains(&second));
    let round = Round {
        writes: round.writes.into_iter().filter(|one| one.revision.is_some()).collect(),
        ..round
    };
    assert_eq!(check_round(&round, &[Span::from_seconds(131, 134)]).len(), 1);
    let history = History {
        rounds: vec![round],
        stalls: vec![Span::from_seconds(131, 135)],
        ..History::default()
    };
    assert_eq!(check(&history), Vec::<String>::new());
    assert_eq!(tally(&history), Tally { judged: 1, excused: 1 });
}

#[test]
fn the_leader_changes_at_most_once() {
    let once = elected(round(), 103, 4, 1);
    holds(&once);
    let twice = elected(once.clone(), 162, 5, 1);
    finds(&twice, "the leader changed 2 times");
    assert_eq!(check_round(&twice, &[Span::from_seconds(160, 161)]), Vec::<String>::new());
    assert_eq!(check_round(&twice, &[Span::from_seconds(50, 60)]).len(), 1);
    finds(&elected(once, 140, 5, 0), "the leader changed 2 times");
}

#[test]
fn a_peer_that_raises_its_term_alone_is_found() {
    let isolated = Round { unreachable: vec![2], ..elected(round(), 161, 9, 0) };
    let round = changed(isolated, &[2], Span::from_seconds(102, 160), |look| {
        let status = look.status.as_mut().unwrap();
        (status.term, status.leader) = (2, None);
    });
    finds(&round, "peer 3 was in term 2");
}

#[test]
fn a_stale_peer_is_not_ready_unless_it_cannot_know() {
    let stale = |until| {
        changed(round(), &[2], Span::from_seconds(100, until), |look| {
            look.status.as_mut().unwrap().revision = 100;
        })
    };
    holds(&stale(111));
    finds(&stale(112), "peer 3 was ready at 112.000s with revision 100");
    holds(&changed(stale(160), &[2], Span::from_seconds(108, 160), |look| look.ready = Some(503)));
    holds(&Round { unreachable: vec![2], ..stale(160) });
    finds(
        &changed(stale(160), &[2], Span::from_seconds(100, 160), |look| look.status = None),
        "only 0 of 51",
    );
}

#[test]
fn peers_without_a_fault_stay_ready() {
    let round = changed(round(), &[1], Span::from_seconds(120, 130), |look| look.ready = Some(503));
    finds(&round, "peer 2 has no fault");
}

#[test]
fn a_peer_with_a_wrong_clock_does_not_lead() {
    let fault = LastingFault { harm: Impairment::Clock, leader: true };
    holds(&Round { fault, ..round() });
    finds(&Round { fault, ..elected(round(), 0, 1, 2) }, "peer 3 led at 110.000s");
}

#[test]
fn peers_recover_without_a_restart() {
    finds(&Round { recovered: false, ..round() }, "not every peer was ready");
    let calms = vec![Calm { span: Span::from_seconds(1, 2), recovered: false }];
    assert_eq!(check(&History { calms, ..History::default() }).len(), 1);
}
