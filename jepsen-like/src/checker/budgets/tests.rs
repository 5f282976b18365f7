//! Valid quota histories, and one invalid history for each kind of violation.

use super::*;
use crate::history::{Outage, Timestamp};
use crate::journal::GuestMembership;

const PEERS: usize = 3;

fn at(second: u64) -> Timestamp {
    Timestamp(second * 1_000_000)
}

fn completion(second: u64, delivery: Delivery) -> Completion {
    Completion { team: 1, peer: 0, stream: false, start: at(second), end: at(second), delivery }
}

/// Team 1, with `share`, gets its whole quota in second 20, and `more` tokens in second 50. Team 0 has `deny`.
fn history(more: usize) -> History {
    let small = |turn: usize| Completion {
        peer: turn % PEERS,
        stream: turn < PEERS,
        ..completion(20, Delivery::Tokens(1))
    };
    let denied = |delivery| Completion { team: 0, ..completion(19, delivery) };
    let mut completions = vec![denied(Delivery::Tokens(LIMIT)), denied(Delivery::Spent)];
    completions.extend((0..6).map(small));
    completions.push(completion(20, Delivery::Tokens(LIMIT - 6)));
    completions.push(completion(21, Delivery::Spent));
    completions.push(completion(50, Delivery::Tokens(more)));
    History { completions, ..History::default() }
}

fn killed(peers: usize, second: u64, history: History) -> History {
    let outage =
        |peer| Outage { peer, from: at(second), to: Some(at(second + 1)), graceful: false };
    History { outages: (0..peers).map(outage).collect(), ..history }
}

fn trouble(fault: &str, from: u64, to: u64) -> FaultPeriod {
    FaultPeriod { from: at(from), to: at(to), fault: fault.to_owned(), ..FaultPeriod::default() }
}

#[track_caller]
fn holds(history: &History) {
    assert_eq!(check(history), Vec::<String>::new());
}

#[track_caller]
fn finds(history: &History, text: &str) {
    let wrong = check(history);
    assert!(wrong.iter().any(|line| line.contains(text)), "{wrong:?}");
}

#[test]
fn two_percent_more_are_allowed() {
    holds(&history(100));
    finds(&history(101), "5101 tokens");
}

#[test]
fn nothing_excuses_deny() {
    let mut history =
        History { troubles: vec![trouble("partition", 10, 70)], ..killed(3, 22, history(0)) };
    history.completions.push(Completion { team: 0, ..completion(60, Delivery::Tokens(100)) });
    holds(&history);
    history.completions.push(Completion { team: 0, ..completion(60, Delivery::Tokens(1)) });
    finds(&history, "5101 tokens, but `deny` allows 5100");
}

#[test]
fn only_leases_on_a_slow_disk_excuse_a_long_stream() {
    let stream = |team, seconds: u64, fault| {
        let mut history = History { troubles: vec![fault], ..history(0) };
        let delivered = completion(60, Delivery::Tokens(1));
        history.completions.push(Completion { team, end: at(60 + seconds), ..delivered });
        history
    };
    holds(&stream(0, 35, trouble("sync", 30, 50)));
    holds(&stream(0, 36, trouble("sync", 30, 90)));
    finds(&stream(0, 36, trouble("sync", 30, 50)), "took more than 35s");
    finds(&stream(0, 36, trouble("partition", 30, 90)), "took more than 35s");
    finds(&stream(1, 36, trouble("sync", 30, 90)), "took more than 35s");
}

#[test]
fn a_peer_without_a_quorum_admits_its_share_once() {
    let cut = |peers: &[usize], from, to, more| {
        let troubles =
            vec![FaultPeriod { peers: peers.to_vec(), ..trouble("partition", from, to) }];
        History { troubles, ..history(more) }
    };
    holds(&cut(&[0], 40, 60, 1766));
    holds(&cut(&[1, 2], 40, 60, 1766));
    finds(&cut(&[0], 40, 60, 1767), "6767 tokens, but `share` allows 6766");
    // Peer 0 delivers: it has a quorum, has not lacked it for long, or has it again.
    for history in [cut(&[1], 40, 60, 500), cut(&[0], 49, 60, 500), cut(&[0], 30, 40, 500)] {
        finds(&history, "5500 tokens, but `share` allows 5100");
    }
}

#[test]
fn a_lapse_forgets_a_quota_only_once() {
    let partition = FaultPeriod { peers: vec![1], ..trouble("partition", 22, 23) };
    let mut history = History { troubles: vec![partition], ..killed(1, 22, history(LIMIT)) };
    holds(&history);
    assert_eq!(tally(&history), Tally { judged: 1, excused: 1 });
    history.completions.insert(10, completion(22, Delivery::Tokens(LIMIT)));
    finds(&history, "15000 tokens");
}

#[test]
fn the_death_of_one_peer_is_an_excuse_only_while_another_is_out_of_reach() {
    let alone = killed(1, 22, history(500));
    let with = |trouble| History { troubles: vec![trouble], ..alone.clone() };
    finds(&alone, "5500 tokens");
    finds(&with(trouble("clock", 22, 23)), "5500 tokens");
    finds(&with(trouble("partition", 18, 19)), "5500 tokens");
    holds(&with(trouble("partition", 22, 23)));
    finds(&History { outages: Vec::new(), ..with(trouble("partition", 22, 23)) }, "5500 tokens");
}

#[test]
fn a_guest_is_an_excuse_only_while_it_comes_or_goes() {
    let going = |second| {
        let settled = Some((at(2), at(second)));
        let stay = GuestMembership {
            start: at(1),
            end: at(70),
            settled,
            how: String::new(),
            problem: None,
        };
        let mut history = History { stays: vec![stay], ..killed(1, 22, history(500)) };
        let again = |peer| Completion { team: 2, peer, ..completion(51, Delivery::Tokens(1)) };
        history.completions.extend((0..PEERS).map(again));
        history
    };
    holds(&going(22));
    finds(&going(60), "5500 tokens");
}

#[test]
fn the_death_of_all_forgets_only_what_came_since_the_checkpoint() {
    holds(&killed(3, 22, history(LIMIT)));
    finds(&killed(3, 22, history(5500)), "5500 tokens");
    finds(&killed(3, 51, history(500)), "5500 tokens");
    let late = killed(3, 40, history(500));
    finds(&late, "5500 tokens");
    holds(&History { troubles: vec![trouble("full", 21, 35)], ..late.clone() });
    let leap = trouble("clock", 38, 39);
    holds(&History { troubles: vec![leap], ..late });
}

#[test]
fn quotas_that_cannot_be_used_are_found() {
    let mut early = history(0);
    early.completions.push(Completion { team: 2, ..completion(60, Delivery::Spent) });
    finds(&early, "team 2 was rejected after 0");
    holds(&History { troubles: vec![trouble("kill", 59, 61)], ..early });
    finds(&History::default(), "no quota was used up");
    finds(&History::default(), "peer 3 has delivered no streamed");
}

#[test]
fn an_outage_excuses_a_lost_answer_and_no_wrong_one() {
    let with = |delivery| {
        let mut history = history(0);
        history.completions.push(completion(60, delivery));
        history
    };
    finds(&with(Delivery::Lost), "no complete response");
    holds(&killed(1, 60, with(Delivery::Lost)));
    finds(&killed(1, 60, with(Delivery::Wrong("doubled".to_owned()))), "doubled");
}
