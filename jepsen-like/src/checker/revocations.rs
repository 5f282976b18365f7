//! `purges` and `logouts`: after the acknowledgement, no peer serves the old page or admits the session.

use std::time::Duration;

use super::excuses::Tally;
use crate::history::Span;
use crate::journal::{FaultPeriod, RevocationResults, Survivor};

/// The time that a peer has to catch up after a fault.
const RECOVERY: Duration = Duration::from_secs(5);

/// A peer that the acknowledgement does not vouch for may have been cut off then, and be cut off still or again.
fn is_excused(survivor: &Survivor, troubles: &[FaultPeriod]) -> bool {
    let is_troubled = |span: Span| {
        troubles
            .iter()
            .any(|trouble| trouble.from <= span.to && span.from <= trouble.to.after(RECOVERY))
    };
    !survivor.is_vouched && is_troubled(survivor.revoked) && is_troubled(survivor.used)
}

pub(crate) fn check(seen: &RevocationResults, troubles: &[FaultPeriod]) -> Vec<String> {
    let wrong = seen.survivors.iter().filter(|survivor| !is_excused(survivor, troubles)).map(
        |Survivor { peer, revoked, used, .. }| {
            format!(
                "[{}] peer {} has honored what was revoked at {}",
                used.from,
                peer + 1,
                revoked.to
            )
        },
    );
    let inconclusive = (seen.effective == 0).then(|| {
        "nothing was revoked that had worked at all peers: the run is inconclusive".to_owned()
    });
    wrong.chain(inconclusive).collect()
}

pub(crate) fn tally(seen: &RevocationResults, troubles: &[FaultPeriod]) -> Tally {
    Tally {
        judged: seen.tried,
        excused: seen.survivors.iter().filter(|survivor| is_excused(survivor, troubles)).count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    #[test]
    fn only_a_peer_that_may_have_been_cut_off_both_times_is_excused() {
        let troubles = [FaultPeriod {
            from: Timestamp::second(10),
            to: Timestamp::second(20),
            ..FaultPeriod::default()
        }];
        for (revoked, used, is_vouched, expected) in
            [(11, 12, false, 0), (11, 12, true, 1), (1, 12, false, 1), (11, 30, false, 1)]
        {
            let survivor = Survivor {
                peer: 0,
                revoked: Span::from_seconds(revoked, revoked),
                used: Span::from_seconds(used, used),
                is_vouched,
            };
            let seen = RevocationResults { effective: 1, tried: 1, survivors: vec![survivor] };
            assert_eq!(check(&seen, &troubles).len(), expected, "{revoked} {used} {is_vouched}");
        }
        assert!(check(&RevocationResults::default(), &[])[0].contains("inconclusive"));
    }
}
