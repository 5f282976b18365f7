//! A peer's side of the election as a claimant: when to claim, hold and release each address. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

pub(crate) use super::placement::Placement;
use super::promises::Promises;
use super::{LIFETIME, LIFETIME_MAX, RENEWAL_WINDOW};
use crate::helper::{Address, Local, Order};
use crate::peers::{Floating, Peers, SILENCE_MAX};

/// Without a quorum, probes must go unanswered for this long. It exceeds the time that a majority needs for a takeover.
const QUIET: Duration = Duration::from_secs(3);
/// A peer must have been a candidate for this long before addresses move to it for balance.
const SETTLED: Duration = Duration::from_secs(5);

/// A heartbeat of this peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sent {
    pub(crate) sequence: u64,
    pub(crate) at: Instant,
}

/// A response to a heartbeat.
#[derive(Clone)]
pub(crate) struct Vote {
    pub(crate) sent: Sent,
    /// The voters as the responding peer knows them.
    pub(crate) voters: BTreeSet<String>,
}

pub(crate) struct Election {
    pub(crate) promises: Promises,
    slots: Vec<Slot>,
    /// When each peer last responded soon enough for a renewal.
    responded: BTreeMap<String, Instant>,
    candidates_since: BTreeMap<String, Instant>,
    last_step: Instant,
    /// Keeps peers that cannot hear each other from ending their probes together.
    jitter: Duration,
}

struct Slot {
    address: IpAddr,
    require_quorum: bool,
    local: Local,
    claim: Option<Claim>,
}

#[derive(Default)]
struct Claim {
    /// Promises for earlier heartbeats may have been released since.
    first_sequence: u64,
    votes: BTreeMap<String, Vote>,
    /// The helper may renew the address until then.
    renew_until: Option<Instant>,
    has_quorum: bool,
    /// The claim stands until the address is known to be gone.
    is_releasing: bool,
    /// Since when probes have gone unanswered.
    quiet_since: Option<Instant>,
    /// The address is held because nobody answered for it.
    is_survivor: bool,
}

impl Election {
    pub(crate) fn new(addresses: &[Address], now: Instant, random: u64) -> Self {
        let slot = |address: &Address| Slot {
            address: address.ip,
            require_quorum: address.require_quorum,
            local: Local::default(),
            claim: None,
        };
        Self {
            promises: Promises::new(now),
            slots: addresses.iter().map(slot).collect(),
            responded: BTreeMap::new(),
            candidates_since: BTreeMap::new(),
            last_step: now,
            jitter: Duration::from_millis(random % 1000),
        }
    }

    pub(crate) fn report(&self, voters: &BTreeSet<String>, now: Instant) -> Floating {
        let responds =
            |name: &&String| self.responded.get(*name).is_some_and(|at| now < *at + SILENCE_MAX);
        let quorum = 2 * voters.iter().filter(responds).count() > voters.len();
        let mut report = Floating { quorum, ..Floating::default() };
        for slot in &self.slots {
            if slot.local.usable && now >= self.promises.silent_until {
                report.usable.insert(slot.address);
            }
            if let Some(claim) = &slot.claim {
                report.claims.insert(slot.address);
                // After a pause, what the helper said last is out of date.
                let may_hold = claim.renew_until.is_some_and(|until| now < until + LIFETIME);
                if may_hold && slot.local.held == Some(true) {
                    report.holds.insert(slot.address, claim.has_quorum);
                }
            }
        }
        report
    }

    /// Counts the promises of `peer`. Returns whether one is for an address that is not held yet.
    pub(crate) fn count(
        &mut self,
        peer: &str,
        vote: &Vote,
        promised: &BTreeSet<IpAddr>,
        now: Instant,
    ) -> bool {
        if now >= vote.sent.at + RENEWAL_WINDOW {
            return false;
        }
        self.responded.retain(|_, at| now < *at + SILENCE_MAX);
        self.responded.insert(peer.to_owned(), now);
        let mut is_awaited = false;
        for slot in self.slots.iter_mut().filter(|slot| promised.contains(&slot.address)) {
            let Some(claim) = &mut slot.claim else { continue };
            let newest = claim.votes.get(peer).map_or(claim.first_sequence, |it| it.sent.sequence);
            if vote.sent.sequence >= newest {
                claim.votes.insert(peer.to_owned(), vote.clone());
                is_awaited |= slot.local.held != Some(true);
            }
        }
        is_awaited
    }

    /// Decides on each address. `locals` is the helper's reply to the orders of the previous step.
    pub(crate) fn step(&mut self, peers: &mut Peers, locals: &[Local], now: Instant) -> Vec<Order> {
        let was_paused = now > std::mem::replace(&mut self.last_step, now) + LIFETIME;
        for (slot, local) in self.slots.iter_mut().zip(locals) {
            slot.local = local.clone();
            slot.finish_release(now);
            if let Some(claim) = slot.claim.as_mut().filter(|_| was_paused || local.answered) {
                (claim.quiet_since, claim.is_survivor) = (None, false);
            }
        }
        peers.own.floating = self.report(&peers.own.voters, now);
        let placement = Placement::new(peers, now);
        let wanted = self.wanted(&placement, &peers.name, now);
        let surroundings = Surroundings {
            voters: &peers.own.voters,
            has_quorum: placement.has_quorum,
            quiet: QUIET + self.jitter,
            now,
        };
        let mut orders = Vec::new();
        for slot in &mut self.slots {
            if wanted.contains(&slot.address) {
                let first_sequence = peers.own.sequence + 1;
                slot.claim.get_or_insert_with(|| Claim { first_sequence, ..Claim::default() });
            } else if let Some(claim) = &mut slot.claim {
                claim.is_releasing = true;
            }
            orders.push(slot.order(&surroundings));
        }
        peers.own.floating = self.report(&peers.own.voters, now);
        orders
    }

