//! Moves slots for concurrent requests to the peer that needs them.
//!
//! A borrower claims a number of slots. Each other peer gives up unused ones, and replies with the most that it will use, which
//! includes a claim of its own. The borrower keeps what fits beside all replies. As with leases, more than a peer's share ends
//! after [`MORE`] unless it is renewed, and less ends after [`LESS`]. A silent peer could borrow the same slots, so this needs
//! a reply from every member; during an outage, leases take over.

use std::collections::VecDeque;
use std::sync::Arc;

use super::{Flight, Flights, Turn};
use crate::limits::borrowing::message::SlotRequest;
use crate::limits::borrowing::{Conditions, Pending, Priority, RoundInfo, Waiter};
use crate::limits::timing::{INTERVAL_MAX, LESS, MORE};

/// The first round leaves spare slots with the lenders, and the second one takes them all.
const ROUNDS_MAX: u32 = 2;

/// What overrides a peer's share of one source. Times are seconds since the start.
#[derive(Default)]
pub(super) struct Loan {
    slots: u32,
    /// Until when `slots` counts if it is above the share, and if it is below.
    pub(super) raised_until: f64,
    pub(super) lowered_until: f64,
    waiters: VecDeque<Waiter<Option<Turn>>>,
    /// The round in flight, and the slots that it claims.
    pub(super) round: Option<u64>,
    claim: u32,
    renew_at: f64,
    queued: Priority,
}

impl Loan {
    pub(super) fn slots(&self, share: u32, now: f64) -> u32 {
        let until = if self.slots > share { self.raised_until } else { self.lowered_until };
        if now < until { self.slots } else { share }
    }

    pub(super) fn waiting(&self) -> u32 {
        u32::try_from(self.waiters.len()).unwrap_or(u32::MAX)
    }
}

impl Flights {
    /// `None` unless all other members lend.
    pub(super) fn lending(&self) -> Option<Conditions> {
        self.limits.conditions.load().filter(|it| !it.is_mixed && it.outage < it.timeout)
    }

    /// Queues a request for a loan, unless none can help it.
    pub(super) fn wait_for_loan(
        &self,
        source: u64,
        flight: &mut Flight,
        now: f64,
    ) -> Option<Pending<Option<Turn>>> {
        let conditions = self.lending().filter(|_| flight.demand() < self.amount)?;
        let (waiter, pending) = self.limits.backlog.waiter(now, 0.0, &conditions)?;
        let loan = flight.loan.get_or_insert_default();
        loan.waiters.push_back(waiter);
        self.schedule(source, loan);
        Some(pending)
    }

    fn schedule(&self, source: u64, loan: &mut Loan) {
        if loan.round.is_none() {
            self.limits.backlog.push(self.of(source), &mut loan.queued, Priority::Urgent);
        }
    }

    pub(crate) fn begin(&self, source: u64, round: &RoundInfo) -> Option<SlotRequest> {
        let (now, rules) = (round.sent, self.limits.rules());
        let mut shard = self.limits.slots.shard(self.of(source))?;
        let flight = shard.sources.get_mut(&self.of(source))?;
        let (share, demand) = (self.share(flight, now, &rules), flight.demand());
        let loan = flight.loan.as_mut()?;
        if std::mem::take(&mut loan.queued) == Priority::Unqueued || loan.round.is_some() {
            return None;
        }
        if loan.waiters.is_empty() && (demand <= share || now < loan.renew_at) {
            // Requests above the share must keep the lenders' slots lowered until they end.
            if loan.slots(share, now).max(demand) > share {
                self.schedule(source, loan);
            }
            return None;
        }
        let is_retry = loan.waiters.front().is_some_and(|waiter| waiter.rounds > 0);
        loan.waiters.iter_mut().for_each(|waiter| waiter.rounds += 1);
        // Each peer gets an equal part of the spare slots, so that most requests need no round.
        let members = u32::try_from(round.others + 1).unwrap_or(u32::MAX);
        let keep = if is_retry { 0 } else { self.amount.saturating_sub(demand) / members };
        (loan.round, loan.claim) = (Some(round.id), demand + keep);
        loan.renew_at = now + INTERVAL_MAX.as_secs_f64();
        Some(SlotRequest { amount: self.amount, keep })
    }

    pub(crate) fn lend(
        &self,
        source: u64,
        request: SlotRequest,
        has_priority: bool,
        now: f64,
    ) -> Option<u32> {
        let rules = self.limits.rules();
        self.update(source, now, &rules, |flight| {
            let (slots, demand) = (self.slots(flight, now, &rules), flight.demand());
            let loan = flight.loan.get_or_insert_default();
            loan.slots = slots.min(flight.count.saturating_add(request.keep / 2).max(request.keep));
            loan.lowered_until = now + LESS.as_secs_f64();
            loan.claim = loan.claim.min(demand.max(loan.slots));
            // If claims that exceed the limit together all stood, none might get a slot.
            if has_priority && request.keep == 0 && loan.claim > flight.count {
                loan.claim = 0;
                loan.waiters.iter_mut().for_each(|waiter| waiter.rounds = waiter.rounds.min(1));
            }
            loan.slots.max(loan.claim).max(flight.count)
        })
    }

    pub(crate) fn finish(
        self: &Arc<Self>,
        source: u64,
        round: &RoundInfo,
        replies: &[u32],
        now: f64,
    ) {
        // Outside the lock: the turn of a request that has gone is dropped, which takes it.
        for (waiter, passes) in self.settle(source, round, replies, now).unwrap_or_default() {
            waiter.resolve(passes.then(|| Turn { flights: self.clone(), source }));
        }
    }

    /// Returns the requests that are decided, and whether each has got a slot.
    fn settle(
        &self,
        source: u64,
        round: &RoundInfo,
        replies: &[u32],
        now: f64,
    ) -> Option<Vec<(Waiter<Option<Turn>>, bool)>> {
        let mut shard = self.limits.slots.shard(self.of(source))?;
        let flight = shard.sources.get_mut(&self.of(source))?;
        let loan = flight.loan.as_mut().filter(|loan| loan.round == Some(round.id))?;
        let (claim, is_complete) = (std::mem::take(&mut loan.claim), replies.len() == round.others);
        loan.round = None;
        if is_complete {
            loan.slots = replies.iter().copied().fold(self.amount, u32::saturating_sub).min(claim);
            loan.raised_until = round.sent + MORE.as_secs_f64();
        }
        let slots = self.slots(flight, now, &self.limits.rules());
        let timeout = self.lending().map_or(0.0, |conditions| conditions.timeout);
        let (loan, mut decided) = (flight.loan.as_mut()?, Vec::new());
        for waiter in std::mem::take(&mut loan.waiters) {
            if flight.count < slots {
                flight.count += 1;
                decided.push((waiter, true));
            } else if (waiter.rounds < ROUNDS_MAX || !is_complete) && now < waiter.due + timeout {
                loan.waiters.push_back(waiter);
            } else {
                decided.push((waiter, false));
            }
        }
        self.schedule(source, loan);
        Some(decided)
    }
}
