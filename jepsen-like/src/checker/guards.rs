//! `plugin` and `firewall`: no request bypasses the middleware under any fault, and a running peer handles each one
//! correctly.

use super::traffic;
use crate::history::{Outage, Span};
use crate::journal::GuardResults;
use crate::workload::guards::Guard;

/// What is wrong: what reached the server and should not, and what `traffic` would say of these requests.
pub(crate) fn check(
    guard: Guard,
    seen: &GuardResults,
    outages: &[Outage],
    stalls: &[Span],
) -> Vec<String> {
    let mut wrong: Vec<String> =
        seen.breaches.iter().map(|(at, what)| format!("[{at}] the server got {what}")).collect();
    wrong.extend(traffic::check(&seen.served, &seen.losses, outages, stalls));
    if guard == Guard::Firewall && seen.refused.contains(&0) {
        wrong.push("a peer rejected no request: the run is inconclusive".to_owned());
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Loss, Timestamp};

    const DOWN: [Outage; 1] = [Outage { peer: 0, from: Timestamp(0), to: None, graceful: false }];

    fn good() -> GuardResults {
        GuardResults { served: vec![1; 3], refused: vec![1; 3], ..GuardResults::default() }
    }

    #[test]
    fn no_outage_excuses_a_breach() {
        let seen = GuardResults { breaches: vec![(Timestamp(1), "`/1`".to_owned())], ..good() };
        for guard in [Guard::Plugin, Guard::Firewall] {
            assert_eq!(check(guard, &good(), &DOWN, &[]), [""; 0]);
            assert_eq!(check(guard, &seen, &DOWN, &[]), ["[0.000s] the server got `/1`"]);
        }
    }

    #[test]
    fn harmless_requests_are_served_by_a_peer_that_is_up() {
        let reason = "answered 403".to_owned();
        let loss = Loss { peer: 0, start: Timestamp(1), sent: None, end: Timestamp(2), reason };
        let seen = GuardResults { losses: vec![loss], ..good() };
        assert_eq!(check(Guard::Firewall, &seen, &[], &[]).len(), 1);
        assert_eq!(check(Guard::Firewall, &seen, &DOWN, &[]).len(), 0);
    }

    #[test]
    fn a_peer_that_served_or_refused_nothing_is_found() {
        assert_eq!(
            check(Guard::Plugin, &GuardResults { served: vec![1, 0, 1], ..good() }, &[], &[]).len(),
            1
        );
        assert_eq!(
            check(Guard::Firewall, &GuardResults { refused: vec![1, 0, 1], ..good() }, &[], &[])
                .len(),
            1
        );
    }
}