    /// The addresses that this peer should claim or keep.
    fn wanted(&mut self, placement: &Placement<'_>, own: &str, now: Instant) -> BTreeSet<IpAddr> {
        let addresses: Vec<IpAddr> = self.slots.iter().map(|slot| slot.address).collect();
        let candidates = addresses.iter().flat_map(|address| placement.candidates(*address));
        let since = |name: &str| self.candidates_since.get(name).copied().unwrap_or(now);
        self.candidates_since = candidates.map(|name| (name.to_owned(), since(name))).collect();
        let owners = placement.owners(&addresses);
        let is_wanted = |slot: &&Slot| {
            let candidates: Vec<&str> = placement.candidates(slot.address).collect();
            // A holder that is not ready is better than none.
            let may_keep = candidates.contains(&own) || candidates.is_empty();
            let is_promised = slot.claim.as_ref().is_some_and(|claim| {
                claim.has_quorum && claim.renew_until.is_some_and(|until| now < until)
            });
            slot.local.usable
                && may_keep
                && (is_promised || owners.0.get(&slot.address) == Some(&own))
        };
        let mut wanted: BTreeSet<_> =
            self.slots.iter().filter(is_wanted).map(|it| it.address).collect();
        // A move breaks connections, so balance moves one address at a time, and only while all have a holder.
        let is_calm = placement.has_quorum
            && addresses.iter().all(|address| placement.holder(*address).is_some())
            && !self.slots.iter().filter_map(|slot| slot.claim.as_ref()).any(|it| it.is_releasing);
        let has_room = |name: &str| {
            owners.count(name) + 2 <= owners.count(own)
                && self.candidates_since.get(name).is_some_and(|since| now >= *since + SETTLED)
        };
        let surplus = wanted.iter().copied().rfind(|it| placement.candidates(*it).any(has_room));
        if let Some(address) = surplus.filter(|_| is_calm) {
            wanted.remove(&address);
        }
        wanted
    }

    /// Whether another peer can take an address that this one holds or that has no holder.
    pub(crate) fn awaits_successor(&self, peers: &Peers, now: Instant) -> bool {
        let placement = Placement::new(peers, now);
        self.slots.iter().any(|slot| {
            placement.holder(slot.address).is_none_or(|(name, _)| name == peers.name)
                && placement.candidates(slot.address).any(|name| name != peers.name)
        })
    }

    /// What the helper has reported for each address.
    pub(crate) fn locals(&self) -> impl Iterator<Item = &Local> {
        self.slots.iter().map(|slot| &slot.local)
    }
}

struct Surroundings<'a> {
    voters: &'a BTreeSet<String>,
    has_quorum: bool,
    quiet: Duration,
    now: Instant,
}

impl Slot {
    fn finish_release(&mut self, now: Instant) {
        let is_removed = self.local.held == Some(false);
        self.claim.take_if(|claim| {
            let has_expired = claim.renew_until.is_none_or(|until| now >= until + LIFETIME_MAX);
            claim.is_releasing && (is_removed || has_expired)
        });
    }

    fn order(&mut self, surroundings: &Surroundings<'_>) -> Order {
        let Surroundings { voters, has_quorum, quiet, now } = *surroundings;
        let Some(claim) = self.claim.as_mut().filter(|claim| !claim.is_releasing) else {
            return Order::default();
        };
        claim.votes.retain(|_, vote| now < vote.sent.at + RENEWAL_WINDOW);
        let mut probe = false;
        if let Some(asked) = claim.promised_since(voters, |votes, all| 2 * votes > all) {
            claim.renew_until = claim.renew_until.max(Some(asked + RENEWAL_WINDOW));
            (claim.has_quorum, claim.is_survivor, claim.quiet_since) = (true, false, None);
        } else if !self.require_quorum {
            // Half of the votes deny every other peer a majority, so a holder need not let go and probe.
            let half = claim.promised_since(voters, |votes, all| 2 * votes >= all);
            let is_held = self.local.held == Some(true);
            if let Some(asked) = half.filter(|_| is_held && claim.quiet_since.is_none()) {
                claim.renew_until = claim.renew_until.max(Some(asked + RENEWAL_WINDOW));
                claim.has_quorum &= has_quorum;
            } else if claim.is_survivor || !has_quorum {
                probe = true;
                claim.has_quorum = false;
                claim.is_survivor = now >= *claim.quiet_since.get_or_insert(now) + quiet;
                if !claim.is_survivor {
                    return Order { renew_until: None, probe };
                }
                claim.renew_until = Some(now + RENEWAL_WINDOW);
            } else {
                claim.quiet_since = None;
            }
        }
        Order { renew_until: claim.renew_until, probe }
    }
}

impl Claim {
    /// The latest time since which enough voters have promised the address.
    ///
    /// The votes must also be enough by each responding peer's list of voters, because this peer may have missed membership
    /// changes.
    fn promised_since(
        &self,
        voters: &BTreeSet<String>,
        is_enough: fn(usize, usize) -> bool,
    ) -> Option<Instant> {
        let suffices = |since: &Instant| {
            let has_voted =
                |name: &&String| self.votes.get(*name).is_some_and(|vote| vote.sent.at >= *since);
            let lists = self.votes.values().map(|vote| &vote.voters).filter(|it| !it.is_empty());
            !voters.is_empty()
                && lists
                    .chain([voters])
                    .all(|list| is_enough(list.iter().filter(has_voted).count(), list.len()))
        };
        self.votes.values().map(|vote| vote.sent.at).filter(suffices).max()
    }
}
