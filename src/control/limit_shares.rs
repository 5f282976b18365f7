//! The leader's side of limits that all peers share: who may use which part of a busy source's limit.
//!
//! All time is the leader's own, as durations since it began to lead. What it must never do is to let shares add up to
//! more than the whole. So it goes by the most that each peer may have at this moment, or will have before what is granted
//! now ends: what the peer said, what it was granted since (the answer may have been lost), and what it falls back to
//! when leases end.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use pontoon_cluster::known_fault::{self, KnownFault};
use pontoon_replica::limits::message::{Claim, Grant, Grants, LeaseOf, Question};
use pontoon_replica::limits::{SPARE, Timing};

/// Busy sources that have leases; the others are shared evenly.
const SOURCES_MAX: usize = 4096;
/// A source without requests for so long is shared evenly again.
const IDLE: Duration = Duration::from_secs(2);
/// Over which time demand is averaged, in seconds.
const MEMORY: f64 = 0.2;
/// Shares that differ by less are the same.
const SAME: f64 = 1e-4;

/// What a peer may have of a source.
#[derive(Debug, Clone, Copy)]
struct Held {
    part: f64,
    /// When it ends at the latest, where it is more than the even share.
    more_until: Duration,
    /// When it ends at the earliest, where it is less.
    less_until: Duration,
}

/// One peer's part in one source.
#[derive(Debug, Clone, Copy, Default)]
struct Part {
    /// As it said last; `None` if it did not name the source: the even share.
    said: Option<Held>,
    /// As it was answered to that.
    granted: Option<Held>,
    demand: f64,
    /// When it last said anything of it.
    at: Duration,
}

#[derive(Debug)]
struct Source {
    parts: Vec<Part>,
    /// Tokens that were given back and not handed on, as a part of the burst.
    pool: f64,
    /// The last request that was told of.
    used: Duration,
    /// It makes room for a busier one.
    retires: bool,
}

#[derive(Debug, Default, Clone, Copy)]
struct Peer {
    boot: u64,
    sequence: u64,
    /// Its last question; `None`: none since this peer leads.
    heard: Option<Duration>,
    /// Since then nobody listens at its port: the process has ended.
    gone: Option<Duration>,
    /// The even share as it sees it.
    even: f64,
}

/// Gives shares away, for one term.
#[derive(Debug)]
pub(crate) struct Shares {
    timing: Timing,
    fingerprint: u64,
    /// Names of all peers, in order.
    names: Vec<String>,
    peers: Vec<Peer>,
    sources: HashMap<LeaseOf, Source>,
    /// When this began: what is older was somebody else's.
    since: Duration,
}

impl Shares {
    /// Begins at `since`, with what nobody knows of yet.
    pub(crate) fn new(
        timing: Timing,
        fingerprint: u64,
        names: Vec<String>,
        since: Duration,
    ) -> Self {
        let even = 1.0 / names.len().max(1) as f64;
        let peers = vec![Peer { even, ..Peer::default() }; names.len()];
        Self { timing, fingerprint, names, peers, sources: HashMap::new(), since }
    }

    pub(crate) fn names(&self) -> &[String] {
        &self.names
    }

    /// Peers that have not asked for a while.
    pub(crate) fn silent(&self, now: Duration) -> Vec<String> {
        let limit = self.timing.answer;
        let silent = |peer: &Peer| peer.heard.is_none_or(|heard| now > heard + limit);
        let all = self.names.iter().zip(&self.peers);
        all.filter(|(_, peer)| silent(peer)).map(|(name, _)| name.clone()).collect()
    }

    /// The process of a peer had ended at `now`. A new one begins with little, so that its share can be used.
    pub(crate) fn gone(&mut self, name: &str, now: Duration) {
        let peer = self.names.iter().position(|one| one == name);
        if let Some(peer) = peer.and_then(|index| self.peers.get_mut(index))
            && peer.heard.is_none_or(|heard| heard < now)
        {
            peer.gone = Some(now);
        }
    }

