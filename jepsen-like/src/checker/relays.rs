//! `relays`: only its owner connects to a server, and other peers serve it while they can reach that owner.

use std::time::Duration;

use super::excuses::Tally;
use crate::history::{Loss, Outage, Span};
use crate::journal::{FaultPeriod, History, RelayPath};
use crate::nemesis::Kind;

/// The time that two peers have to reconnect. TCP may still be backing off when a fault ends.
const RECOVERY: Duration = Duration::from_secs(10);
/// The peers' heartbeats pass through this program, so they may take such a stall for a partition.
const STALL_MIN: Duration = Duration::from_secs(1);
/// The faults that separate running peers. A relay needs neither a quorum, nor a disk, nor the right time.
const SEPARATING: [Kind; 4] = [Kind::Partition, Kind::Link, Kind::Packets, Kind::Pause];

pub(crate) fn check(history: &History) -> Vec<String> {
    let relays = &history.relays;
    let mut wrong: Vec<_> =
        relays.breaches.iter().map(|(at, text)| format!("[{at}] {text}")).collect();
    if relays.paths.is_empty() {
        wrong.push("nothing was relayed: the run is inconclusive".to_owned());
    }
    for path in &relays.paths {
        let name = format!("from peer {} to the server of peer {}", path.peer + 1, path.owner + 1);
        if path.connections.is_empty() {
            wrong.push(format!("nothing was relayed {name}: the run is inconclusive"));
        }
        for (at, holder) in path.connections.iter().filter(|(_, holder)| *holder != path.owner) {
            wrong.push(format!("[{at}] a request {name} arrived from peer {}", holder + 1));
        }
        for loss in path.losses.iter().filter(|loss| !is_excused(loss, path, history)) {
            let Loss { start, end, reason, .. } = loss;
            wrong.push(format!("[{start} to {end}] a request {name} was lost: {reason}"));
        }
    }
    wrong
}

pub(crate) fn tally(history: &History) -> Tally {
    let mut tally = Tally::default();
    for path in &history.relays.paths {
        tally.judged += path.served + path.losses.len();
        tally.excused += path.losses.iter().filter(|loss| is_excused(loss, path, history)).count();
    }
    tally
}

fn is_excused(loss: &Loss, path: &RelayPath, history: &History) -> bool {
    let (since, ends) = (loss.start.before(RECOVERY), [path.peer, path.owner]);
    let is_recent = |from, to| from <= loss.end && since <= to;
    let is_down = |outage: &Outage| ends.contains(&outage.peer) && outage.overlaps(since, loss.end);
    let separates = |fault: &FaultPeriod| {
        is_recent(fault.from, fault.to)
            && SEPARATING.iter().any(|kind| kind.name() == fault.fault)
            && (fault.peers.is_empty() || fault.peers.iter().any(|peer| ends.contains(peer)))
    };
    let silences = |stall: &Span| is_recent(stall.from, stall.to) && stall.length() >= STALL_MIN;
    history.outages.iter().any(is_down)
        || history.troubles.iter().any(separates)
        || history.stalls.iter().any(silences)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    /// Peer 0 has relayed a request through peer 1, and lost one at each of these seconds.
    fn with_losses(seconds: &[u64]) -> History {
        let loss = |at| Loss { peer: 0, start: at, sent: None, end: at, reason: "503".to_owned() };
        let losses = seconds.iter().copied().map(Timestamp::second).map(loss).collect();
        let (mut history, connections) = (History::default(), vec![(Timestamp(0), 1)]);
        history.relays.paths.push(RelayPath { peer: 0, owner: 1, served: 1, connections, losses });
        history
    }

    #[test]
    fn a_run_without_a_relayed_connection_is_inconclusive() {
        let mut history = with_losses(&[]);
        assert_eq!(check(&history), [""; 0]);
        history.relays.paths[0].connections.clear();
        assert_eq!((check(&history).len(), check(&History::default()).len()), (1, 1));
    }

    #[test]
    fn no_outage_excuses_a_direct_connection_or_a_breach() {
        let mut history = with_losses(&[]);
        history.outages.push(Outage { peer: 1, from: Timestamp(0), to: None, graceful: false });
        history.relays.paths[0].connections.push((Timestamp(1), 0));
        history.relays.breaches.push((Timestamp(1), "a wrong response".to_owned()));
        assert_eq!(check(&history).len(), 2);
    }

    #[test]
    fn an_outage_of_either_end_excuses_losses_until_the_recovery() {
        let Span { from, to } = Span::from_seconds(20, 30);
        for (peer, excused) in [(0, 2), (1, 2), (2, 0)] {
            let mut history = with_losses(&[19, 20, 40, 41]);
            history.outages.push(Outage { peer, from, to: Some(to), graceful: false });
            assert_eq!(check(&history).len(), 4 - excused);
            assert_eq!(tally(&history), Tally { judged: 5, excused });
        }
    }

    #[test]
    fn only_a_fault_that_may_separate_the_ends_excuses_losses() {
        let Span { from, to } = Span::from_seconds(20, 30);
        for (kind, peers, violations) in [
            (Kind::Partition, vec![1], 2),
            (Kind::Packets, vec![], 2),
            (Kind::Partition, vec![2], 4),
            (Kind::Full, vec![1], 4),
        ] {
            let (mut history, fault) = (with_losses(&[19, 20, 40, 41]), kind.name().to_owned());
            history.troubles.push(FaultPeriod { from, to, fault, peers, ..FaultPeriod::default() });
            assert_eq!(check(&history).len(), violations, "{kind:?}");
        }
    }

    #[test]
    fn only_a_long_stall_excuses_a_loss() {
        for (length, violations) in [(STALL_MIN, 0), (STALL_MIN / 2, 1)] {
            let stalls = vec![Span { from: Timestamp(0), to: Timestamp(0).after(length) }];
            assert_eq!(check(&History { stalls, ..with_losses(&[1]) }).len(), violations);
        }
    }
}
