//! Requests under way, over all peers: each peer lets its part of them pass.

use std::sync::Arc;

use tokio::time::Instant;

use super::Limits;
use super::message::{Claim, LeaseOf};
use super::share::{Rules, Share};
use super::table::{Entry, Lease, Moment, Table};

/// What one limiter has under way.
pub struct Flights {
    limits: Arc<Limits>,
    /// Requests of one source at once, over all peers.
    amount: u32,
    table: Table<Flight>,
}

/// A request under way, until it is dropped.
pub struct Turn {
    flights: Arc<Flights>,
    source: u64,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Some(mut shard) = self.flights.table.shard(self.source) else { return };
        let Some(flight) = shard.get(self.source) else { return };
        flight.count = flight.count.saturating_sub(1);
        if flight.count == 0 && !flight.listed {
            shard.forget(self.source);
        }
    }
}

impl Flights {
    pub(super) fn new(limits: Arc<Limits>, amount: u32) -> Self {
        Self { limits, amount, table: Table::new() }
    }

    /// `None` where the source has all its requests under way.
    pub fn turn(self: &Arc<Self>, source: &[u8], now: Instant) -> Option<Turn> {
        let source = self.limits.source(source);
        let (now, rules) = (self.limits.seconds(now), self.limits.rules());
        let mut shard = self.table.shard(source)?;
        let flight = shard.entry(source, &self.amount, now, &rules);
        let places = places(self.amount, flight.share.part(now, &rules));
        let passes = flight.count < places;
        if passes {
            flight.count += 1;
            flight.most = flight.most.max(flight.count);
        } else {
            flight.refused = flight.refused.saturating_add(1);
        }
        let busy = !passes || flight.count * 2 > places.max(2);
        if busy && rules.even < 1.0 && !std::mem::replace(&mut flight.listed, true) {
            self.table.list(&mut shard, source);
            self.limits.want();
        }
        drop(shard);
        passes.then(|| Turn { flights: self.clone(), source })
    }

    pub(super) fn claims(&self, moment: &Moment, rules: &Rules, each: impl FnMut(u64, Claim)) {
        self.table.claims(&self.amount, moment, rules, each);
    }

    pub(super) fn lease(&self, lease: &Lease, now: f64, rules: &Rules) {
        self.table.lease(&self.amount, lease, now, rules);
    }
}

/// How many requests a part comes to: one at least, unless there are none at all.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to `amount`")]
fn places(amount: u32, part: f64) -> u32 {
    // Shares lose their last digits on the way.
    ((f64::from(amount) * part + 1e-3) as u32).clamp(amount.min(1), amount)
}

#[derive(Debug)]
struct Flight {
    count: u32,
    /// Most at once, and those that were refused, since the leader was told.
    most: u32,
    refused: u32,
    share: Share,
    listed: bool,
}

impl Entry for Flight {
    type Limit = u32;

    fn new(_: &u32, _: f64, rules: &Rules) -> Self {
        Self { count: 0, most: 0, refused: 0, share: rules.first, listed: false }
    }

    fn lease(&mut self, _: &u32, lease: &Lease, now: f64, rules: &Rules) {
        self.share = if lease.share.is_leased(now, rules) { lease.share } else { Share::EVEN };
    }

    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    fn claim(&mut self, amount: &u32, moment: &Moment, rules: &Rules) -> Option<Claim> {
        let part = self.share.part(moment.now, rules);
        let leased = self.share.is_leased(moment.now, rules);
        let most = std::mem::replace(&mut self.most, self.count);
        let demand = most.saturating_add(std::mem::take(&mut self.refused));
        if !leased && demand <= places(*amount, part) / 2 {
            return None;
        }
        // What is under way stays so, even if the share has become smaller.
        let used = f64::from(self.count) / f64::from((*amount).max(1));
        Some(Claim {
            of: LeaseOf::default(),
            part: part.max(used) as f32,
            demand: demand as f32,
            returned: 0.0,
            yields: false,
            fresh: leased && self.share.is_of(moment.followed),
        })
    }

    fn worth(&self, _: &u32, _: f64, _: &Rules) -> Option<f64> {
        (self.count > 0).then(|| f64::from(self.count))
    }

    fn listed(&mut self) -> &mut bool {
        &mut self.listed
    }
}
