//! Limits on amounts that are known only afterwards: a request reserves an estimate, and settles it.
//!
//! It reserves from what its peer has on lease. A peer that wants more writes that into its ledger, shows the ledger to a majority, and
//! keeps what fits beside all that they know (`rounds`). Of two peers that do so at once, one at least hears of the
//! other, so leases never add up to more than is left. No leader takes part.
//!
//! That majority may restart and forget. With `onNoQuorum: deny` a lease therefore also has to be in the log (`leases`).

use std::collections::{BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use pontoon_replica::limits::OnNoQuorum;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use super::ledger::{Budget, Ledger};

const ACCOUNTS_MAX: usize = 100_000;
/// A sweep evicts the accounts above this number.
const ACCOUNTS_KEPT: usize = ACCOUNTS_MAX / 10 * 9;
/// The pause after a sweep for each account that it has kept, so that idling costs the same with any number of them.
const SWEEP_PAUSE: Duration = Duration::from_millis(10);
/// Longest wait of a request for a lease.
const LEASE_WAIT: Duration = Duration::from_secs(4);
/// Longest wait for a lease that goes through the log, which may need an election first.
const LOGGED_LEASE_WAIT: Duration = Duration::from_secs(10);
/// Longest wait of a request, over all its reservations, for what others have reserved: most give much of it back.
pub const RESERVED_WAIT: Duration = Duration::from_secs(20);
/// Peers that want the last of a budget at once may all step back; each tries so often.
const TRIES: u32 = 5;
/// A lease that nobody draws on goes back after this time; one that is in use is told again.
const LEASE_IDLE: Duration = Duration::from_secs(2);

/// Why nothing is reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// More than the whole limit.
    TooLarge,
    /// There is enough again after this time.
    Spent(Duration),
    /// Requests that are under way hold the rest.
    Reserved,
    NoQuorum,
}

/// What accounts and the exchange with other peers tell each other.
#[derive(Default)]
pub(crate) struct Link {
    /// Peers beside this one.
    pub(crate) others: AtomicU64,
    /// No majority has answered for a while.
    pub(crate) is_isolated: AtomicBool,
    pub(crate) wanted: Notify,
    busy: Mutex<Vec<Weak<Account>>>,
    /// Accounts that have changed or were evicted. `None` until a writer of checkpoints takes them.
    changed: Mutex<Option<BTreeSet<Arc<str>>>>,
    has_log: AtomicBool,
    /// The state of [`Self::random`].
    chance: AtomicU64,
}

impl Link {
    /// Leases of accounts with `onNoQuorum: deny` go through the log from now on.
    pub(crate) fn use_log(&self) {
        self.has_log.store(true, Relaxed);
    }

    fn note_change(&self, account: &Arc<str>) {
        if let Some(changed) = &mut *self.changed.lock() {
            changed.insert(account.clone());
        }
    }

    /// The accounts that have changed or were evicted since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<Arc<str>> {
        self.changed.lock().replace(BTreeSet::new()).unwrap_or_default()
    }

    /// The next number of this process's seeded sequence (`SplitMix64`).
    pub(crate) fn random(&self) -> u64 {
        let number = self.chance.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
        let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        number ^ (number >> 31)
    }
}

pub struct Budgets {
    pub(crate) link: Arc<Link>,
    accounts: Mutex<HashMap<Arc<str>, Arc<Account>>>,
    /// When the last sweep was, and how many accounts it has kept.
    swept: Mutex<Option<(Instant, usize)>>,
}

impl Default for Budgets {
    fn default() -> Self {
        Self::new(rand::random())
    }
}

/// What a round takes to the other peers.
pub(crate) struct Claim {
    pub(crate) statement: Statement,
    /// It counts only once it is in the log, too.
    pub(crate) needs_log: bool,
}

/// A ledger on its way to another peer.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Statement {
    pub(crate) account: Arc<str>,
    pub(crate) ledger: Ledger,
    /// Requests wait for more than is free: the others give back what they do not use.
    pub(crate) recalls: bool,
}

