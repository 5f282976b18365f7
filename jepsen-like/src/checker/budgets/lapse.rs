//! Finds when a cluster may lose the usage of a `share` quota: one peer loses its in-memory state while another is down or
//! unreachable.

use crate::history::Timestamp;
use crate::journal::{Completion, History};
use crate::nemesis::Kind;
use crate::workload::budgets::{CATCH_UP, CHECKPOINT_MAX};

/// The faults that keep running peers from reaching each other.
const PARTITIONING: [Kind; 4] = [Kind::Partition, Kind::Link, Kind::Packets, Kind::Pause];
const NEVER: Timestamp = Timestamp(u64::MAX);

/// A loss of in-memory state that the other peers may be unable to restore.
pub(super) struct StateLoss {
    pub(super) from: Timestamp,
    to: Timestamp,
    /// What was spent before this is in the log for certain.
    checkpoint: Timestamp,
    /// What was spent before this may have been aged by a wrong wall clock.
    leap: Option<Timestamp>,
}

impl StateLoss {
    pub(super) fn all(history: &History) -> Vec<Self> {
        let faults = Fault::all(history);
        let mut lapses = Vec::new();
        let (mut checkpoint, mut calm_from) = (Timestamp(0), Timestamp(0));
        for fault in &faults {
            if fault.from.since(calm_from) >= CHECKPOINT_MAX {
                checkpoint = fault.from.before(CHECKPOINT_MAX);
            }
            calm_from = calm_from.max(fault.to);
            let worsens = |other: &Fault| {
                ![fault.effect, Effect::Other].contains(&other.effect) && other.overlaps(fault)
            };
            if matches!(fault.effect, Effect::Wipes(_)) && faults.iter().any(worsens) {
                let leaps =
                    history.troubles.iter().filter(|trouble| trouble.fault == Kind::Clock.name());
                let leap = leaps.filter(|leap| leap.from <= fault.over).map(|leap| leap.to).max();
                lapses.push(Self { from: fault.from, to: fault.to, checkpoint, leap });
            }
        }
        lapses
    }

    pub(super) fn forgets(&self, one: &Completion) -> bool {
        let aged = self.leap.is_some_and(|leap| one.start <= leap);
        one.tokens() > 0 && one.start <= self.to && (self.checkpoint < one.end || aged)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// This peer is away, and knows nothing when it comes.
    Wipes(usize),
    Separates,
    /// It may hold up a checkpoint, no more.
    Other,
}

struct Fault {
    effect: Effect,
    from: Timestamp,
    to: Timestamp,
    /// When each peer had delivered again after it.
    over: Timestamp,
}

impl Fault {
    /// In the order in which they began.
    fn all(history: &History) -> Vec<Self> {
        let mut faults = Vec::new();
        let mut add = |effect, from, to| {
            faults.push(Self { effect, from, to, over: recovery(history, to) });
        };
        for outage in &history.outages {
            add(Effect::Wipes(outage.peer), outage.from, outage.to.unwrap_or(NEVER));
        }
        for stay in &history.stays {
            let (arrived, going) = stay.settled.unwrap_or((stay.end, stay.end));
            add(Effect::Wipes(history.plan.peers), stay.start, arrived);
            add(Effect::Wipes(history.plan.peers), going, stay.end);
        }
        for trouble in &history.troubles {
            let separates = PARTITIONING.iter().any(|kind| kind.name() == trouble.fault);
            let effect = if separates { Effect::Separates } else { Effect::Other };
            add(effect, trouble.from, trouble.to);
        }
        faults.sort_by_key(|fault| fault.from);
        faults
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.from.since(other.over) <= CATCH_UP && other.from.since(self.over) <= CATCH_UP
    }
}

/// When each peer had delivered a completion that was asked for after `repaired`.
fn recovery(history: &History, repaired: Timestamp) -> Timestamp {
    let completions = &history.completions;
    let (_, later) = completions.split_at(completions.partition_point(|one| one.end < repaired));
    let first = |peer| {
        let found =
            later.iter().find(|one| one.peer == peer && one.start >= repaired && one.tokens() > 0);
        found.map_or(NEVER, |one| one.end)
    };
    (0..history.plan.peers).map(first).max().unwrap_or(NEVER)
}
