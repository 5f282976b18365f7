//! Requests in flight, over all peers: each peer lets its part of them pass, and borrows what it lacks.

mod loans;

use std::sync::Arc;

use tokio::time::Instant;

use self::loans::Loan;
use super::Limits;
use super::borrowing::Decision;
use super::message::{Claim, LeaseOf};
use super::share::{Rules, Share};
use super::table::{Entry, Lease, Moment};
use super::timing::MORE;

/// What one limiter has in flight.
pub struct Flights {
    limits: Arc<Limits>,
    id: u64,
    /// Requests of one source at once, over all peers.
    amount: u32,
}

/// A request in flight, until it is dropped.
pub struct Turn {
    flights: Arc<Flights>,
    source: u64,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let of = self.flights.of(self.source);
        let Some(mut shard) = self.flights.limits.slots.shard(of) else { return };
        let Some(flight) = shard.sources.get_mut(&of) else { return };
        flight.count = flight.count.saturating_sub(1);
        if flight.count == 0 && !flight.listed && flight.loan.is_none() {
            shard.sources.remove(&of);
        }
    }
}

impl Flights {
    pub(super) fn new(limits: Arc<Limits>, id: u64, amount: u32) -> Self {
        Self { limits, id, amount }
    }

    /// Takes a slot, from other peers if necessary. `None` where the source has all its requests in flight.
    pub fn acquire(self: &Arc<Self>, source: &[u8], now: Instant) -> Decision<Option<Turn>> {
        let source = self.limits.source(source);
        let (now, rules) = (self.limits.seconds(now), self.limits.rules());
        let decided = self.update(source, now, &rules, |flight| {
            let was_listed = flight.listed;
            (self.decide(source, flight, now, &rules), flight.listed && !was_listed)
        });
        let Some((decision, needs_leader)) = decided else { return Decision::Ready(None) };
        if needs_leader {
            self.limits.want();
        }
        decision
    }

    fn decide(
        self: &Arc<Self>,
        source: u64,
        flight: &mut Flight,
        now: f64,
        rules: &Rules,
    ) -> Decision<Option<Turn>> {
        let slots = self.slots(flight, now, rules);
        let passes = flight.count < slots;
        if passes {
            flight.count += 1;
            flight.most = flight.most.max(flight.count);
        } else if let Some(pending) = self.wait_for_loan(source, flight, now) {
            return Decision::Pending(pending);
        } else if flight.listed || self.lending().is_none() {
            flight.refused = flight.refused.saturating_add(1);
        }
        let busy = !passes || flight.count * 2 > slots.max(2);
        if busy && rules.even < 1.0 && !flight.listed && self.lending().is_none() {
            flight.listed = true;
        }
        Decision::Ready(passes.then(|| Turn { flights: self.clone(), source }))
    }

    /// The slots that this peer has without a loan.
    fn share(&self, flight: &Flight, now: f64, rules: &Rules) -> u32 {
        // The process before this one may have lent them.
        let may_be_lent = now < MORE.as_secs_f64() && self.limits.conditions.load().is_some();
        let part = if may_be_lent { 0.0 } else { flight.share.part(now, rules) };
        places(self.amount, part, self.limits.growth())
    }

    fn slots(&self, flight: &Flight, now: f64, rules: &Rules) -> u32 {
        let share = self.share(flight, now, rules);
        flight.loan.as_ref().map_or(share, |loan| loan.slots(share, now).max(share.min(1)))
    }

    pub(super) fn lease(&self, lease: &Lease, now: f64, rules: &Rules) {
        let share = if lease.share.is_leased(now, rules) { lease.share } else { Share::EVEN };
        self.update(lease.source, now, rules, |flight| {
            (flight.share, flight.listed) = (share, true);
        });
    }

    fn of(&self, source: u64) -> LeaseOf {
        LeaseOf { limiter: self.id, source }
    }

    fn update<T>(
        &self,
        source: u64,
        now: f64,
        rules: &Rules,
        operation: impl FnOnce(&mut Flight) -> T,
    ) -> Option<T> {
        let (amount, share) = (self.amount, rules.first);
        let create =
            || Flight { amount, count: 0, most: 0, refused: 0, share, listed: false, loan: None };
        self.limits.slots.update(self.of(source), now, create, operation)
    }
}

/// How many requests a part comes to: one at least, unless there are none at all. `growth` adds the slots of absent peers.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to `amount`")]
fn places(amount: u32, part: f64, growth: f64) -> u32 {
    let exact = f64::from(amount) * part * growth;
    // Shares lose their last digits on the way. While a peer is absent, no loan can collect the fractions.
    let rounded = if growth > 1.0 { (exact - 1e-3).ceil() } else { exact + 1e-3 };
    (rounded as u32).clamp(amount.min(1), amount)
}

pub(super) struct Flight {
    /// Of its limiter.
    amount: u32,
    count: u32,
    /// Most at once, and those that were refused, since the leader was told.
    most: u32,
    refused: u32,
    share: Share,
    listed: bool,
    loan: Option<Box<Loan>>,
}

impl Flight {
    /// Requests that are in flight or wait for a slot.
    fn demand(&self) -> u32 {
        self.count.saturating_add(self.loan.as_ref().map_or(0, |loan| loan.waiting()))
    }

    /// What the leader is told; `None` when it need not know of the source any more.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    pub(super) fn claim(&mut self, moment: &Moment, rules: &Rules, growth: f64) -> Option<Claim> {
        let part = self.share.part(moment.now, rules);
        let leased = self.share.is_leased(moment.now, rules);
        let most = std::mem::replace(&mut self.most, self.count);
        let demand = most.saturating_add(std::mem::take(&mut self.refused));
        if !leased && demand <= places(self.amount, part, growth) / 2 {
            self.listed = false;
            return None;
        }
        // What is in flight stays so, even if the share has become smaller.
        let used = f64::from(self.count) / f64::from(self.amount.max(1)) / growth;
        Some(Claim {
            of: LeaseOf::default(),
            part: part.max(used) as f32,
            demand: demand as f32,
            returned: 0.0,
            yields: false,
            fresh: leased && self.share.is_of(moment.followed),
        })
    }
}

impl Entry for Flight {
    fn is_listed(&self) -> bool {
        self.listed
    }

    fn is_in_use(&self) -> bool {
        self.demand() > 0 || self.loan.as_ref().is_some_and(|loan| loan.round.is_some())
    }

    fn expires_at(&self) -> f64 {
        self.loan.as_ref().map_or(0.0, |loan| loan.lowered_until.max(loan.raised_until))
    }

    fn worth(&self, _: f64) -> f64 {
        if self.listed { f64::MAX } else { self.demand().into() }
    }
}
