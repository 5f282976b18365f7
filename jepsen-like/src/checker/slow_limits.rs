//! `slow-limits`: what a client has spent of a slow rate limit is not given again, and it keeps the rest.
//!
//! Clients spend only while there is no fault, and wait for the log. So the last seconds before a crash need no excuse.

use crate::history::Timestamp;
use crate::journal::{FaultPeriod, History, SlowClient, SlowRequest};
use crate::nemesis::Kind;
use crate::workload::slow_limits::BURST_PER_PEER;

/// What is wrong.
pub(crate) fn check(history: &History) -> Vec<String> {
    if history.slow_limits.is_mixed {
        return Vec::new();
    }
    let clients = history.slow_limits.clients.iter().enumerate();
    let mut wrong: Vec<String> = clients
        .filter_map(|(number, one)| Some(format!("client {number} {}", violation(one, history)?)))
        .collect();
    for (crashed, name) in [(1, "one peer"), (history.plan.peers, "all peers")] {
        if rejections_after(crashed, history) == 0 {
            wrong.push(format!(
                "no client was rejected after a crash of {name}: the run is inconclusive"
            ));
        }
    }
    wrong
}

/// How much was checked.
pub(crate) fn summary(history: &History) -> String {
    if history.slow_limits.is_mixed {
        return "slow limits: not checked, because the peers run different releases".to_owned();
    }
    let clients = &history.slow_limits.clients;
    format!(
        "slow limits: {} of {} later requests were checked; {} were rejected after a crash of one \
         peer, {} after a crash of all",
        clients.iter().map(|client| checked(client, history).len()).sum::<usize>(),
        clients.iter().map(|client| client.later.len()).sum::<usize>(),
        rejections_after(1, history),
        rejections_after(history.plan.peers, history),
    )
}

fn violation(client: &SlowClient, history: &History) -> Option<String> {
    let SlowClient { sent, spent, saved, .. } = *client;
    let (peers, burst) = (history.plan.peers, BURST_PER_PEER * history.plan.peers);
    // A late loan wastes tokens, so both lower bounds ask only for half. `limits` checks the accuracy.
    if 2 * spent < sent.min(burst) {
        return Some(format!("got only {spent} of its first {sent} requests"));
    }
    let later = checked(client, history);
    let admitted: Vec<_> = later.iter().filter(|one| one.status == 200).collect();
    let story = format!("had spent {spent} of {burst} by {saved}, and got {} more", admitted.len());
    // A run refills less than one token, so only the documented request for each peer comes on top.
    if let Some(excess) = admitted.get(burst.saturating_sub(spent) + peers) {
        let peer = excess.peer + 1;
        return Some(format!("{story}; the first too many was [{}, peer {peer}]", excess.span));
    }
    let is_deprived = !later.is_empty() && 2 * admitted.len() < burst.saturating_sub(sent);
    is_deprived.then(|| format!("{story}: it has lost the rest"))
}

/// The later requests of a client, up to the first event that may rightly give it tokens.
fn checked(client: &SlowClient, history: &History) -> Vec<SlowRequest> {
    // A new member brings a full share.
    let guests = history.stays.iter().map(|stay| stay.start);
    let faults = history.troubles.iter().filter(|one| may_refill(one, history)).map(|one| one.from);
    let end = guests.chain(faults).filter(|start| *start >= client.saved).min();
    client.later.iter().filter(|one| end.is_none_or(|end| one.span.to < end)).copied().collect()
}

/// A damaged store may lack the checkpoint. A peer trusts its own clock until a majority has responded, which only a
/// liveness round ensures.
fn may_refill(trouble: &FaultPeriod, history: &History) -> bool {
    let is_round = || history.rounds.iter().any(|round| round.span.from == trouble.from);
    trouble.fault == Kind::Damage.name() || (trouble.fault == Kind::Clock.name() && !is_round())
}

/// The checked requests that a peer rejected after a crash of so many peers, itself among them.
fn rejections_after(crashed: usize, history: &History) -> usize {
    let count = |client: &SlowClient| {
        let rejected = checked(client, history).into_iter().filter(|one| one.status == 429);
        rejected.filter(|one| crashed_together(one, client.saved, history) == Some(crashed)).count()
    };
    history.slow_limits.clients.iter().map(count).sum()
}