    /// Answers a peer's question; `None` if it is nobody's, or overtaken by a later one.
    pub(crate) fn answer(
        &mut self,
        name: &str,
        question: &Question,
        this_term: bool,
        now: Duration,
    ) -> Option<Grants> {
        let index = self.names.iter().position(|one| one == name)?;
        let peer = self.peers.get_mut(index)?;
        if peer.boot == question.boot && question.sequence <= peer.sequence {
            return None;
        }
        let rest = peer.gone.map(|gone| gone + self.timing.less);
        peer.even = 1.0 / f64::from(question.members.max(1));
        (peer.boot, peer.sequence) = (question.boot, question.sequence);
        (peer.heard, peer.gone) = (Some(now), None);
        let mark = u64::try_from(now.as_nanos()).unwrap_or(u64::MAX);
        let understood = question.fingerprint == self.fingerprint;
        self.forget(index, rest);
        if !understood {
            return Some(Grants { mark, grants: Vec::new() });
        }
        let renewed = Duration::from_nanos(question.mark);
        let renewed = (this_term && renewed >= self.since && renewed <= now).then_some(renewed);
        self.hear(index, &question.claims, renewed, now);
        let grants = self.grant(index, now);
        Some(Grants { mark, grants })
    }

    /// What a peer said before does not count any more. `rest`: until when it has little of everything, where its process
    /// was gone.
    fn forget(&mut self, index: usize, rest: Option<Duration>) {
        let even = self.even();
        for source in self.sources.values_mut() {
            let Some(part) = source.parts.get_mut(index) else { continue };
            let little = |until| Held { part: even * SPARE, more_until: until, less_until: until };
            (part.said, part.granted) = (rest.map(little), None);
        }
    }

    fn hear(&mut self, index: usize, claims: &[Claim], renewed: Option<Duration>, now: Duration) {
        let peers = self.peers.len();
        let mut refused: Vec<f64> = Vec::new();
        let (known, mut new): (Vec<&Claim>, Vec<&Claim>) =
            claims.iter().partition(|claim| self.sources.contains_key(&claim.of));
        if self.sources.len() + new.len() > SOURCES_MAX {
            // Room goes to the busiest.
            new.sort_by(|one, other| other.demand.total_cmp(&one.demand));
        }
        for claim in known.into_iter().chain(new) {
            if self.sources.len() >= SOURCES_MAX && !self.sources.contains_key(&claim.of) {
                refused.push(claim.demand.into());
                continue;
            }
            let source = self.sources.entry(claim.of).or_insert_with(|| Source {
                parts: vec![Part::default(); peers],
                pool: 0.0,
                used: now,
                retires: false,
            });
            let Some(part) = source.parts.get_mut(index) else { continue };
            let renewed = renewed.filter(|_| claim.fresh);
            let (more, less, answer) = (self.timing.more, self.timing.less, self.timing.answer);
            part.said = Some(Held {
                part: claim.part.into(),
                more_until: now + more,
                less_until: renewed.map_or(now, |at| (at + less).saturating_sub(answer)),
            });
            let demand = f64::from(claim.demand);
            let past = now.saturating_sub(part.at).as_secs_f64();
            part.demand += (demand - part.demand) * (past / MEMORY).min(1.0);
            part.at = now;
            source.pool += f64::from(claim.returned);
            if demand > 0.0 {
                source.used = now;
            }
        }
        self.make_room(refused);
    }

    /// Lets the least busy sources go for those that found no room and are busier.
    fn make_room(&mut self, mut refused: Vec<f64>) {
        if refused.is_empty() {
            return;
        }
        refused.sort_by(|one, other| other.total_cmp(one));
        let demand = |source: &Source| source.parts.iter().map(|part| part.demand).sum::<f64>();
        let mut least: Vec<(f64, LeaseOf)> =
            self.sources.iter().map(|(of, source)| (demand(source), *of)).collect();
        least.sort_by(|one, other| one.0.total_cmp(&other.0));
        for ((least, of), wanted) in least.into_iter().zip(refused) {
            if least * 2.0 >= wanted {
                break;
            }
            if let Some(source) = self.sources.get_mut(&of) {
                source.retires = true;
            }
        }
    }

