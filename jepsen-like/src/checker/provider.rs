//! `provider`: the published version never decreases during the life of a peer's process, and it advances on every peer of a
//! healthy majority.

use std::collections::BTreeMap;
use std::time::Duration;

use super::liveness;
use crate::history::{Outage, Span};
use crate::journal::{History, VersionChange};

/// Longest time without a new version; the source has ten a second.
const GAP_MAX: Duration = Duration::from_secs(10);

/// What is wrong.
pub(crate) fn check(seen: &[VersionChange], outages: &[Outage]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut last: BTreeMap<usize, &VersionChange> = BTreeMap::new();
    for now in seen {
        let Some(before) = last.insert(now.peer, now) else { continue };
        // A peer that starts may know less than it did.
        let fresh =
            |outage: &Outage| outage.peer == now.peer && outage.overlaps(before.start, now.end);
        if now.version < before.version && !outages.iter().any(fresh) {
            wrong.push(format!(
                "[{} to {}] peer {} has gone back from version {} to {}",
                now.start,
                now.end,
                now.peer + 1,
                before.version,
                now.version
            ));
        }
    }
    if last.is_empty() {
        wrong.push("no peer has shown what the provider publishes".to_owned());
    }
    wrong
}

/// Where the version did not rise: in calm phases, and at the majority of a liveness round after the failover.
pub(crate) fn check_progress(history: &History) -> Vec<String> {
    let calms = history.calms.iter().map(|calm| (calm.span, (0..history.plan.peers).collect()));
    let rounds =
        history.rounds.iter().map(|round| (liveness::steady(round), round.majority.clone()));
    let mut wrong = Vec::new();
    for (span, peers) in calms.chain(rounds) {
        for peer in peers {
            let rises = history.seen.iter().filter(|seen| seen.peer == peer).map(|seen| seen.end);
            let too_long = |gap: &Span| *gap == span || gap.length() > GAP_MAX;
            if let Some(gap) = span.gaps(rises).into_iter().find(too_long) {
                wrong.push(format!("[{gap}] the version did not rise at peer {}", peer + 1));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;
    use crate::journal::Calm;

    fn seen(peer: usize, at: u64, version: u64) -> VersionChange {
        VersionChange { peer, start: Timestamp(at), end: Timestamp(at + 1), version }
    }

    #[test]
    fn the_version_rises_at_every_peer_in_a_calm_phase() {
        let found = |to, last: &[u64]| {
            let rise = |peer, second: u64| seen(peer, second * 1_000_000, second);
            let others = (0..40).flat_map(|second| [rise(0, second), rise(1, second)]);
            let seen = others.chain(last.iter().map(|second| rise(2, *second))).collect();
            let calms = vec![Calm { span: Span::from_seconds(10, to), recovered: true }];
            check_progress(&History { seen, calms, ..History::default() })
        };
        assert_eq!(found(20, &[15]), Vec::<String>::new());
        assert_eq!(
            found(20, &[9, 21]),
            ["[10.000s to 20.000s] the version did not rise at peer 3"]
        );
        assert!(found(30, &[15])[0].contains("15.000s to 30.000s"));
    }

    #[test]
    fn a_version_that_goes_back_is_found_unless_the_peer_is_new() {
        let good = [seen(0, 10, 3), seen(1, 11, 2), seen(0, 20, 5), seen(1, 21, 5)];
        assert_eq!(check(&good, &[]), Vec::<String>::new());
        let back = [seen(0, 10, 3), seen(0, 20, 2)];
        assert!(check(&back, &[])[0].contains("from version 3 to 2"));
        let outage =
            Outage { peer: 0, from: Timestamp(12), to: Some(Timestamp(15)), graceful: false };
        assert_eq!(check(&back, &[outage]), Vec::<String>::new());
        assert_eq!(check(&[], &[]).len(), 1);
    }
}
