//! What all peers have spent of one budget, and what they hold of it. Ledgers merge in any order, and any number of times.
//!
//! Times are ages, so that no peer relies on the clock of another.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A window slides in so many steps; what is spent counts up to one of them too long.
const SLOTS: u64 = 60;
/// Steps of a ledger in the log, where space is short.
const LOGGED_SLOTS: u64 = 12;
/// Beyond so many rows the oldest are forgotten, unless their leases are in the log.
const ROWS_MAX: usize = 64;
/// A lease in the log may be drawn on for one step of the window, and at least so long, before it is written again.
const TERM_MS_MIN: u64 = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    pub limit: u64,
    pub period_ms: u64,
    /// A token bucket that fills within the period; otherwise a sliding window.
    pub refills: bool,
}

impl Budget {
    /// How long a lease in the log may be drawn on.
    pub(crate) fn term_ms(&self) -> u64 {
        (self.period_ms / SLOTS).max(TERM_MS_MIN)
    }
}

/// What one peer says of itself.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct Row {
    version: u64,
    /// Since the row was begun.
    spent: i64,
    /// Leased, and maybe spent since.
    held: u64,
    age_ms: u64,
    /// Its leases are in the log.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    logged: bool,
}

impl Row {
    /// What a peer held when it died counts as spent, for one period from the last moment at which it may have been.
    fn lifetime_ms(&self, budget: &Budget) -> u64 {
        budget.period_ms.saturating_add(if self.logged { budget.term_ms() } else { 0 })
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub budget: Budget,
    /// A majority has seen it: it is neither new nor from a checkpoint.
    pub(crate) is_confirmed: bool,
    /// Age and amount of what still counts, oldest first. A bucket has one, which drains.
    slots: Vec<(u64, u64)>,
    rows: BTreeMap<u64, Row>,
}

fn scaled(value: u64, by: u64, over: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(by) / u128::from(over.max(1))).unwrap_or(u64::MAX)
}

impl Ledger {
    pub(super) fn new(budget: Budget) -> Self {
        Self { budget, is_confirmed: false, slots: Vec::new(), rows: BTreeMap::new() }
    }

    pub(crate) fn advance(&mut self, elapsed_ms: u64) {
        let Budget { limit, period_ms, refills } = self.budget;
        self.slots.retain_mut(|(age, amount)| {
            let before = std::mem::replace(age, age.saturating_add(elapsed_ms));
            if refills {
                *amount = amount.saturating_sub(
                    scaled(limit, *age, period_ms) - scaled(limit, before, period_ms),
                );
                *age %= period_ms.max(1);
            }
            *amount > 0 && *age < period_ms + period_ms / SLOTS
        });
        self.rows.retain(|_, row| {
            row.age_ms = row.age_ms.saturating_add(elapsed_ms);
            row.age_ms / 2 < row.lifetime_ms(&self.budget)
        });
    }

    pub(crate) fn used(&self) -> u64 {
        self.slots.iter().fold(0, |sum, (_, amount)| sum.saturating_add(*amount))
    }

    fn current(&self) -> impl Iterator<Item = (&u64, &Row)> {
        self.rows.iter().filter(|(_, row)| row.age_ms < row.lifetime_ms(&self.budget))
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows.len()
    }

    /// Until nothing in it counts any more.
    pub(crate) fn lifetime(&self) -> Duration {
        let rows = self.current().map(|(_, row)| row.lifetime_ms(&self.budget) - row.age_ms);
        self.wait_for(u64::MAX).max(Duration::from_millis(rows.max().unwrap_or(0)))
    }

    /// The most that a row may have spent by the end of its lease, and whether it has a lease.
    pub(super) fn ceiling(&self, own: u64) -> (i64, bool) {
        let row = self.rows.get(&own).copied().unwrap_or_default();
        (row.spent.saturating_add_unsigned(row.held), row.held > 0)
    }

    pub(super) fn set_logged(&mut self, own: u64, logged: bool) {
        self.rows.entry(own).or_default().logged = logged;
    }

    /// True where the log has all leases on it.
    pub(super) fn is_all_logged(&self) -> bool {
        self.current().next().is_some() && self.current().all(|(_, row)| row.logged)
    }