    fn even(&self) -> f64 {
        1.0 / self.peers.len().max(1) as f64
    }

    /// What a peer gets of each busy source.
    fn grant(&mut self, index: usize, now: Duration) -> Vec<Grant> {
        let (even, timing) = (self.even(), self.timing);
        let view = View { peers: &self.peers, timing, since: self.since, even, now };
        let mut grants = Vec::new();
        self.sources.retain(|of, source| {
            let target = source.target(index, &view);
            let (mut own, mut others, mut uneven) = (1.0, 0.0, false);
            for (peer, part) in source.parts.iter().enumerate() {
                let held = view.most(peer, part);
                uneven |= (held - even).abs() >= SAME;
                if peer == index {
                    own = held;
                } else {
                    others += held;
                }
            }
            if !uneven && source.is_idle(now) {
                return false;
            }
            let said = source.parts.get(index).and_then(|part| part.said);
            let has = said.map_or(even, |said| said.part);
            // What others may have is not ours to give; the even share, or less, stays whoever has it.
            let mut part = target.min((1.0 - others).max(has.min(even)));
            if known_fault::has(KnownFault::DoubleLease) {
                part = (2.0 * part).min(1.0);
            }
            source.pool = source.pool.min(1.0 - others - own).max(0.0);
            let gift = source.pool.min(part - has).max(0.0);
            source.pool -= gift;
            if let Some(own) = source.parts.get_mut(index) {
                own.granted = Some(Held {
                    part,
                    more_until: now + timing.more,
                    less_until: (now + timing.less).saturating_sub(timing.answer),
                });
            }
            if said.is_some() || (part - even).abs() >= SAME {
                grants.push(grant(*of, part, gift));
            }
            true
        });
        grants
    }
}

#[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
fn grant(of: LeaseOf, part: f64, gift: f64) -> Grant {
    Grant { of, part: part as f32, gift: gift as f32 }
}

impl Source {
    fn is_idle(&self, now: Duration) -> bool {
        self.retires || now > self.used + IDLE
    }

    /// What a peer should have: by demand, and a little where there is none.
    fn target(&self, index: usize, view: &View<'_>) -> f64 {
        let demand = |part: &Part| {
            let lately = view.now <= part.at + view.timing.more;
            if lately { part.demand } else { 0.0 }
        };
        let all: f64 = self.parts.iter().map(demand).sum();
        if self.is_idle(view.now) || all <= 0.0 {
            return view.even;
        }
        let own = self.parts.get(index).map_or(0.0, demand) / all;
        let spare = view.even * SPARE;
        spare + own * (1.0 - spare * self.parts.len() as f64)
    }
}

/// What all sources go by for one answer.
struct View<'a> {
    peers: &'a [Peer],
    timing: Timing,
    since: Duration,
    even: f64,
    now: Duration,
}

impl View<'_> {
    /// The most that a peer may have until what is granted now has ended.
    fn most(&self, index: usize, part: &Part) -> f64 {
        let Some(peer) = self.peers.get(index) else { return 1.0 };
        let even = peer.even.max(self.even);
        if let Some(gone) = peer.gone {
            let little = self.lasts(gone + self.timing.less);
            return if little { self.even * SPARE } else { even };
        }
        if peer.heard.is_none() {
            // It may have leases of the leader before.
            let ended = self.since + self.timing.confirmed + self.timing.more;
            return if self.now < ended { 1.0 } else { even };
        }
        let one = |held: Held| {
            if held.part > even {
                if self.now < held.more_until { held.part } else { even }
            } else if self.lasts(held.less_until) {
                held.part
            } else {
                even
            }
        };
        let said = part.said.map_or(even, one);
        part.granted.map_or(said, |granted| said.max(one(granted)))
    }

    /// Whether something that lasts until then outlives a grant of now.
    fn lasts(&self, until: Duration) -> bool {
        self.now + self.timing.more <= until
    }
}