/// How many peers were killed when the peer of a request last went down, if that was a crash after `saved`.
fn crashed_together(request: &SlowRequest, saved: Timestamp, history: &History) -> Option<usize> {
    let outages = &history.outages;
    let last = outages.iter().rfind(|one| one.peer == request.peer && one.from < request.span.from);
    let crash = last.filter(|one| !one.graceful && one.from >= saved)?;
    Some(outages.iter().filter(|one| one.from == crash.from).count())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Outage, Span};
    use crate::journal::{GuestMembership, Round};
    use crate::nemesis::KINDS;

    fn requests(count: usize, second: u64, status: u16) -> Vec<SlowRequest> {
        vec![SlowRequest { peer: 0, span: Span::from_seconds(second, second + 1), status }; count]
    }

    /// A client has spent some of its 36 tokens by second 20. One peer crashes at 30, and all at 50. It gets more after each.
    fn history(spent: usize, after_one: usize, after_all: usize) -> History {
        let outage = |(peer, second)| Outage {
            peer,
            from: Timestamp::second(second),
            to: Some(Timestamp::second(second + 1)),
            graceful: false,
        };
        let later = [
            requests(after_one, 40, 200),
            requests(1, 42, 429),
            requests(5, 50, 0),
            requests(after_all, 60, 200),
            requests(1, 62, 429),
        ];
        let outages = [(0, 30), (0, 50), (1, 50), (2, 50)].map(outage).into();
        let mut history = History { outages, ..History::default() };
        let (saved, later) = (Timestamp::second(20), later.concat());
        history.slow_limits.clients.push(SlowClient { sent: spent, spent, saved, later });
        history
    }

    fn fault(kind: Kind, second: u64) -> FaultPeriod {
        let Span { from, to } = Span::from_seconds(second, second + 1);
        FaultPeriod { from, to, fault: kind.name().to_owned(), ..FaultPeriod::default() }
    }

    fn finds(history: &History, words: &str) -> bool {
        check(history).iter().any(|text| text.contains(words))
    }

    #[test]
    fn all_crashes_together_give_at_most_one_request_for_each_peer() {
        for (spent, one, all) in [(36, 0, 0), (36, 2, 1), (39, 0, 3), (18, 21, 0)] {
            assert_eq!(check(&history(spent, one, all)), Vec::<String>::new());
        }
        for (spent, one, all) in [(36, 4, 0), (36, 0, 4), (36, 2, 2), (18, 22, 0)] {
            assert!(finds(&history(spent, one, all), "too many"), "{spent}, {one}, {all}");
        }
    }

    #[test]
    fn rejecting_everybody_is_a_violation() {
        assert_eq!(check(&history(18, 0, 9)), [""; 0]);
        assert!(finds(&history(18, 0, 8), "lost the rest"));
        let mut history = history(0, 0, 0);
        history.slow_limits.clients[0].sent = 3;
        assert!(finds(&history, "got only 0"));
    }

    #[test]
    fn a_run_needs_rejections_after_both_kinds_of_crash() {
        assert_eq!(check(&History::default()).len(), 2);
        let edited = |edit: fn(&mut History)| {
            let mut history = history(36, 0, 0);
            edit(&mut history);
            [finds(&history, "crash of one peer"), finds(&history, "crash of all peers")]
        };
        assert_eq!(edited(|it| it.outages[0].graceful = true), [true, false]);
        assert_eq!(edited(|it| it.outages[0].peer = 1), [true, false]);
        assert_eq!(edited(|it| it.outages[0].from = Timestamp::second(10)), [true, false]);
        assert_eq!(edited(|it| it.slow_limits.clients[0].later[0].status = 503), [true, false]);
        assert_eq!(edited(|it| it.outages.truncate(3)), [false, true]);
        assert_eq!(edited(|it| it.troubles.push(fault(Kind::Clock, 25))), [true, true]);
    }

    #[test]
    fn only_a_wrong_clock_or_damage_between_checkpoint_and_request_excuses() {
        for &(kind, name, _) in KINDS {
            for second in [10, 25, 45] {
                let history = History { troubles: vec![fault(kind, second)], ..history(36, 12, 0) };
                let excuses = second == 25 && matches!(kind, Kind::Clock | Kind::Damage);
                assert_eq!(finds(&history, "too many"), !excuses, "{name} at {second}");
            }
        }
    }

    #[test]
    fn a_wrong_clock_beside_a_healthy_majority_is_no_excuse() {
        let mut history = history(36, 12, 0);
        history.troubles.push(fault(Kind::Clock, 25));
        history.rounds.push(Round {
            fault: "clock:follower".parse().unwrap(),
            span: Span::from_seconds(25, 26),
            majority: vec![1, 2],
            unreachable: Vec::new(),
            writes: Vec::new(),
            looks: Vec::new(),
            recovered: true,
        });
        assert!(finds(&history, "too many"));
    }

    #[test]
    fn a_guest_may_bring_tokens() {
        for (second, excuses) in [(10, false), (25, true), (45, false)] {
            let Span { from: start, to: end } = Span::from_seconds(second, second + 1);
            let how = String::new();
            let stays = vec![GuestMembership { start, end, settled: None, how, problem: None }];
            assert_eq!(finds(&History { stays, ..history(36, 12, 0) }, "too many"), !excuses);
        }
    }

    #[test]
    fn mixed_releases_are_reported_as_not_checked() {
        let mut history = history(36, 12, 36);
        history.slow_limits.is_mixed = true;
        assert_eq!(check(&history), [""; 0]);
        assert!(summary(&history).contains("not checked"));
    }
}
