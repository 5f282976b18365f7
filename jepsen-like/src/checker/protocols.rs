//! `protocols`: the rules of `traffic` hold for each protocol. `resumption`: every peer resumes the TLS sessions of every other.

use super::excuses::Tally;
use super::traffic;
use crate::journal::{FaultPeriod, History};
use crate::nemesis::Kind;
use crate::workload::protocols::{Handshake, OfferedTicket, Protocol};

pub(crate) fn check(history: &History) -> Vec<String> {
    let absences = history.absences();
    let mut wrong = Vec::new();
    for protocol in Protocol::ALL {
        let Some(seen) = history.protocols.get(&protocol) else {
            wrong.push(format!("{} was not used: the run is inconclusive", protocol.name()));
            continue;
        };
        let found = traffic::check(&seen.served, &seen.losses, &absences, &history.stalls);
        wrong.extend(found.into_iter().map(|text| format!("{}: {text}", protocol.name())));
    }
    wrong
}

pub(crate) fn check_resumption(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    for (protocol, seen) in &history.protocols {
        let name = protocol.name();
        let rejected = seen.tickets.iter().filter(|ticket| !ticket.is_resumed);
        for ticket in rejected.filter(|ticket| !is_excused(ticket, &history.troubles)) {
            let [issued, offered] = [ticket.issued, ticket.offered]
                .map(|it| format!("[{}, peer {}]", it.span, it.peer + 1));
            wrong.push(format!(
                "a session of {name} was not resumed: {issued} issued a ticket / {offered} made a full handshake"
            ));
        }
        for peer in 0..history.plan.peers {
            let mut here = seen.tickets.iter().filter(|ticket| ticket.offered.peer == peer);
            if !here.any(|ticket| ticket.is_resumed && ticket.issued.peer != peer) {
                wrong.push(format!("peer {} resumed no {name} session of another peer", peer + 1));
            }
        }
    }
    wrong
}

pub(crate) fn tallies(history: &History) -> Vec<(&'static str, Tally)> {
    let absences = history.absences();
    let (mut tallies, mut resumption) = (Vec::new(), Tally::default());
    for (protocol, seen) in &history.protocols {
        let tally = traffic::tally(&seen.served, &seen.losses, &absences, &history.stalls);
        tallies.push((protocol.name(), tally));
        let rejected = seen.tickets.iter().filter(|ticket| !ticket.is_resumed);
        resumption.judged += seen.tickets.len();
        resumption.excused += rejected.filter(|it| is_excused(it, &history.troubles)).count();
    }
    tallies.push(("resumption", resumption));
    tallies
}

/// A peer whose store is damaged may have lost the keys, until it has rejoined.
fn is_excused(ticket: &OfferedTicket, faults: &[FaultPeriod]) -> bool {
    let is_damaged = |Handshake { peer, span }: Handshake| {
        let mut damages = faults.iter().filter(|fault| fault.fault == Kind::Damage.name());
        damages.any(|it| it.peers.contains(&peer) && it.from <= span.to && span.from <= it.to)
    };
    is_damaged(ticket.issued) || is_damaged(ticket.offered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Loss, Outage, Span, Timestamp};
    use crate::workload::protocols::ProtocolResults;

    fn ticket(issuer: usize, peer: usize, second: u64, is_resumed: bool) -> OfferedTicket {
        let handshake = |peer, second| Handshake { peer, span: Span::from_seconds(second, second) };
        let (issued, offered) = (handshake(issuer, second), handshake(peer, second + 1));
        OfferedTicket { issued, offered, is_resumed }
    }

    /// A valid history, in which the first peer is down from 10 s to 20 s, with a change to the results of HTTP/3.
    fn history(change: impl FnOnce(&mut ProtocolResults)) -> History {
        let tickets = (0..3).map(|peer| ticket((peer + 1) % 3, peer, 1, true)).collect();
        let results = ProtocolResults { served: vec![1; 3], tickets, ..ProtocolResults::default() };
        let (from, to) = (Timestamp::second(10), Some(Timestamp::second(20)));
        let mut history = History {
            protocols: Protocol::ALL.map(|protocol| (protocol, results.clone())).into(),
            outages: vec![Outage { peer: 0, from, to, graceful: false }],
            ..History::default()
        };
        change(history.protocols.get_mut(&Protocol::Http3).unwrap());
        history
    }

    #[test]
    fn a_stream_may_break_only_with_its_peer() {
        let lost = |peer| {
            let at = Timestamp::second(15);
            let loss = Loss { peer, start: at, sent: None, end: at, reason: "reset".to_owned() };
            check(&history(|results| results.losses.push(loss)))
        };
        assert_eq!(lost(0), Vec::<String>::new());
        assert!(
            lost(1)[0].starts_with("HTTP/3: [15.000s to 15.000s] a request was lost at peer 2")
        );
        assert_eq!(check(&History::default()).len(), Protocol::ALL.len());
    }

    #[test]
    fn only_a_damaged_store_excuses_a_full_handshake() {
        let (from, to, fault) = (Timestamp::second(10), Timestamp::second(16), "damage".to_owned());
        let damage = FaultPeriod { from, to, fault, peers: vec![0], ..FaultPeriod::default() };
        let rejected = |issuer, peer, second| {
            let ticket = ticket(issuer, peer, second, false);
            let history = history(|results| results.tickets.push(ticket));
            check_resumption(&History { troubles: vec![damage.clone()], ..history }).len()
        };
        assert_eq!((rejected(0, 1, 15), rejected(1, 0, 15)), (0, 0));
        assert_eq!((rejected(1, 2, 15), rejected(0, 1, 17), rejected(0, 1, 9)), (1, 1, 1));
    }

    #[test]
    fn a_peer_that_resumes_only_its_own_sessions_is_found() {
        let wrong = check_resumption(&history(|results| results.tickets[2].issued.peer = 2));
        assert_eq!(wrong, ["peer 3 resumed no HTTP/3 session of another peer"]);
    }
}
