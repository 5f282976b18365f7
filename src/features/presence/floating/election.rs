//! A peer's side of the election as a claimant: when to claim, hold and release each address. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::damping::Damping;
pub(crate) use super::placement::Placement;
use super::promises::{self, Promises};
use super::report::Floating;
use super::slot::{self, Slot, Surroundings};
use super::{LIFETIME, RENEWAL_WINDOW};
use crate::helper::{Address, Local, Order};
use crate::peers::{Peers, SILENCE_MAX};

/// Without a quorum, probes must go unanswered for this long. It exceeds the time that a majority needs for a takeover.
const QUIET: Duration = Duration::from_secs(3);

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
    pub(super) damping: Damping,
    last_step: Instant,
    /// Keeps peers that cannot hear each other from ending their probes together.
    jitter: Duration,
}

/// What a new process needs to continue.
#[derive(Serialize, Deserialize)]
pub(crate) struct Saved {
    promises: promises::Saved,
    slots: Vec<slot::Saved>,
    responded: Vec<String>,
}

impl Election {
    pub(crate) fn new(addresses: &[Address], now: Instant, random: u64) -> Self {
        Self {
            promises: Promises::new(now),
            slots: addresses.iter().map(Slot::new).collect(),
            responded: BTreeMap::new(),
            damping: Damping::default(),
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
            slot.report(&mut report, now >= self.promises.silent_until, now);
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
            is_awaited |= slot.count(peer, vote);
        }
        is_awaited
    }

    /// Decides on each address. `locals` is the helper's reply to the orders of the previous step.
    pub(crate) fn step(&mut self, peers: &mut Peers, locals: &[Local], now: Instant) -> Vec<Order> {
        let was_paused = now > std::mem::replace(&mut self.last_step, now) + LIFETIME;
        for (slot, local) in self.slots.iter_mut().zip(locals) {
            slot.update(local, was_paused, now);
            // A grade would not be enough, because the last candidate takes an address however unfit it is.
            slot.local.usable &= !peers.own.fitness.is_remote(slot.address);
        }
        peers.own.floating = self.report(&peers.own.voters, now);
        let mut placement = Placement::new(peers, now);
        let mut has_changed = false;
        for slot in &mut self.slots {
            let is_outranked = placement.is_outranked(slot.address);
            has_changed |= std::mem::replace(&mut slot.is_outranked, is_outranked) != is_outranked;
        }
        if has_changed {
            peers.own.floating = self.report(&peers.own.voters, now);
            placement = Placement::new(peers, now);
        }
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
                slot.claim(peers.own.sequence + 1);
            } else {
                slot.release(now);
            }
            let may_linger = slot.is_lingering() && placement.allows_lingering(slot.address);
            orders.push(slot.order(&surroundings, may_linger));
        }
        peers.own.floating = self.report(&peers.own.voters, now);
        orders
    }

    /// The addresses that this peer should claim or keep.
    fn wanted(&mut self, placement: &Placement<'_>, own: &str, now: Instant) -> BTreeSet<IpAddr> {
        let addresses: Vec<IpAddr> = self.slots.iter().map(|slot| slot.address).collect();
        self.damping.observe(placement, &addresses, now);
        let owners = placement.owners(&addresses);
        let is_wanted = |slot: &&Slot| {
            let candidates: Vec<&str> = placement.candidates(slot.address).collect();
            // A holder that is not ready is better than none.
            let may_keep = candidates.contains(&own) || candidates.is_empty();
            slot.local.usable
                && may_keep
                && (slot.is_promised(now) || owners.0.get(&slot.address) == Some(&own))
        };
        let mut wanted: BTreeSet<_> =
            self.slots.iter().filter(is_wanted).map(|it| it.address).collect();
        // A move breaks connections, so balance moves one address at a time, and only while all are served.
        let is_calm = placement.has_quorum
            && addresses.iter().all(|address| placement.is_served(*address))
            && !self.slots.iter().any(Slot::is_releasing);
        let has_room = |name: &str| {
            owners.count(name) + 2 <= owners.count(own) && self.damping.is_settled(name, now)
        };
        let recipient = |address| placement.candidates(address).min_by_key(|it| owners.count(it));
        let surplus = wanted.iter().copied().rfind(|it| recipient(*it).is_some_and(has_room));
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
                && placement.successors(slot.address).next().is_some()
        })
    }

    /// Whether an address lingers here that another peer can attach.
    pub(crate) fn awaits_hook(&self, peers: &Peers, now: Instant) -> bool {
        let placement = Placement::new(peers, now);
        let mut lingering = self.slots.iter().filter(|slot| slot.is_lingering());
        lingering.any(|slot| placement.successors(slot.address).next().is_some())
    }

    /// From now on, this process promises nothing.
    pub(crate) fn hand_over(&mut self, now: Instant) -> Saved {
        let recent = self.responded.iter().filter(|(_, at)| now < **at + SILENCE_MAX);
        Saved {
            promises: self.promises.hand_over(now),
            slots: self.slots.iter().map(|slot| slot.hand_over(now)).collect(),
            responded: recent.map(|(name, _)| name.clone()).collect(),
        }
    }

    pub(crate) fn take_over(&mut self, saved: Saved, now: Instant) {
        self.promises = Promises::take_over(saved.promises, now);
        for (slot, saved) in self.slots.iter_mut().zip(saved.slots) {
            slot.take_over(saved, QUIET + self.jitter, now);
        }
        self.responded = saved.responded.into_iter().map(|name| (name, now)).collect();
        self.last_step = now;
    }

    /// What the helper has reported for each address.
    pub(crate) fn locals(&self) -> impl Iterator<Item = &Local> {
        self.slots.iter().map(|slot| &slot.local)
    }
}
