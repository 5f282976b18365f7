//! The leader's side of limits that all peers share: who may use which part of a busy source's limit.
//!
//! Shares must never add up to more than the whole. So the leader goes by the most that each peer may have at this moment, or
//! will have before what is granted now ends: what the peer said, what it was granted and has not acknowledged (the answer may
//! be lost or on its way), and what it falls back to when leases end. It never guesses that a peer is dead.
//!
//! Each answer carries a *mark*, the leader's time, and a question acknowledges the last mark. Two rules make a change of leader
//! safe without any knowledge of elections:
//!
//! - A leader grants only what ends within `promise` of a mark that a majority of voters has acknowledged. Those voters had not
//!   elected its successor by then.
//! - A new leader grants nothing until every peer has acknowledged one of its marks, or that time has passed.
//!
//! A change of the members is treated like a new leader, and every peer must also have counted the new members.
//!
//! A silent peer's even share stays reserved. Once that peer must have given up its share of the limiters that yield, each answer
//! lets the others use it. When it returns, its answers are provisional until they have stopped.

mod demand;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use pontoon_cluster::known_fault::{self, KnownFault};
use pontoon_replica::limits::message::{Claim, Grant, Grants, LeaseOf, Outlook, Question};
use pontoon_replica::limits::{Protocol, SPARE, Terms, YIELD_AFTER};

use self::demand::Demand;

/// Busy sources that have leases; the others are shared evenly.
const SOURCES_MAX: usize = 4096;
/// A source without requests for so long is shared evenly again.
const IDLE: Duration = Duration::from_secs(2);
/// Shares that differ by less are the same.
const SAME: f64 = 1e-4;

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) votes: bool,
}

/// What a peer may have of a source.
#[derive(Debug, Clone, Copy)]
struct Held {
    part: f64,
    /// When the leader heard or granted it. Where it is more than the even share, it ends at the latest `more` later.
    at: Duration,
    /// When it ends at the earliest, where it is less.
    less_until: Duration,
}

/// One peer's part in one source.
#[derive(Debug, Clone, Default)]
struct Part {
    /// As it said last; `None` if it did not name the source: the even share.
    said: Option<Held>,
    /// What it may have besides: grants that it has not acknowledged. None is older than `more`.
    pending: Vec<Held>,
    demand: Demand,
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
    /// Its first question after a start or a silence.
    arrived: Duration,
    /// The newest mark that it has acknowledged.
    acknowledged: Option<Duration>,
    /// It has this leader's fingerprint, so its claims tell what it holds.
    is_understood: bool,
    /// The even share as it sees it.
    even: f64,
    /// The last mark at which another peer was offered its yielded share, and the last at which it was offered another's.
    lent: Option<Duration>,
    borrowed: Option<Duration>,
}

/// Gives shares away, for one term and one set of members. Times are durations since any fixed moment.
#[derive(Debug)]
pub(crate) struct Shares {
    /// Whether a limiter may use yielded shares. Otherwise idle peers are silent, and must not be delayed when they ask again.
    pub(crate) offers_yielded: bool,
    terms: Terms,
    fingerprint: u64,
    members: Vec<Member>,
    /// In the order of `members`.
    peers: Vec<Peer>,
    sources: BTreeMap<LeaseOf, Source>,
    /// When this began: what is older was somebody else's.
    since: Duration,
    /// The last mark. No two answers have the same.
    mark: Duration,
}

impl Shares {
    /// Begins at `since`, with what nobody knows of yet.
    pub(crate) fn new(
        terms: Terms,
        fingerprint: u64,
        members: Vec<Member>,
        since: Duration,
    ) -> Self {
        let even = 1.0 / members.len().max(1) as f64;
        let peers = vec![Peer { even, ..Peer::default() }; members.len()];
        Self {
            offers_yielded: false,
            terms,
            fingerprint,
            members,
            peers,
            sources: BTreeMap::new(),
            since,
            mark: since,
        }
    }

    pub(crate) fn is_for(&self, protocol: Protocol, members: &[Member]) -> bool {
        self.terms.protocol == protocol && self.members == members
    }