    /// With fewer slots. An amount only ever moves to a younger one, where it counts for longer.
    pub(super) fn for_log(&self) -> Self {
        let step = (self.budget.period_ms / LOGGED_SLOTS).max(1);
        let groups = self.slots.chunk_by(|older, younger| older.0 / step == younger.0 / step);
        let slots = groups.filter_map(|group| {
            let amount = group.iter().fold(0_u64, |sum, (_, amount)| sum.saturating_add(*amount));
            Some((group.last()?.0, amount))
        });
        Self { is_confirmed: true, slots: slots.collect(), ..self.clone() }
    }

    pub(super) fn is_current(&self, row: u64) -> bool {
        self.current().any(|(id, _)| *id == row)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.current().all(|(_, row)| row.held == 0)
    }

    /// What is neither spent nor held by another than `own`.
    pub(super) fn left_for(&self, own: u64) -> u64 {
        let others = self.current().filter(|(id, _)| **id != own);
        others.fold(self.budget.limit.saturating_sub(self.used()), |left, (_, row)| {
            left.saturating_sub(row.held)
        })
    }

    /// What peers hold that have said nothing for this long.
    pub(super) fn abandoned(&self, silence: Duration) -> u64 {
        let silent = self.current().filter(|(_, row)| Duration::from_millis(row.age_ms) > silence);
        silent.fold(0, |sum, (_, row)| sum.saturating_add(row.held))
    }

    /// Until `amount` fits again, if nobody else spends.
    pub(super) fn wait_for(&self, amount: u64) -> Duration {
        let Budget { limit, period_ms, refills } = self.budget;
        let mut missing = self.used().saturating_add(amount.min(limit)).saturating_sub(limit);
        if refills || missing == 0 {
            return Duration::from_millis(scaled(missing, period_ms, limit));
        }
        let last = self.slots.iter().find(|(_, amount)| {
            missing = missing.saturating_sub(*amount);
            missing == 0
        });
        Duration::from_millis(
            (period_ms + period_ms / SLOTS).saturating_sub(last.map_or(0, |(age, _)| *age)),
        )
    }

    /// The peer of the row `own` has spent more, or less than it thought, and holds this much now.
    pub(super) fn write(&mut self, own: u64, spent: i64, held: u64) {
        let row = self.rows.entry(own).or_default();
        *row = Row {
            version: row.version + 1,
            spent: row.spent.saturating_add(spent),
            held,
            age_ms: 0,
            logged: row.logged,
        };
        self.pour(spent);
    }

    fn pour(&mut self, change: i64) {
        let (spent, mut refund) = (change.max(0).unsigned_abs(), change.min(0).unsigned_abs());
        while refund > 0
            && let Some((age, amount)) = self.slots.pop()
        {
            self.slots.extend((amount > refund).then(|| (age, amount - refund)));
            refund = refund.saturating_sub(amount);
        }
        match self.slots.last_mut() {
            _ if spent == 0 => {}
            Some((age, amount)) if self.budget.refills || *age <= self.budget.period_ms / SLOTS => {
                *amount = amount.saturating_add(spent);
            }
            _ => self.slots.push((0, spent)),
        }
    }

    /// Takes the rows that are newer in `other`; what they have spent since counts from now.
    fn learn(&mut self, other: &Self) -> bool {
        let mut is_news = false;
        for (id, row) in other.current() {
            let known = self.rows.entry(*id).or_default();
            if row.version > known.version {
                let before = std::mem::replace(known, *row);
                self.pour(row.spent.saturating_sub(before.spent));
                is_news = true;
            }
        }
        is_news
    }

    fn rank(&self) -> (bool, u64, Reverse<u128>) {
        let ages = self.slots.iter().map(|(age, amount)| u128::from(*age) * u128::from(*amount));
        (!self.is_confirmed, self.used(), Reverse(ages.fold(0, u128::saturating_add)))
    }

