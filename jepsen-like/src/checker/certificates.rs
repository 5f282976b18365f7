//! `certificates`: each name gets one certificate, and one more for each renewal; every peer serves the newest, promptly,
//! and never goes back.

use crate::history::Outage;
use crate::journal::{Deadline, History, Name, Served};

/// What is wrong.
pub(crate) fn check(history: &History) -> Vec<String> {
    let (names, mut wrong) = (&history.certificates.names, Vec::new());
    if names.values().all(|known| known.renewals == 0) {
        wrong.push("no certificate was renewed: the run is inconclusive".to_owned());
    }
    for (name, known) in names {
        let peers =
            (0..history.plan.peers).filter_map(|peer| served(known, peer, &history.outages));
        wrong.extend(issued(known).into_iter().chain(peers).map(|text| format!("{name}: {text}")));
    }
    for Deadline { name, span, late } in &history.certificates.deadlines {
        if let Some(peer) = late.last() {
            wrong.push(format!("[{span}] {name}: peer {} did not serve it in time", peer + 1));
        }
    }
    wrong
}

fn issued(known: &Name) -> Option<String> {
    let Name { renewals, renewals_unknown, .. } = known;
    let count = known.issued.len();
    (!(1 + renewals..=1 + renewals + renewals_unknown).contains(&count)).then(|| {
        format!("{count} certificates were issued, with {renewals} renewals acknowledged and {renewals_unknown} unknown")
    })
}

fn served(known: &Name, peer: usize, outages: &[Outage]) -> Option<String> {
    let age =
        |served: &Served| known.issued.iter().position(|serial| Some(*serial) == served.serial);
    let own = || known.served.iter().filter(|served| served.peer == peer);
    for (before, now) in own().zip(own().skip(1)) {
        // A peer that starts may know less than it did.
        let fresh =
            |outage: &Outage| outage.peer == peer && outage.overlaps(before.span.from, now.span.to);
        if age(now) < age(before) && !outages.iter().any(fresh) {
            return Some(format!(
                "[{}] peer {} went back to an older certificate, or to none",
                now.span,
                peer + 1
            ));
        }
    }
    let last = known.at(peer).and_then(|served| served.serial);
    (last.as_ref() != known.issued.last())
        .then(|| format!("peer {} does not serve the newest certificate at the end", peer + 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Span, Timestamp};

    fn served(peer: usize, second: u64, serial: Option<u64>) -> Served {
        Served { peer, span: Span::from_seconds(second, second), serial }
    }

    /// Two names with one renewal each; `change` is applied to `b`.
    fn history(change: impl FnOnce(&mut Name)) -> History {
        let all = |second, serial| (0..3).map(move |peer| served(peer, second, serial));
        let served = all(1, None).chain(all(2, Some(7))).chain(all(3, Some(5))).collect();
        let good = Name { renewals: 1, renewals_unknown: 0, issued: vec![7, 5], served };
        let mut changed = good.clone();
        change(&mut changed);
        let mut history = History::default();
        history.certificates.names = [("a".to_owned(), good), ("b".to_owned(), changed)].into();
        history
    }

    #[track_caller]
    fn finds(history: &History, text: &str) {
        let wrong = check(history);
        assert!(wrong.len() == 1 && wrong[0].contains(text), "{wrong:?}");
    }

    #[test]
    fn each_name_is_issued_once_for_each_order() {
        assert_eq!(check(&history(|_| {})), Vec::<String>::new());
        finds(&history(|name| name.renewals = 0), "b: 2 certificates were issued, with 0 renewals");
        finds(&history(|name| name.renewals = 2), "b: 2 certificates were issued, with 2 renewals");
        let unknown = history(|name| (name.renewals, name.renewals_unknown) = (0, 1));
        assert_eq!(check(&unknown), Vec::<String>::new());
        finds(&History::default(), "is inconclusive");
    }

    #[test]
    fn every_peer_ends_with_the_newest_certificate() {
        finds(&history(|name| name.served.truncate(8)), "b: peer 3 does not serve the newest");
    }

    #[test]
    fn only_a_restart_lets_a_peer_go_back() {
        for serial in [None, Some(7)] {
            let back =
                history(|name| name.served.extend([served(1, 6, serial), served(1, 7, Some(5))]));
            finds(&back, "peer 2 went back");
            let (from, to) = (Timestamp::second(4), Some(Timestamp::second(5)));
            let outages = vec![Outage { peer: 1, from, to, graceful: false }];
            assert_eq!(check(&History { outages, ..back }), Vec::<String>::new());
        }
    }

    #[test]
    fn a_certificate_that_comes_late_is_found() {
        let mut history = history(|_| {});
        let deadline =
            |late| Deadline { name: "b".to_owned(), span: Span::from_seconds(1, 31), late };
        history.certificates.deadlines = vec![deadline(Vec::new()), deadline(vec![0, 1])];
        finds(&history, "b: peer 2 did not serve it in time");
    }
}