    /// Answers a peer's question; `None` if it is nobody's, or overtaken by a later one.
    pub(crate) fn answer(
        &mut self,
        name: &str,
        question: &Question,
        this_term: bool,
        now: Duration,
    ) -> Option<Grants> {
        let index = self.members.iter().position(|member| member.name == name)?;
        let peer = self.peers.get_mut(index)?;
        let is_same_process = peer.boot == question.boot;
        // A peer that has not applied the new feature level yet would take a provisional answer for a grant.
        let is_behind =
            question.protocol == Protocol::Sequential && self.terms.protocol == Protocol::Pipelined;
        if is_behind || (is_same_process && question.sequence <= peer.sequence) {
            return None;
        }
        let acknowledged = Some(Duration::from_nanos(question.mark))
            .filter(|mark| this_term && *mark > self.since && *mark <= self.mark);
        let now = now.max(self.mark + Duration::from_nanos(1));
        self.mark = now;
        if !is_same_process || peer.heard.is_none_or(|heard| now > heard + self.terms.more) {
            peer.arrived = now;
        }
        peer.even = 1.0 / f64::from(question.members.max(1));
        (peer.boot, peer.sequence, peer.heard) = (question.boot, question.sequence, Some(now));
        peer.acknowledged = peer.acknowledged.max(acknowledged);
        peer.is_understood = question.fingerprint == self.fingerprint;
        let peer = *peer;
        if !is_same_process {
            // The question may be a late one of the process before, so it does not replace what was said.
            self.set_aside(index, now);
        }
        if peer.is_understood {
            self.hear(index, &question.claims, acknowledged, now);
        }
        self.set_aside(index, now);
        // A peer that takes no grants falls back to the even share, which must not be lent any more by then.
        let is_awaited = !peer.is_understood && now < peer.arrived + self.terms.promise;
        let is_provisional = is_awaited
            || self.is_lent(&peer, now)
            || !self.is_confirmed(now)
            || !self.knows_all(now);
        let mut grants = Vec::new();
        if peer.is_understood && !is_provisional {
            grants = self.grant(index, now);
            grants.extend(self.offer_yielded(index, now));
        }
        let outlook = (question.protocol == Protocol::Pipelined)
            .then(|| Outlook { is_provisional, lag: self.lag(now) });
        Some(Grants { mark: u64::try_from(now.as_nanos()).unwrap_or(u64::MAX), grants, outlook })
    }

    /// Whether a grant of now ends before a successor stops waiting for it.
    fn is_confirmed(&self, now: Duration) -> bool {
        let Terms { more, promise, .. } = self.terms;
        let voters = || self.members.iter().zip(&self.peers).filter(|(member, _)| member.votes);
        let confirms =
            |peer: &Peer| peer.acknowledged.is_some_and(|mark| now + more <= mark + promise);
        2 * voters().filter(|(_, peer)| confirms(peer)).count() > voters().count()
    }

    /// Whether no lease of an earlier leader is unknown, and no peer still has the larger share of a smaller cluster.
    fn knows_all(&self, now: Duration) -> bool {
        let is_up_to_date = |peer: &Peer| {
            peer.is_understood && peer.acknowledged.is_some() && peer.even <= self.even() + SAME
        };
        now >= self.since + self.terms.takeover || self.peers.iter().all(is_up_to_date)
    }