impl Budgets {
    /// `seed` is different at each start: rows are named by it.
    pub(crate) fn new(seed: u64) -> Self {
        let link = Arc::new(Link { chance: seed.into(), ..Link::default() });
        Self { link, accounts: Mutex::default(), swept: Mutex::default() }
    }

    /// The account of this name, which all peers know it by; `None` while there are too many.
    pub fn account(&self, name: &str, budget: Budget) -> Option<Arc<Account>> {
        let mut accounts = self.accounts.lock();
        if let Some(known) = accounts.get(name) {
            return Some(known.clone());
        }
        (accounts.len() < ACCOUNTS_MAX).then(|| {
            let name: Arc<str> = name.into();
            let state = Mutex::new(State::new(name.clone(), budget));
            let account =
                Arc::new(Account { name, link: self.link.clone(), state, leased: Notify::new() });
            accounts.insert(account.name.clone(), account.clone());
            account
        })
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<Account>> {
        self.accounts.lock().get(name).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Account>> {
        self.accounts.lock().values().cloned().collect()
    }

    /// Accounts that other peers have to hear of, or will.
    pub(crate) fn busy(&self) -> Vec<Arc<Account>> {
        let listed = std::mem::take(&mut *self.link.busy.lock());
        let stays = |account: &Arc<Account>| {
            let mut state = account.state();
            state.is_listed = state.is_untold
                || state.wanted > 0
                || state.held() > 0
                || state.is_claiming
                || state.is_log_outdated();
            state.is_listed
        };
        let busy: Vec<_> = listed.iter().filter_map(Weak::upgrade).filter(stays).collect();
        self.link.busy.lock().extend(busy.iter().map(Arc::downgrade));
        busy
    }

    /// Takes in what another peer knows, and gives all that is known here.
    pub(crate) fn merge(&self, statement: Statement) -> Option<Statement> {
        let Statement { account: name, ledger, recalls } = statement;
        let account = self.account(&name, ledger.budget)?;
        let mut state = account.state();
        if ledger.is_confirmed && state.held() == 0 {
            state.ledger.budget = ledger.budget;
        }
        state.merge(ledger, &self.link);
        if recalls && state.credit > 0 {
            state.credit = 0;
            state.write(0, &self.link);
        }
        Some(Statement { account: name, ledger: state.ledger.clone(), recalls: false })
    }

    /// Forgets accounts on which nothing counts; near the bound also those that have used least.
    pub fn sweep(&self) {
        let (count, swept) = (self.accounts.lock().len(), *self.swept.lock());
        if swept.is_some_and(|(at, kept)| {
            count <= ACCOUNTS_KEPT.min(2 * kept) && at.elapsed() < SWEEP_PAUSE.mul_f64(kept as f64)
        }) {
            return;
        }
        let mut all: Vec<_> =
            self.all().iter().map(|account| (account.worth(), account.name.clone())).collect();
        all.sort_unstable();
        let surplus = all.len().saturating_sub(ACCOUNTS_KEPT);
        for (_, (worth, name)) in
            all.iter().enumerate().take_while(|(place, (worth, _))| *place < surplus || *worth == 0)
        {
            let mut accounts = self.accounts.lock();
            if accounts
                .get(name)
                .is_some_and(|account| Arc::strong_count(account) == 1 && account.worth() <= *worth)
            {
                accounts.remove(name);
                self.link.note_change(name);
            }
        }
        let kept = self.accounts.lock().len();
        *self.swept.lock() = Some((Instant::now(), kept));
    }
}

/// One budget of one source.
pub struct Account {
    pub name: Arc<str>,
    link: Arc<Link>,
    state: Mutex<State>,
    leased: Notify,
}

struct State {
    account: Arc<str>,
    ledger: Ledger,
    /// What the ledger's ages count from.
    at: Instant,
    row: u64,
    /// By requests under way.
    reserved: u64,
    /// On lease, and not reserved.
    credit: u64,
    /// Shown to the others, who have not answered yet; or kept for the next round.
    claimed: u64,
    /// By requests that wait.
    wanted: u64,
    /// Since the last lease: the next one is for twice as much.
    drawn: u64,
    drawn_at: Instant,
    told_at: Instant,
    /// When it last took its share without a majority.
    shared_at: Option<Instant>,
    /// What the last claim has to bring for those who wait.
    needed: u64,
    is_short: bool,
    is_untold: bool,
    is_unsaved: bool,
    is_listed: bool,
    /// A round has its claim.
    is_claiming: bool,
    /// The claim of that round is not in the log yet, and has to be.
    awaits_log: bool,
    /// Present while its leases go through the log.
    log: Option<Logged>,
}

/// What the log has of this peer's row.
struct Logged {
    /// See [`Ledger::ceiling`]; `None` from the start of a write until it is known to be committed.
    ceiling: Option<(i64, bool)>,
    /// That of the last write.
    staged: Option<(i64, bool)>,
    /// When the last committed claim was made.
    renewed: Option<Instant>,
    /// The last write failed. Until one succeeds nothing is claimed, since that would only keep it from the other peers.
    is_failing: bool,
}

impl Logged {
    const NEW: Self =
        Self { ceiling: Some((0, false)), staged: None, renewed: None, is_failing: false };

    fn is_older_than(&self, age_ms: u64) -> bool {
        self.renewed.is_none_or(|at| at.elapsed() >= Duration::from_millis(age_ms))
    }
}

impl State {
    fn new(account: Arc<str>, budget: Budget) -> Self {
        let at = Instant::now();
        Self {
            account,
            ledger: Ledger::new(budget),
            at,
            row: 0,
            reserved: 0,
            credit: 0,
            claimed: 0,
            wanted: 0,
            drawn: 0,
            drawn_at: at,
            told_at: at,
            shared_at: None,
            needed: 0,
            is_short: false,
            is_untold: false,
            is_unsaved: false,
            is_listed: false,
            is_claiming: false,
            awaits_log: false,
            log: None,
        }
    }

    fn held(&self) -> u64 {
        self.reserved + self.credit + self.claimed
    }

    fn free(&self) -> u64 {
        self.ledger.left_for(self.row).saturating_sub(self.held())
    }

    /// All that it could have, as far as it knows.
    fn available(&self) -> u64 {
        self.credit + self.claimed + self.free()
    }

    /// True where the row's lease has grown, was given back, or is halfway through its term.
    fn is_log_outdated(&self) -> bool {
        let ceiling @ (_, holds) = self.ledger.ceiling(self.row);
        self.log.as_ref().is_some_and(|log| {
            log.ceiling != Some(ceiling)
                || (holds && log.is_older_than(self.ledger.budget.term_ms() / 2))
        })
    }

    /// Drops the credit that the log does not cover, where it has to.
    fn require_log(&mut self, is_required: bool) {
        if !is_required {
            self.log = None;
        } else if self.log.get_or_insert(Logged::NEW).is_older_than(self.ledger.budget.term_ms()) {
            self.credit = 0;
        }
    }

    fn write(&mut self, spent: i64, link: &Link) {
        // Others forget an old row, and would count all of it again.
        if !self.ledger.is_current(self.row) {
            self.row = link.random();
        }
        self.ledger.write(self.row, spent, self.held());
        self.ledger.set_logged(self.row, self.log.is_some());
        (self.is_untold, self.is_unsaved) = (true, true);
        link.note_change(&self.account);
    }

    fn merge(&mut self, ledger: Ledger, link: &Link) {
        if self.ledger.merge(ledger) {
            self.is_unsaved = true;
            link.note_change(&self.account);
        }
    }
}

impl Account {
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        if let Ok(elapsed_ms @ 1..) = u64::try_from(state.at.elapsed().as_millis()) {
            state.at += Duration::from_millis(elapsed_ms);
            state.ledger.advance(elapsed_ms);
        }
        state
    }

    /// Its budget, and how much of it is spent.
    pub fn standing(&self) -> (Budget, u64) {
        let ledger = &self.state().ledger;
        (ledger.budget, ledger.used())
    }

    /// Until all that is spent is back.
    pub fn reset(&self) -> Duration {
        self.wait_for(u64::MAX)
    }

    /// Until `amount` fits, or the whole limit if that is less, provided that nothing more is spent.
    pub fn wait_for(&self, amount: u64) -> Duration {
        self.state().ledger.wait_for(amount)
    }

    /// What is lost by forgetting it: 0 for nothing, else by the part that is used.
    fn worth(&self) -> u64 {
        let State { ledger, is_listed, .. } = &*self.state();
        if ledger.is_empty() && !is_listed {
            0
        } else {
            1 + ledger.used().min(1 << 50) * 1000 / ledger.budget.limit.max(1)
        }
    }

    /// The ledger, if it has changed since this was last asked.
    pub(crate) fn unsaved(&self) -> Option<Ledger> {
        let mut state = self.state();
        std::mem::take(&mut state.is_unsaved).then(|| state.ledger.clone())
    }

    fn tell(self: &Arc<Self>, state: &mut State, is_urgent: bool) {
        let is_new = !std::mem::replace(&mut state.is_listed, true);
        if is_new {
            self.link.busy.lock().push(Arc::downgrade(self));
        }
        if is_new || is_urgent {
            self.link.wanted.notify_one();
        }
    }

    /// Reserves the end of `amount`, or what is left of `limit`, or half of that at least; never less than its start.
    /// `patience` is how long it tries again while others hold the rest.
    pub async fn reserve(
        self: Arc<Self>,
        limit: u64,
        amount: RangeInclusive<u64>,
        policy: OnNoQuorum,
        patience: Duration,
    ) -> Result<Reservation, Refusal> {
        let (mut began, mut deadline, mut tries, mut is_contended) = (None, None, 0, false);
        let amount = loop {
            let leased = self.leased.notified();
            let drawn = self.draw(limit, &amount, policy, tries);
            if let Ok(Some(amount)) = drawn {
                break amount;
            }
            let began = *began.get_or_insert_with(Instant::now);
            if drawn == Err(Refusal::Reserved) && began.elapsed() < patience {
                (deadline, tries, is_contended) = (None, 0, true);
                sleep(Duration::from_millis(20 + self.link.random() % 180)).await;
                continue;
            }
            drawn?;
            let wait = if self.uses_log() { LOGGED_LEASE_WAIT } else { LEASE_WAIT };
            let until = *deadline.get_or_insert_with(|| Instant::now() + wait);
            timeout_at(until, leased).await.map_err(|_elapsed| Refusal::NoQuorum)?;
            if self.state().is_short {
                // The others have answered, however far away they are: the next try has its own time.
                (deadline, is_contended) = (None, true);
                tries = if began.elapsed() < patience { tries + 1 } else { TRIES };
                if tries < TRIES {
                    sleep(Duration::from_millis(self.link.random() % 20)).await;
                }
            }
        };
        let waited = began.filter(|_| is_contended).map_or(Duration::ZERO, |at| at.elapsed());
        Ok(Reservation { account: self, amount, spent: 0, settled: 0, waited })
    }

    /// `None`: a lease is asked for. `tries` of them have brought too little.
    fn draw(
        self: &Arc<Self>,
        limit: u64,
        amount: &RangeInclusive<u64>,
        policy: OnNoQuorum,
        tries: u32,
    ) -> Result<Option<u64>, Refusal> {
        let (state, least) = (&mut *self.state(), *amount.start());
        state.ledger.budget.limit = limit;
        state.require_log(policy == OnNoQuorum::Deny && self.link.has_log.load(Relaxed));
        let (others, unspent) =
            (self.link.others.load(Relaxed), limit.saturating_sub(state.ledger.used()));
        let is_alone = others == 0 && state.log.is_none();
        let is_isolated = others > 0 && self.link.is_isolated.load(Relaxed);
        if least > limit {
            return Err(Refusal::TooLarge);
        }
        if least > unspent {
            return Err(Refusal::Spent(state.ledger.wait_for(least)));
        }
        let (most, period) =
            (unspent.min(*amount.end()), Duration::from_millis(state.ledger.budget.period_ms));
        if is_alone || (is_isolated && policy == OnNoQuorum::Allow) {
            state.credit = most.min(state.available());
        } else if is_isolated
            && policy == OnNoQuorum::Share
            && state.shared_at.is_none_or(|at| at.elapsed() >= period)
        {
            state.credit = state.available() / (others + 1);
            state.shared_at = Some(state.at);
        }
        state.credit = state.credit.min(unspent.saturating_sub(state.reserved));
        state.drawn_at = state.at;
        // What a dead peer holds does not come back with the end of a request.
        let abandoned = state.ledger.abandoned(3 * LEASE_IDLE);
        let enough = if is_isolated {
            least
        } else {
            least.max(most.min(unspent.saturating_sub(abandoned)) / 2)
        };
        let is_all = is_alone || is_isolated || tries >= TRIES;
        if state.credit >= most || (state.credit >= enough && (is_all || tries >= 2)) {
            let drawn = state.credit.min(most);
            state.credit -= drawn;
            state.reserved += drawn;
            state.drawn = state.drawn.saturating_add(drawn);
            return Ok(Some(drawn));
        }
        if is_all && !is_isolated {
            let needed = least.saturating_add(abandoned);
            return Err(if needed > unspent {
                Refusal::Spent(state.ledger.wait_for(needed))
            } else {
                Refusal::Reserved
            });
        }
        state.wanted = state.wanted.saturating_add(most);
        self.tell(state, true);
        if is_isolated { Err(Refusal::NoQuorum) } else { Ok(None) }
    }

    /// Gives back what it has on lease and does not use.
    pub(crate) fn release(&self) {
        let mut state = self.state();
        state.is_untold |= state.credit > 0;
        (state.credit, state.drawn, state.wanted) = (0, 0, 0);
    }

    /// What to show the others, with a claim where more is wanted; `None` where they know all, or a round is under way.
    pub(crate) fn claim(&self) -> Option<Claim> {
        let state = &mut *self.state();
        if state.is_claiming {
            return None;
        }
        if state.drawn_at.elapsed() > LEASE_IDLE && state.shared_at.is_none() {
            state.is_untold |= state.credit > 0;
            (state.credit, state.drawn) = (0, 0);
        }
        let (wanted, kept) =
            (std::mem::take(&mut state.wanted), std::mem::take(&mut state.claimed));
        let runs_low = wanted > 0 || state.credit < state.drawn;
        let is_known = !state.is_untold && !state.is_log_outdated();
        if !runs_low && is_known && state.told_at.elapsed() < LEASE_IDLE {
            return None;
        }
        let free = state.free();
        let is_failing = state.log.as_ref().is_some_and(|log| log.is_failing);
        state.needed = if is_failing { 0 } else { wanted.saturating_sub(state.credit) };
        if runs_low && !is_failing {
            // All peers together keep no more than an eighth of what is free in stock.
            let stock_max =
                free.saturating_sub(state.needed) / 8 / (self.link.others.load(Relaxed) + 1);
            let stock =
                std::mem::take(&mut state.drawn).saturating_mul(2).max(wanted.saturating_mul(8));
            state.claimed = state.needed.min(free.max(kept))
                + stock.min(stock_max.saturating_sub(state.credit));
        }
        state.write(0, &self.link);
        (state.is_untold, state.told_at, state.is_claiming) = (false, state.at, true);
        state.awaits_log = state.log.is_some() && (state.claimed > 0 || state.is_log_outdated());
        let (account, ledger) = (self.name.clone(), state.ledger.clone());
        let statement = Statement { account, ledger, recalls: state.needed > free };
        Some(Claim { statement, needs_log: state.awaits_log })
    }

    pub(crate) fn uses_log(&self) -> bool {
        self.state.lock().log.is_some()
    }

    /// True where its claim has to be in the log, and is not.
    pub(crate) fn awaits_log(&self) -> bool {
        self.state.lock().awaits_log
    }

    pub(crate) fn is_all_logged(&self) -> bool {
        self.state().ledger.is_all_logged()
    }

    /// Takes in a ledger from the log.
    pub(crate) fn load(&self, ledger: Ledger) {
        self.state().merge(ledger, &self.link);
    }

    /// True until [`Self::stage`] has been called.
    pub(crate) fn is_first_staging(&self) -> bool {
        self.state.lock().log.as_ref().is_none_or(|log| log.staged.is_none())
    }

    /// The ledger to write to the log.
    pub(crate) fn stage(&self) -> Ledger {
        let state = &mut *self.state();
        if let Some(log) = &mut state.log {
            (log.ceiling, log.staged) = (None, Some(state.ledger.ceiling(state.row)));
        }
        state.ledger.for_log()
    }

    /// What was staged is committed, and all that the log has before it is loaded.
    pub(crate) fn commit(&self) {
        let state = &mut *self.state();
        if let Some(log) = &mut state.log {
            (log.ceiling, log.renewed) = (log.staged, Some(state.told_at));
        }
        state.awaits_log = false;
    }

    /// The answers to [`Self::claim`] are merged: what still fits is on lease now.
    pub(crate) fn conclude(&self, has_majority: bool) {
        let mut state = self.state();
        let is_unlogged = std::mem::take(&mut state.awaits_log);
        let has_quorum = has_majority && !is_unlogged;
        if let Some(log) = state.log.as_mut().filter(|_| has_majority) {
            log.is_failing = is_unlogged;
        }
        state.is_claiming = false;
        let claimed = std::mem::take(&mut state.claimed);
        let granted = if has_quorum { claimed.min(state.free()) } else { 0 };
        state.credit += granted;
        state.is_short = has_quorum && granted < state.needed;
        // Far peers that claim the same tokens step back together, and collide again. A claim that stays by chance keeps
        // those out that have stepped back.
        if state.is_short && self.link.random().is_multiple_of(2) {
            state.claimed = claimed.min(state.needed).saturating_sub(granted);
        }
        state.ledger.is_confirmed |= has_quorum;
        let ends_share = has_quorum && state.shared_at.take().is_some();
        if ends_share {
            state.credit = granted;
        }
        if granted < claimed || ends_share || !has_quorum {
            state.write(0, &self.link);
        }
        // All who wait wake up, and say again what they want.
        state.wanted = 0;
        self.leased.notify_waiters();
    }
}

/// Settled with `spent` when it is dropped, however its request ends.
pub struct Reservation {
    pub account: Arc<Account>,
    amount: u64,
    pub spent: u64,
    /// What the ledger has of it already.
    settled: u64,
    /// For what others held.
    pub waited: Duration,
}

impl Reservation {
    /// What its request may spend in all.
    pub fn amount(&self) -> u64 {
        self.settled + self.amount
    }

    /// Takes over another one of its account.
    pub fn absorb(&mut self, mut more: Self) {
        self.amount += std::mem::take(&mut more.amount);
    }

    /// Writes `spent` into the ledger, and gives back the rest. A later call corrects it, either way.
    pub fn settle(&mut self) {
        if self.amount == 0 && self.spent == self.settled {
            return;
        }
        let (state, link) = (&mut *self.account.state(), &self.account.link);
        let is_alone = link.others.load(Relaxed) == 0 && state.log.is_none();
        state.reserved -= self.amount;
        state.credit =
            if is_alone { 0 } else { (state.credit + self.amount()).saturating_sub(self.spent) };
        state.write(self.spent.checked_signed_diff(self.settled).unwrap_or(i64::MAX), link);
        if !is_alone {
            self.account.tell(state, self.spent > self.amount());
        }
        (self.amount, self.settled) = (0, self.spent);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.settle();
    }
}

#[cfg(test)]
mod tests;