    /// True where `other` knew more.
    pub(super) fn merge(&mut self, mut other: Self) -> bool {
        let is_news = self.learn(&other);
        other.learn(self);
        // Both know all now, and each counts too long what it has learned late: the smaller sum is nearer to the truth,
        // and of equal sums the older one.
        if other.rank() < self.rank() {
            (self.slots, self.is_confirmed) = (other.slots, other.is_confirmed);
        }
        let budget = self.budget;
        let is_dispensable = |(_, row): &(&u64, &Row)| {
            !row.logged || (row.spent, row.held) == (0, 0) || row.age_ms >= row.lifetime_ms(&budget)
        };
        while self.rows.len() > ROWS_MAX
            && let Some((&oldest, _)) =
                self.rows.iter().filter(is_dispensable).max_by_key(|(_, row)| row.age_ms)
        {
            self.rows.remove(&oldest);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn ledger(refills: bool) -> Ledger {
        Ledger {
            is_confirmed: true,
            ..Ledger::new(Budget { limit: 600, period_ms: 60_000, refills })
        }
    }

    #[test]
    fn a_window_gives_back_after_its_period_and_a_bucket_all_the_time() {
        let (mut window, mut bucket) = (ledger(false), ledger(true));
        for one in [&mut window, &mut bucket] {
            one.write(1, 600, 0);
            (0..10_000).for_each(|_| one.advance(3));
        }
        assert_eq!((window.used(), window.wait_for(1).as_secs()), (600, 31));
        assert_eq!((bucket.used(), bucket.wait_for(400).as_secs()), (300, 10));
        window.advance(31_000);
        assert!(window.is_empty());
    }

    #[test]
    fn a_refund_reaches_the_others() {
        let (mut one, mut other) = (ledger(false), ledger(false));
        for spent in [100, 10, -30] {
            one.advance(5000);
            one.write(1, spent, 0);
            other.merge(one.clone());
        }
        assert_eq!((one.used(), other.used()), (80, 80));
    }

    #[test]
    fn a_newcomer_does_not_count_what_has_expired() {
        let mut old = ledger(false);
        for _ in 0..5 {
            old.advance(40_000);
            old.write(1, 100, 7);
        }
        let mut new = Ledger::new(old.budget);
        new.merge(old);
        assert_eq!((new.used(), new.left_for(2)), (200, 393));
    }

    #[test]
    fn spending_that_is_learned_late_expires_on_time() {
        let (mut spender, mut absent) = (ledger(false), ledger(false));
        spender.write(1, 600, 0);
        spender.advance(50_000);
        absent.merge(spender);
        assert_eq!(absent.wait_for(1).as_secs(), 11);
    }

    #[test]
    fn a_checkpoint_that_a_wrong_clock_has_aged_gives_nothing_back() {
        let mut live = ledger(true);
        live.write(1, 500, 0);
        let mut restored = Ledger { is_confirmed: false, ..live.clone() };
        restored.advance(50_000);
        live.merge(restored.clone());
        restored.merge(live.clone());
        assert_eq!((live.used(), restored.used()), (500, 500));
    }

    #[test]
    fn leases_in_the_log_are_not_forgotten_for_being_many() {
        let mut all = ledger(false);
        for row in 0..200 {
            let mut one = ledger(false);
            one.write(row, 1, 2);
            one.set_logged(row, true);
            all.merge(one);
        }
        assert_eq!(all.left_for(200), 0);
    }

    #[test]
    fn a_ledger_in_the_log_is_shorter_and_gives_nothing_back_sooner() {
        let mut exact = ledger(false);
        for _ in 0..50 {
            exact.advance(1100);
            exact.write(1, 10, 0);
        }
        let mut logged = exact.for_log();
        assert!(logged.slots.len() <= 13 && exact.slots.len() == 50);
        while !logged.lifetime().is_zero() {
            assert!((exact.used()..=exact.used() + 50).contains(&logged.used()));
            exact.advance(700);
            logged.advance(700);
        }
        assert!(logged.is_empty());
    }

    proptest! {
        #[test]
        fn all_is_counted_once_however_it_is_told(steps in prop::collection::vec((0..3_usize, 0..50_i64, any::<prop::sample::Index>()), 1..40)) {
            let (mut peers, mut sent) = (vec![ledger(false); 3], Vec::new());
            for (peer, spent, message) in &steps {
                peers[*peer].write(*peer as u64, *spent, 0);
                sent.push(peers[*peer].clone());
                peers[*peer].merge(message.get(&sent).clone());
            }
            for other in peers.clone() {
                peers[0].merge(other);
            }
            prop_assert_eq!(peers[0].used(), steps.iter().map(|step| step.1).sum::<i64>().unsigned_abs());
        }
    }
}