    /// Gives a peer its part of the shares that silent peers have given up.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    fn offer_yielded(&mut self, index: usize, now: Duration) -> Option<Grant> {
        if !self.offers_yielded || self.terms.protocol != Protocol::Pipelined {
            return None;
        }
        // An earlier leader may have answered for a while.
        let earlier = self.since + self.terms.takeover.saturating_sub(self.terms.more);
        let mut absent = 0_usize;
        let mut latest = None;
        for peer in &mut self.peers {
            let yields_at = peer.heard.map_or(earlier, |heard| heard.max(earlier)) + YIELD_AFTER;
            if now >= yields_at {
                peer.lent = Some(now);
                absent += 1;
                latest = latest.max(Some(yields_at));
            }
        }
        let age = now.saturating_sub(latest?);
        self.peers.get_mut(index)?.borrowed = Some(now);
        let parts = absent as f64 / (self.peers.len() - absent) as f64;
        Some(Grant::of_yielded(parts as f32, age))
    }

    /// Whether another peer may still use what this one has yielded.
    fn is_lent(&self, peer: &Peer, now: Duration) -> bool {
        let lasts = |mark: Option<Duration>| mark.is_some_and(|mark| now < mark + self.terms.more);
        let may_use = |other: &Peer| lasts(other.borrowed) && other.acknowledged <= peer.lent;
        lasts(peer.lent) && self.peers.iter().any(may_use)
    }

    /// See [`Outlook::lag`].
    fn lag(&self, now: Duration) -> Duration {
        let lag = |peer: &Peer| {
            let heard = peer.heard.filter(|heard| now <= *heard + self.terms.more)?;
            heard.checked_sub(peer.acknowledged?)
        };
        self.peers.iter().filter_map(lag).max().unwrap_or_default().min(self.terms.more)
    }

    /// What a peer said before `now` is no promise any more, but it may still hold that much until it expires.
    fn set_aside(&mut self, index: usize, now: Duration) {
        let (even, more) = (self.even(), self.terms.more);
        for source in self.sources.values_mut() {
            let Some(part) = source.parts.get_mut(index) else { continue };
            let said = part.said.take_if(|said| said.at < now);
            part.pending.extend(said.filter(|said| said.part > even + SAME));
            part.pending.retain(|held| now < held.at + more);
        }
    }

    fn hear(
        &mut self,
        index: usize,
        claims: &[Claim],
        acknowledged: Option<Duration>,
        now: Duration,
    ) {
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
            let total = source.demand();
            let Some(part) = source.parts.get_mut(index) else { continue };
            let renewed = acknowledged.filter(|_| claim.fresh);
            let less_until = renewed.map_or(now, |mark| mark + self.terms.promise);
            part.said = Some(Held { part: claim.part.into(), at: now, less_until });
            part.pending.retain(|held| Some(held.at) > acknowledged);
            let demand = f64::from(claim.demand);
            let mut past = now.saturating_sub(part.at);
            if part.at.is_zero() || past > self.terms.more {
                (part.demand, past) = (Demand::default(), self.terms.interval);
            }
            part.demand.update(demand, past.as_secs_f64(), total);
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
        let mut least: Vec<(f64, LeaseOf)> =
            self.sources.iter().map(|(of, source)| (source.demand(), *of)).collect();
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
        let (even, terms) = (self.even(), self.terms);
        let view = View { peers: &self.peers, terms, even, now };
        let mut grants = Vec::new();
        self.sources.retain(|of, source| {
            let target = source.target(index, &view);
            let (mut own, mut others, mut uneven) = (1.0, 0.0, false);
            for (peer, part) in source.parts.iter().enumerate() {
                let held = view.most(peer, part);
                uneven |= (held - view.fallback(peer)).abs() >= SAME;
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
            // What others may have is not ours to give; the even share, or less, stays whoever has it. A peer that does not
            // name the source may be new or have yielded.
            let keeps = said.map_or(even * SPARE, |said| said.part.min(even));
            let mut part = target.min((1.0 - others).max(keeps));
            if known_fault::has(KnownFault::DoubleLease) {
                part = (2.0 * part).min(1.0);
            }
            source.pool = source.pool.min(1.0 - others - own).max(0.0);
            let gift = source.pool.min(part - has).max(0.0);
            source.pool -= gift;
            if let Some(own) = source.parts.get_mut(index) {
                own.pending.retain(|held| held.part > part);
                own.pending.push(Held { part, at: now, less_until: now + terms.promise });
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
    fn demand(&self) -> f64 {
        self.parts.iter().map(|part| part.demand.get()).sum()
    }

    fn is_idle(&self, now: Duration) -> bool {
        self.retires || now > self.used + IDLE
    }

    /// What a peer should have: by demand, and a little where there is none.
    fn target(&self, index: usize, view: &View<'_>) -> f64 {
        let demand = |part: &Part| {
            let lately = view.now <= part.at + view.terms.more;
            if lately { part.demand.get() } else { 0.0 }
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
    terms: Terms,
    even: f64,
    now: Duration,
}

impl View<'_> {
    /// The most that a peer may have until what is granted now has ended.
    fn most(&self, index: usize, part: &Part) -> f64 {
        let fallback = self.fallback(index);
        let one = |held: &Held| {
            let holds = if held.part > fallback {
                self.now < held.at + self.terms.more
            } else {
                self.now + self.terms.more <= held.less_until
            };
            if holds { held.part } else { fallback }
        };
        part.pending.iter().map(one).fold(part.said.as_ref().map_or(fallback, one), f64::max)
    }

    /// What a peer has without a lease.
    fn fallback(&self, index: usize) -> f64 {
        self.peers.get(index).map_or(1.0, |peer| peer.even.max(self.even))
    }
}
