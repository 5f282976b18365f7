//! `reloads`: a peer that is up accepts each reload, keeps its connections, and applies the file to their next requests.

use super::excuses::Tally;
use super::traffic;
use crate::journal::{History, Reload};

pub(crate) fn check(history: &History) -> Vec<String> {
    let reloads = &history.reloads;
    let mut wrong = traffic::check(&[], &reloads.failures, &history.absences(), &history.stalls);
    for &Reload { peer, at, was_active, is_active } in &reloads.acknowledged {
        if was_active {
            wrong.push(format!("[{at}] peer {} trusted an address before its file did", peer + 1));
        }
        if !is_active {
            wrong.push(format!("[{at}] peer {} acknowledged a reload without effect", peer + 1));
        }
    }
    for peer in 0..history.plan.peers {
        if !reloads.acknowledged.iter().any(|reload| reload.peer == peer) {
            wrong.push(format!("peer {} never reloaded: the run is inconclusive", peer + 1));
        }
    }
    wrong
}

pub(crate) fn tally(history: &History) -> Tally {
    let acknowledged = [history.reloads.acknowledged.len() as u64];
    traffic::tally(&acknowledged, &history.reloads.failures, &history.absences(), &history.stalls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Loss, Outage, Timestamp};

    const DOWN: Outage = Outage { peer: 0, from: Timestamp(0), to: None, graceful: true };

    fn good() -> History {
        let mut history = History::default();
        let reload = |peer| Reload { peer, at: Timestamp(1), was_active: false, is_active: true };
        history.plan.peers = 3;
        history.reloads.acknowledged = (0..3).map(reload).collect();
        history
    }

    #[test]
    fn every_peer_must_have_reloaded() {
        let mut history = good();
        assert_eq!(check(&history), [""; 0]);
        history.reloads.acknowledged.pop();
        assert_eq!(check(&history), ["peer 3 never reloaded: the run is inconclusive"]);
    }

    #[test]
    fn no_outage_excuses_a_reload_that_changes_nothing() {
        for is_active in [false, true] {
            let mut history = History { outages: vec![DOWN], ..good() };
            let reload = Reload { peer: 0, at: Timestamp(2), was_active: is_active, is_active };
            history.reloads.acknowledged.push(reload);
            assert_eq!(check(&history).len(), 1);
        }
    }

    #[test]
    fn a_reload_may_fail_only_at_a_peer_that_is_down() {
        let mut history = History { outages: vec![DOWN], ..good() };
        let (start, end) = (Timestamp(1), Timestamp(2));
        let failure = |peer| Loss { peer, start, sent: None, end, reason: "409".to_owned() };
        history.reloads.failures = vec![failure(0), failure(1)];
        assert_eq!(check(&history).len(), 1);
        assert_eq!(tally(&history), Tally { judged: 5, excused: 1 });
    }
}
