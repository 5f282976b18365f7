//! What `onNoQuorum: share` allows on top of a quota: an even share for each time that a peer has lost its quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::{Span, Timestamp};
use crate::journal::{Completion, History};
use crate::nemesis::Kind;
use crate::nemesis::lasting::{FLAP_INTERVAL, Impairment};
use crate::workload::budgets::LIMIT;

/// A peer admits its share after 2.5 s without a majority; this leaves room for its last contact before a fault.
const QUORUM_LOST_AFTER: Duration = Duration::from_secs(2);
/// How long peers may take to reconnect after a fault.
const RECONNECT_GRACE: Duration = Duration::from_secs(3);
/// Faults that keep peers from responding to each other. Those that end a process are outages.
const PARTITIONING: [Kind; 4] = [Kind::Partition, Kind::Link, Kind::Packets, Kind::Pause];

/// The times in which peers may have been without a quorum.
pub(super) struct Shares {
    peers: usize,
    /// In the order in which they began.
    separations: Vec<Separation>,
}

/// Some members are down, or may not reach the others.
struct Separation {
    span: Span,
    members: Vec<usize>,
    /// The start of the unbroken series of separations that it belongs to.
    series: Timestamp,
}

impl Shares {
    pub(super) fn new(history: &History) -> Self {
        let peers = history.plan.peers;
        let mut separations = Vec::new();
        let mut add = |from: Timestamp, to: Timestamp, members: &[usize]| {
            let span = Span { from, to: to.after(RECONNECT_GRACE) };
            separations.push(Separation { span, members: members.to_vec(), series: from });
        };
        for trouble in &history.troubles {
            if trouble.fault == Kind::Packets.name() {
                add(trouble.from, trouble.to, &(0..peers).collect::<Vec<_>>());
            } else if PARTITIONING.iter().any(|kind| kind.name() == trouble.fault) {
                add(trouble.from, trouble.to, &trouble.peers);
            }
        }
        // The trouble of such a round stands for its first cut.
        for round in history.rounds.iter().filter(|round| round.fault.harm == Impairment::Flap) {
            let minority: Vec<usize> =
                (0..peers).filter(|peer| !round.majority.contains(peer)).collect();
            let cuts = (1..).map(|cut| round.span.from.after(FLAP_INTERVAL * 2 * cut));
            for from in cuts.take_while(|from| *from < round.span.to) {
                add(from, from.after(FLAP_INTERVAL), &minority);
            }
        }
        for outage in &history.outages {
            add(outage.from, outage.to.unwrap_or(Timestamp(u64::MAX)), &[outage.peer]);
        }
        for stay in &history.stays {
            let (arrived, going) = stay.settled.unwrap_or((stay.end, stay.end));
            add(stay.start, arrived, &[peers]);
            add(going, stay.end, &[peers]);
        }
        separations.sort_by_key(|separation| separation.span.from);
        let mut series = Span::default();
        for separation in &mut separations {
            if separation.span.from > series.to {
                series.from = separation.span.from;
            }
            series.to = series.to.max(separation.span.to);
            separation.series = series.from;
        }
        Self { peers, separations }
    }

    /// How many of the tokens of one team may have been admitted without a quorum.
    pub(super) fn admitted(&self, completions: &[&Completion]) -> usize {
        let mut admitted = 0;
        for separation in &self.separations {
            let lost = separation.span.from.max(separation.series.after(QUORUM_LOST_AFTER));
            for peer in 0..self.peers {
                let alone = completions.iter().filter(|one| {
                    one.peer == peer
                        && lost <= one.end
                        && one.start <= separation.span.to
                        && self.may_lack_quorum(one)
                });
                admitted += alone.map(|one| one.tokens()).sum::<usize>().min(LIMIT / self.peers);
            }
        }
        admitted
    }

    /// Its peer was separated, or so many others that no majority was left.
    fn may_lack_quorum(&self, one: &Completion) -> bool {
        let during = self
            .separations
            .iter()
            .filter(|other| other.span.from <= one.end && one.start <= other.span.to);
        let separated: BTreeSet<usize> =
            during.flat_map(|other| other.members.iter().copied()).collect();
        separated.contains(&one.peer) || separated.len() > self.peers / 2
    }
}
