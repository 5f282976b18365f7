//! `sessions`: every request of a sticky session reaches the server of its first request, through any peer and under any
//! clock fault.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::excuses::Tally;
use crate::history::{Outage, Timestamp};
use crate::journal::{FaultPeriod, History, LearnedSession, SessionRequest};
use crate::nemesis::Kind;
use crate::workload::sessions::{SESSIONS, TRANSIENT_PREFIX};

/// A peer that dies so soon after it has learned a session may come back without it.
const DURABLE_AFTER: Duration = Duration::from_secs(1);
/// It has so long to learn it again.
const RELEARN_MAX: Duration = Duration::from_secs(30);

/// What is wrong: for each session the first visit that went elsewhere.
pub(crate) fn check(history: &History) -> Vec<String> {
    let mut homes: BTreeMap<usize, &SessionRequest> = BTreeMap::new();
    let (mut wrong, mut moved, mut returned) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for visit in judged(history) {
        let first = *homes.entry(visit.session).or_insert(visit);
        // Its server is removed now and then, and the session has to move.
        if first.server.starts_with(TRANSIENT_PREFIX) {
            continue;
        }
        if first.peer != visit.peer {
            returned.insert(visit.session);
        }
        if first.server != visit.server && moved.insert(visit.session) {
            wrong.push(format!(
                "[{} to {}, peer {}] session {} of {} was routed to {}",
                visit.start,
                visit.end,
                visit.peer + 1,
                visit.session,
                first.server,
                visit.server
            ));
        }
    }
    if returned.range(..SESSIONS).next().is_none() {
        wrong.push("no session returned through another peer: the run is inconclusive".to_owned());
    }
    if returned.range(SESSIONS..).next().is_none() {
        wrong.push("no session that began during the run returned through another peer".to_owned());
    }
    wrong
}

/// All visits, and those that a restart of their peer has excused.
pub(crate) fn tally(history: &History) -> Tally {
    Tally { judged: history.visits.len(), excused: history.visits.len() - judged(history).count() }
}

fn judged(history: &History) -> impl Iterator<Item = &SessionRequest> {
    let learned: BTreeMap<usize, &LearnedSession> =
        history.learned.iter().map(|one| (one.session, one)).collect();
    history.visits.iter().filter(move |visit| {
        let Some(learned) = learned.get(&visit.session) else {
            // The last one may never have been shared.
            return visit.session < SESSIONS;
        };
        !may_be_unknown(learned, visit, history)
    })
}

/// Whether the peer of a visit may have lost the session with its process, or with its data.
fn may_be_unknown(learned: &LearnedSession, visit: &SessionRequest, history: &History) -> bool {
    let mut outages = history.outages.iter().filter(|outage| outage.peer == visit.peer);
    if visit.start <= learned.span.to {
        return outages.any(|outage| outage.overlaps(learned.span.from, learned.span.to));
    }
    let durable = learned.span.to.after(DURABLE_AFTER);
    let lost = |from: Timestamp, to: Timestamp| {
        from <= durable && learned.span.from <= to && visit.start <= to.after(RELEARN_MAX)
    };
    let restarted = |outage: &Outage| lost(outage.from, outage.to.unwrap_or(visit.start));
    let put_back = |trouble: &FaultPeriod| {
        trouble.fault == Kind::Copy.name()
            && trouble.peers == [visit.peer]
            && lost(trouble.from, trouble.to)
    };
    outages.any(restarted) || history.troubles.iter().any(put_back)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Span;

    const NEW: usize = SESSIONS;

    fn visit(session: usize, peer: usize, second: u64, server: &str) -> SessionRequest {
        let (start, end) = (Timestamp::second(second), Timestamp::second(second));
        SessionRequest { session, peer, start, end, server: server.to_owned() }
    }

    /// Session 1 is there from the start, and the new one is learned at peer 0 from second 10 to 14. Both are at `a`.
    fn history(more: SessionRequest) -> History {
        let mut visits = vec![visit(1, 0, 1, "a"), visit(1, 1, 2, "a"), visit(NEW, 0, 10, "a")];
        visits.extend([visit(NEW, 2, 15, "a"), visit(NEW, 0, 90, "a"), more]);
        visits.sort_by_key(|visit| visit.start);
        let learned =
            vec![LearnedSession { session: NEW, peer: 0, span: Span::from_seconds(10, 14) }];
        History { visits, learned, ..History::default() }
    }

    fn restarted(peer: usize, second: u64, more: SessionRequest) -> History {
        let (from, to) = (Timestamp::second(second), Some(Timestamp::second(second + 1)));
        History { outages: vec![Outage { peer, from, to, graceful: false }], ..history(more) }
    }

    #[test]
    fn sessions_stay_where_they_are() {
        assert_eq!(check(&history(visit(1, 2, 30, "a"))), Vec::<String>::new());
        for moved in [visit(1, 2, 30, "b"), visit(NEW, 0, 12, "b"), visit(NEW, 1, 30, "passing-4")]
        {
            let wrong = check(&history(moved));
            assert!(wrong.len() == 1 && wrong[0].contains("of a was routed to"), "{wrong:?}");
        }
    }

    #[test]
    fn a_wrong_clock_excuses_nothing() {
        let leap = FaultPeriod {
            to: Timestamp::second(40),
            fault: "clock".to_owned(),
            peers: vec![2],
            ..FaultPeriod::default()
        };
        assert_eq!(
            check(&History { troubles: vec![leap], ..history(visit(1, 2, 30, "b")) }).len(),
            1
        );
    }

    #[test]
    fn a_restart_excuses_only_new_sessions_at_that_peer_and_not_for_long() {
        let found = |peer, second, more| check(&restarted(peer, second, more)).len();
        assert_eq!(found(0, 11, visit(NEW, 0, 13, "b")), 0);
        assert_eq!(found(1, 11, visit(NEW, 0, 13, "b")), 1);
        assert_eq!(found(1, 15, visit(NEW, 1, 20, "b")), 0);
        assert_eq!(found(1, 15, visit(NEW, 1, 47, "b")), 1);
        assert_eq!(found(1, 16, visit(NEW, 1, 20, "b")), 1);
        assert_eq!(found(1, 15, visit(1, 1, 20, "b")), 1);
        assert_eq!(
            tally(&restarted(1, 15, visit(NEW, 1, 20, "b"))),
            Tally { judged: 6, excused: 1 }
        );
    }

    #[test]
    fn a_run_without_returning_sessions_shows_nothing() {
        assert_eq!(check(&History::default()).len(), 2);
        let never_shared = History { learned: Vec::new(), ..history(visit(1, 2, 30, "a")) };
        assert!(check(&never_shared)[0].contains("began during the run"));
    }
}
