//! This peer's claim to one address: its votes, and the orders for the helper that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::election::Vote;
use super::report::Floating;
use super::{LIFETIME, LIFETIME_MAX, LINGER_MAX, RENEWAL_WINDOW};
use crate::helper::hook::Attachment;
use crate::helper::{Address, Local, Order};

pub(super) struct Slot {
    pub(super) address: IpAddr,
    require_quorum: bool,
    has_hook: bool,
    pub(super) local: Local,
    pub(super) is_outranked: bool,
    claim: Option<Claim>,
    linger_until: Option<Instant>,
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

pub(super) struct Surroundings<'a> {
    pub(super) voters: &'a BTreeSet<String>,
    pub(super) has_quorum: bool,
    pub(super) quiet: Duration,
    pub(super) now: Instant,
}

/// What a new process needs to keep the address.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Saved {
    local: Local,
    is_outranked: bool,
    /// The address may be on the interface under a claim.
    is_claimed: bool,
    has_quorum: bool,
    is_releasing: bool,
    is_survivor: bool,
    linger: Option<Duration>,
}

impl Slot {
    pub(super) fn new(address: &Address) -> Self {
        Self {
            address: address.ip,
            require_quorum: address.require_quorum,
            has_hook: !address.hook.is_empty(),
            local: Local::default(),
            is_outranked: false,
            claim: None,
            linger_until: None,
        }
    }

    pub(super) fn report(&self, report: &mut Floating, may_offer: bool, now: Instant) {
        let (address, attachment) = (self.address, self.local.attachment);
        if self.local.usable && may_offer {
            let offers = if self.is_outranked { &mut report.reserve } else { &mut report.usable };
            offers.insert(address);
        }
        report.hooks.extend(self.has_hook.then_some(address));
        report.failing.extend((attachment == Attachment::Failed).then_some(address));
        let Some(claim) = &self.claim else { return };
        report.claims.insert(address);
        // After a pause, what the helper said last is out of date.
        if self.local.is_active() && claim.renew_until.is_some_and(|until| now < until + LIFETIME) {
            report.holds.insert(address, claim.has_quorum);
            if self.has_hook && attachment != Attachment::Attached {
                report.attaching.insert(address);
            }
        }
    }

    /// Counts a promise. Returns whether the address is waiting for it.
    pub(super) fn count(&mut self, peer: &str, vote: &Vote) -> bool {
        let Some(claim) = &mut self.claim else { return false };
        let newest = claim.votes.get(peer).map_or(claim.first_sequence, |it| it.sent.sequence);
        if vote.sent.sequence < newest {
            return false;
        }
        claim.votes.insert(peer.to_owned(), vote.clone());
        !self.local.is_active()
    }

    /// Takes the helper's reply to the last order.
    pub(super) fn update(&mut self, local: &Local, was_paused: bool, now: Instant) {
        self.local.clone_from(local);
        let is_released = local.held == Some(false) || local.lingering;
        self.claim.take_if(|claim| {
            // The last order of a previous process may reach one window further.
            let margin = LIFETIME_MAX + RENEWAL_WINDOW;
            let has_expired = claim.renew_until.is_none_or(|until| now >= until + margin);
            claim.is_releasing && (is_released || has_expired)
        });
        if let Some(claim) = self.claim.as_mut().filter(|_| was_paused || local.answered) {
            (claim.quiet_since, claim.is_survivor) = (None, false);
        }
    }

    pub(super) fn is_promised(&self, now: Instant) -> bool {
        self.claim.as_ref().is_some_and(|claim| {
            claim.has_quorum && claim.renew_until.is_some_and(|until| now < until)
        })
    }

    pub(super) fn is_releasing(&self) -> bool {
        self.claim.as_ref().is_some_and(|claim| claim.is_releasing)
    }

    pub(super) fn is_lingering(&self) -> bool {
        self.linger_until.is_some()
    }

    pub(super) fn claim(&mut self, first_sequence: u64) {
        self.claim.get_or_insert_with(|| Claim { first_sequence, ..Claim::default() });
    }

    pub(super) fn release(&mut self, now: Instant) {
        let Some(claim) = self.claim.as_mut().filter(|claim| !claim.is_releasing) else { return };
        claim.is_releasing = true;
        if self.local.is_active() && self.local.attachment == Attachment::Attached {
            self.linger_until = Some(now + LINGER_MAX);
        }
    }

    pub(super) fn order(&mut self, surroundings: &Surroundings<'_>, may_linger: bool) -> Order {
        let (order, now) = (self.order_by_claim(surroundings), surroundings.now);
        let goes_on = may_linger && order.renew_until.is_none() && self.local.held == Some(true);
        self.linger_until = self.linger_until.filter(|until| goes_on && now < *until);
        if self.is_lingering() {
            return Order { renew_until: Some(now + RENEWAL_WINDOW), linger: true, ..order };
        }
        order
    }

    fn order_by_claim(&mut self, surroundings: &Surroundings<'_>) -> Order {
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
            let is_held = self.local.is_active();
            if let Some(asked) = half.filter(|_| is_held && claim.quiet_since.is_none()) {
                claim.renew_until = claim.renew_until.max(Some(asked + RENEWAL_WINDOW));
                claim.has_quorum &= has_quorum;
            } else if claim.is_survivor || !has_quorum {
                probe = true;
                claim.has_quorum = false;
                claim.is_survivor = now >= *claim.quiet_since.get_or_insert(now) + quiet;
                if !claim.is_survivor {
                    return Order { renew_until: None, probe, linger: false };
                }
                claim.renew_until = Some(now + RENEWAL_WINDOW);
            } else {
                claim.quiet_since = None;
            }
        }
        Order { renew_until: claim.renew_until, probe, linger: false }
    }

    pub(super) fn hand_over(&self, now: Instant) -> Saved {
        let claim = self.claim.as_ref().filter(|claim| claim.renew_until.is_some());
        Saved {
            local: self.local.clone(),
            is_outranked: self.is_outranked,
            is_claimed: claim.is_some(),
            has_quorum: claim.is_some_and(|claim| claim.has_quorum),
            is_releasing: self.is_releasing(),
            is_survivor: claim.is_some_and(|claim| claim.is_survivor),
            linger: self.linger_until.map(|until| until.saturating_duration_since(now)),
        }
    }

    /// The address is neither removed nor renewed until this process has votes of its own.
    pub(super) fn take_over(&mut self, saved: Saved, quiet: Duration, now: Instant) {
        self.claim = saved.is_claimed.then(|| Claim {
            renew_until: Some(now),
            has_quorum: saved.has_quorum,
            is_releasing: saved.is_releasing,
            quiet_since: now.checked_sub(quiet).filter(|_| saved.is_survivor),
            is_survivor: saved.is_survivor,
            ..Claim::default()
        });
        self.linger_until = saved.linger.map(|left| now + left);
        (self.local, self.is_outranked) = (saved.local, saved.is_outranked);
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
