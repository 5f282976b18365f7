//! `traffic`: a request may fail only if the harness has taken its peer down while the request was in flight.

use std::time::Duration;

use super::excuses::Tally;
use crate::history::{Loss, Outage, Span};
use crate::workload::traffic::RESPONSE_TIMEOUT;

/// A request sent this shortly before its peer's shutdown may not have arrived.
const IN_FLIGHT_GRACE: Duration = Duration::from_millis(50);

/// What is wrong: requests that were lost without an excuse, and peers that never answered.
pub(crate) fn check(
    answered: &[u64],
    losses: &[Loss],
    outages: &[Outage],
    stalls: &[Span],
) -> Vec<String> {
    let mut wrong = Vec::new();
    for (peer, &count) in answered.iter().enumerate() {
        if count == 0 {
            wrong.push(format!("peer {} responded to no request", peer + 1));
        }
    }
    for loss in losses.iter().filter(|loss| !excused(loss, outages, stalls)) {
        wrong.push(format!(
            "[{} to {}] a request was lost at peer {}, which was up: {}",
            loss.start,
            loss.end,
            loss.peer + 1,
            loss.reason
        ));
    }
    wrong
}

/// All requests, and those that were lost with an excuse.
pub(crate) fn tally(
    answered: &[u64],
    losses: &[Loss],
    outages: &[Outage],
    stalls: &[Span],
) -> Tally {
    let answered = usize::try_from(answered.iter().sum::<u64>()).unwrap_or(usize::MAX);
    let excused = losses.iter().filter(|loss| excused(loss, outages, stalls)).count();
    Tally { judged: answered.saturating_add(losses.len()), excused }
}

pub(crate) fn excused(loss: &Loss, outages: &[Outage], stalls: &[Span]) -> bool {
    let down = |outage: &Outage| {
        // Who is asked to end finishes what is under way.
        let early = |sent| outage.from.since(sent) > IN_FLIGHT_GRACE;
        let accepted = outage.graceful && loss.sent.is_some_and(early);
        outage.peer == loss.peer && outage.overlaps(loss.start, loss.end) && !accepted
    };
    harness_stalled(loss, stalls) || outages.iter().any(down)
}

/// Whether the request timed out while the harness, which is also its upstream, was stalled for most of the time.
fn harness_stalled(loss: &Loss, stalls: &[Span]) -> bool {
    let allowed = Span { from: loss.start, to: loss.start.after(RESPONSE_TIMEOUT) };
    loss.end >= allowed.to && allowed.covered(stalls) > RESPONSE_TIMEOUT / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    fn loss(peer: usize, start: u64, end: u64) -> Loss {
        let (start, end) = (Timestamp(start), Timestamp(end));
        Loss { peer, start, sent: Some(start), end, reason: "reset".to_owned() }
    }

    const OUTAGES: [Outage; 2] = [
        Outage { peer: 0, from: Timestamp(10), to: Some(Timestamp(20)), graceful: false },
        Outage { peer: 1, from: Timestamp(30), to: None, graceful: false },
    ];

    #[test]
    fn losses_at_a_peer_that_is_down_are_excused() {
        // Under way when it was killed; begun before it listened again; while it is still down.
        let losses = [loss(0, 5, 10), loss(0, 12, 14), loss(0, 20, 25), loss(1, 40, 41)];
        assert_eq!(check(&[1, 1], &losses, &OUTAGES, &[]), Vec::<String>::new());
    }

    #[test]
    fn losses_at_a_peer_that_is_up_are_found() {
        // Before, after, at the other peer.
        for lost in [loss(0, 5, 9), loss(0, 21, 25), loss(1, 12, 14)] {
            let wrong = check(&[1, 1], &[lost], &OUTAGES, &[]);
            assert_eq!(wrong.len(), 1, "{wrong:?}");
            assert!(wrong[0].contains("which was up: reset"), "{wrong:?}");
        }
    }

    #[test]
    fn a_request_that_was_under_way_when_its_peer_was_asked_to_end_is_not_excused() {
        let (from, to) = (Timestamp(1_000_000), Some(Timestamp(2_000_000)));
        let outages = [Outage { peer: 0, from, to, graceful: true }];
        let lost = |start| check(&[1], &[loss(0, start, 1_100_000)], &outages, &[]).len();
        assert_eq!((lost(900_000), lost(990_000), lost(1_050_000)), (1, 0, 0));
        let never_sent = Loss { sent: None, ..loss(0, 900_000, 1_100_000) };
        assert_eq!(check(&[1], &[never_sent], &outages, &[]).len(), 0);
    }

    #[test]
    fn a_timeout_is_excused_only_by_a_recorded_stall() {
        let lost = |seconds: u64, stalls| {
            check(&[1], &[loss(0, 0, seconds * 1_000_000)], &[], stalls).len()
        };
        let (long, short, late) =
            ([Span::from_seconds(1, 7)], [Span::from_seconds(1, 5)], [Span::from_seconds(9, 20)]);
        assert_eq!((lost(10, &long), lost(20, &long)), (0, 0));
        assert_eq!((lost(20, &[]), lost(10, &short), lost(20, &late)), (1, 1, 1));
        assert_eq!(lost(8, &long), 1, "it failed before its timeout");
    }

    #[test]
    fn excused_losses_are_counted() {
        let found = tally(&[2, 3], &[loss(0, 12, 14), loss(0, 21, 25)], &OUTAGES, &[]);
        assert_eq!(found, Tally { judged: 7, excused: 1 });
    }

    #[test]
    fn a_peer_without_answers_is_found() {
        assert_eq!(check(&[1, 0], &[], &OUTAGES, &[]), ["peer 2 responded to no request"]);
    }
}
