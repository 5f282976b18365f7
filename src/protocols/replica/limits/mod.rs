//! Cluster-wide limits: each peer has a share of each limit, decides alone within it, and gets what it lacks by [`borrowing`].
//! Where borrowing would make many requests wait, or a peer does not lend, leases also move the shares.
//!
//! Without news a peer's share is even: one part in as many as there are peers. Where a source is busy, the leader
//! gives leases on other shares, so that nearly all of a limit is where its requests are. A lease on more than the even
//! share ends early, one on less ends late, and nobody gets more before the others are known to have less. So the
//! shares never add up to more than the whole, whatever is lost on the way (`pontoon_limits::rate` is the leader's side).
//!
//! No lease includes the even share of a silent peer. A majority uses that share beside its own (`rates/inheritance.rs`), so a
//! silent peer that is still serving adds to the total. The exception is a limiter that *yields*: its peers give up their share
//! when they lose the leader, and the others use it only once the leader says so.

pub mod borrowing;
mod flights;
pub mod message;
pub mod ranking;
mod rates;
mod share;
mod table;
mod tally;
#[cfg(test)]
mod tests;
mod timing;

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::borrowing::{Decision, Pending};
pub use self::flights::{Flights, Turn};

use self::borrowing::{Backlog, SharedConditions};
use self::flights::Flight;
use self::message::{Grant, Grants, Question};

pub use self::rates::{Checkpoint, Origin, Rate, Rates, Taken};

use self::rates::Bucket;
use self::share::{Absence, Rules, Share};
use self::table::Table;

pub use self::tally::Tally;
pub use self::timing::{INTERVAL_MAX, Protocol, Terms, Timing, YIELD_AFTER};

use pontoon_base::cores::is_sweep_due;

/// The share of a peer that has no requests of a busy source, as a part of the even share: enough for its first ones.
pub const SPARE: f64 = 1.0 / 16.0;

/// Exchanges with the leader in which a lease moves, at most: it learns who is busy, the others return their shares, and it
/// grants them. That takes four where nobody is slow.
const LEASE_INTERVALS: u32 = 10;

/// What a peer admits that reaches no majority.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum OnNoQuorum {
    /// The peer's even share passes.
    #[default]
    Share,
    /// All pass.
    Allow,
    /// None pass.
    Deny,
}

/// Which limiter: its name, who uses it, and its options. Peers must agree on all of them.
pub struct Identity<'a> {
    pub kind: &'static str,
    pub name: &'a str,
    pub user: &'a str,
    /// As JSON. A new option must be omitted at its default, or two releases in one cluster would each have the whole limit.
    pub options: &'a [u8],
}

/// The last answer that was followed.
#[derive(Debug, Clone, Copy, Default)]
struct Followed {
    term: u64,
    mark: u64,
    /// When its question was sent, in seconds since the start.
    sent: f64,
}

/// What sources are counted by, where a cluster is configured.
struct Shared {
    timing: Timing,
    is_pipelined: AtomicBool,
    /// Of this start of the program.
    boot: u64,
    members: AtomicU32,
    /// Bits of [`Followed::sent`]: 0 until there is a first one.
    heard: AtomicU64,
    /// Bits of the time at which the last question was sent whose answer was not provisional: 0 until there is a first one.
    granted: AtomicU64,
    is_new: AtomicBool,
    /// Bits of the time at which this process joined its cluster: 0 if it began as a member.
    joined: AtomicU64,
    /// How many limiters need to know whether there is a quorum.
    watchers: AtomicU32,
    /// Bits of the [`Absence`] of the peers that have yielded, as the last answer had it: 0 parts if it had none.
    yielded_parts: AtomicU64,
    yielded_since: AtomicU64,
    followed: Mutex<Followed>,
    sequence: AtomicU64,
    claimed: Mutex<f64>,
    wanted: Notify,
}

impl Shared {
    fn terms(&self) -> Terms {
        let is_pipelined = self.is_pipelined.load(Ordering::Relaxed);
        self.timing.terms(if is_pipelined { Protocol::Pipelined } else { Protocol::Sequential })
    }
}

/// All limits of this peer. Limiters of the same identity share what they count.
pub struct Limits {
    started: Instant,
    /// Keys of a hash that nobody guesses; all peers of a cluster have them alike.
    keys: [u64; 2],
    shared: Option<Shared>,
    conditions: SharedConditions,
    backlog: Backlog,
    buckets: Arc<Table<Bucket>>,
    slots: Arc<Table<Flight>>,
    /// For the limiters with `scope: peer`. It has the same tables.
    unshared: OnceLock<Arc<Self>>,
    rates: Registry<u64, Rates>,
    flights: Registry<u64, Flights>,
    tallies: Registry<String, Tally>,
}

/// What is in use, by key.
struct Registry<K, T>(Mutex<BTreeMap<K, Weak<T>>>);

impl<K: Ord + Clone, T> Registry<K, T> {
    fn new() -> Self {
        Self(Mutex::default())
    }

    fn get(&self, key: K, make: impl FnOnce() -> T) -> Arc<T> {
        let mut known = self.0.lock();
        if let Some(one) = known.get(&key).and_then(Weak::upgrade) {
            return one;
        }
        if is_sweep_due(known.len()) {
            known.retain(|_, one| one.strong_count() > 0);
        }
        let made = Arc::new(make());
        known.insert(key, Arc::downgrade(&made));
        made
    }

    fn find(&self, key: &K) -> Option<Arc<T>> {
        self.0.lock().get(key)?.upgrade()
    }

    fn is_used(&self) -> bool {
        self.0.lock().values().any(|one| one.strong_count() > 0)
    }

    fn all(&self) -> Vec<(K, Arc<T>)> {
        let known = self.0.lock();
        known.iter().filter_map(|(key, one)| Some((key.clone(), one.upgrade()?))).collect()
    }
}

impl Limits {
    /// Limits of a peer that is alone: only counted, never shared.
    pub fn alone() -> Arc<Self> {
        Arc::new(Self::new([random(), random()], None, Instant::now()))
    }

    /// As [`Self::alone`]. It can restore the checkpoints of a process with the same `key`.
    pub fn alone_with(key: &[u8; 32]) -> Arc<Self> {
        Arc::new(Self::new(hash_keys(key), None, Instant::now()))
    }

    /// Limits that `members` peers share, of a program that starts now. `key` is the same for all of them, `boot` is of this
    /// start alone.
    pub fn shared(
        timing: Timing,
        key: &[u8; 32],
        boot: u64,
        members: u32,
        now: Instant,
    ) -> Arc<Self> {
        let shared = Shared {
            timing,
            is_pipelined: AtomicBool::new(true),
            boot,
            members: AtomicU32::new(members.max(1)),
            heard: AtomicU64::new(0),
            granted: AtomicU64::new(0),
            is_new: AtomicBool::new(true),
            joined: AtomicU64::new(0),
            watchers: AtomicU32::new(0),
            yielded_parts: AtomicU64::new(0),
            yielded_since: AtomicU64::new(0),
            followed: Mutex::default(),
            sequence: AtomicU64::new(0),
            claimed: Mutex::default(),
            wanted: Notify::new(),
        };
        Arc::new(Self::new(hash_keys(key), Some(shared), now))
    }

    fn new(keys: [u64; 2], shared: Option<Shared>, started: Instant) -> Self {
        Self {
            started,
            keys,
            shared,
            conditions: SharedConditions::default(),
            backlog: Backlog::new(),
            buckets: Arc::new(Table::new()),
            slots: Arc::new(Table::new()),
            unshared: OnceLock::new(),
            rates: Registry::new(),
            flights: Registry::new(),
            tallies: Registry::new(),
        }
    }

    /// Token buckets of this peer, whatever the others admit.
    pub fn own_rates(&self, rate: Rate) -> Arc<Rates> {
        Arc::new(Rates::new(self.unshared(), random(), rate, false))
    }

    /// Limits on the requests that this peer has under way, whatever the others have.
    pub fn own_flights(&self, amount: u32) -> Arc<Flights> {
        Arc::new(Flights::new(self.unshared(), random(), amount))
    }

    fn unshared(&self) -> Arc<Self> {
        let create = || {
            let (buckets, slots) = (self.buckets.clone(), self.slots.clone());
            Arc::new(Self { buckets, slots, ..Self::new(self.keys, None, self.started) })
        };
        self.unshared.get_or_init(create).clone()
    }

    /// Frees the memory of sources that have expired. Call it every few seconds.
    pub fn sweep(&self, now: Instant) {
        self.buckets.sweep(self.seconds(now));
        self.slots.sweep(self.seconds(now));
    }

    /// Token buckets, which all peers share where there are others.
    pub fn rates(self: &Arc<Self>, who: &Identity<'_>, rate: Rate) -> Arc<Rates> {
        self.rates_by_id(self.identity(who), rate)
    }

    fn rates_by_id(self: &Arc<Self>, id: u64, rate: Rate) -> Arc<Rates> {
        self.rates.get(id, || Rates::new(self.clone(), id, rate, rate.is_slow()))
    }

    /// Limits on requests under way, which all peers share where there are others.
    pub fn flights(self: &Arc<Self>, who: &Identity<'_>, amount: u32) -> Arc<Flights> {
        self.flights_by_id(self.identity(who), amount)
    }

    fn flights_by_id(self: &Arc<Self>, id: u64, amount: u32) -> Arc<Flights> {
        self.flights.get(id, || Flights::new(self.clone(), id, amount))
    }

    /// Counts what a middleware admits and denies, over all who use it.
    pub fn tally(&self, middleware: &str) -> Arc<Tally> {
        self.tallies.get(middleware.to_owned(), Tally::default)
    }

    /// What has been counted, by middleware.
    pub fn tallies(&self) -> Vec<(String, Arc<Tally>)> {
        self.tallies.all()
    }

    /// Whether a quorum has answered lately, or there is nobody to ask. It is known only while a limiter watches it.
    pub fn has_quorum(&self, now: Instant) -> bool {
        let Some(shared) = &self.shared else { return true };
        let heard = f64::from_bits(shared.heard.load(Ordering::Relaxed));
        shared.members.load(Ordering::Relaxed) == 1
            || self.seconds(now) < heard + shared.timing.patience().as_secs_f64()
    }

    /// How long a lease may take to arrive.
    fn lease_delay(&self) -> Duration {
        let Some(shared) = &self.shared else { return Duration::ZERO };
        LEASE_INTERVALS * shared.terms().interval
    }

    /// Peers that differ in it cannot understand each other's shares.
    pub fn fingerprint(&self, protocol: Protocol) -> u64 {
        let Some(Shared { timing, .. }) = &self.shared else { return 0 };
        match protocol {
            Protocol::Pipelined => self.hash(&[b"shares 2"]),
            Protocol::Sequential => {
                let interval = timing.sync_interval.as_nanos().to_le_bytes();
                let election = timing.election.as_nanos().to_le_bytes();
                self.hash(&[b"shares 1".as_slice(), &interval, &election])
            }
        }
    }

    /// Seconds since the start.
    fn seconds(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.started).as_secs_f64()
    }

    /// What shares go by at this moment.
    fn rules(&self) -> Rules {
        let Some(shared) = &self.shared else { return Rules::ALONE };
        let even = 1.0 / f64::from(shared.members.load(Ordering::Relaxed));
        let first = if self.is_new() {
            // The process before this one may have lent its share.
            let less = shared.terms().less.max(shared.timing.terms(Protocol::Pipelined).less);
            let joined = f64::from_bits(shared.joined.load(Ordering::Relaxed));
            Share::of_new_process(SPARE * even, joined + less.as_secs_f64())
        } else {
            Share::EVEN
        };
        Rules { even, first }
    }

    /// By how much this peer's slots grow, because it is in a majority that gets no response from the other peers.
    fn growth(&self) -> f64 {
        let absence = self.conditions.load().and_then(|conditions| conditions.absence);
        1.0 + absence.map_or(0.0, |absence| absence.parts)
    }

    /// What the shares of a limiter that yields go by: the others get the share of a peer that the leader does not hear.
    fn yielding_rules(&self, now: f64) -> Rules {
        let rules = self.rules();
        let Some(shared) = self.shared.as_ref().filter(|_| rules.even < 1.0) else { return rules };
        let granted = f64::from_bits(shared.granted.load(Ordering::Relaxed));
        if granted <= 0.0 {
            Rules { first: Share::of_new_process(SPARE * rules.even, f64::INFINITY), ..rules }
        } else if now >= granted + YIELD_AFTER.as_secs_f64() {
            Rules { even: SPARE * rules.even, ..rules }
        } else {
            rules
        }
    }

    /// The peers that the leader knows to have given up their shares of the limiters that yield.
    fn yielded(&self, now: f64) -> Option<Absence> {
        let shared = self.shared.as_ref()?;
        // In the reverse order of `follow`, so that no value is older than the one before it.
        let [granted, parts, since] =
            [&shared.granted, &shared.yielded_parts, &shared.yielded_since]
                .map(|bits| f64::from_bits(bits.load(Ordering::Acquire)));
        let is_current = now < granted + timing::MORE.as_secs_f64();
        (parts > 0.0 && is_current).then_some(Absence { parts, since })
    }

    /// Without a limiter that watches the quorum, this peer asks the leader nothing, and may count as silent there. So for the
    /// first one, shares that yield begin as in a new process.
    fn add_watcher(&self) {
        let Some(shared) = &self.shared else { return };
        if shared.watchers.fetch_add(1, Ordering::Relaxed) > 0 {
            return;
        }
        let now = self.seconds(Instant::now());
        if now > f64::from_bits(shared.granted.load(Ordering::Relaxed)) + timing::MORE.as_secs_f64()
        {
            shared.granted.store(0, Ordering::Relaxed);
            shared.heard.store(now.to_bits(), Ordering::Relaxed);
        }
        self.want();
    }

    fn remove_watcher(&self) {
        if let Some(shared) = &self.shared {
            shared.watchers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Whether a limiter needs this peer to keep asking the leader.
    pub fn watches_quorum(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.watchers.load(Ordering::Relaxed) > 0)
    }

    /// Whether a source has a lease, or needs one.
    pub fn has_claims(&self) -> bool {
        self.buckets.has_listed() || self.slots.has_listed()
    }

    fn source(&self, source: &[u8]) -> u64 {
        self.hash(&[source])
    }

    /// All peers of a cluster come to this number.
    #[expect(deprecated, reason = "the one hash of the standard library that takes a key")]
    fn hash(&self, parts: &[&[u8]]) -> u64 {
        let [first, second] = self.keys;
        let mut hasher = std::hash::SipHasher::new_with_keys(first, second);
        for part in parts {
            hasher.write(part);
        }
        hasher.finish()
    }

    fn identity(&self, who: &Identity<'_>) -> u64 {
        let separate = b"\0".as_slice();
        let (name, user) = (who.name.as_bytes(), who.user.as_bytes());
        let parts = [who.kind.as_bytes(), separate, name, separate, user, separate, who.options];
        self.hash(&parts)
    }

    /// A source is busy: the leader should hear of it soon.
    fn want(&self) {
        if let Some(shared) = &self.shared {
            shared.wanted.notify_one();
        }
    }

    /// Waits until a source has become busy.
    pub async fn wanted(&self) {
        match &self.shared {
            Some(shared) => shared.wanted.notified().await,
            None => std::future::pending().await,
        }
    }

    /// True where a limiter counts for all peers.
    pub fn in_use(&self) -> bool {
        self.rates.is_used() || self.flights.is_used()
    }

    /// The cluster has so many peers now.
    pub fn set_members(&self, members: u32, now: Instant) {
        let Some(shared) = &self.shared else { return };
        let members = members.max(1);
        let before = shared.members.load(Ordering::Relaxed);
        // This comes first, because a request would cap a full bucket at the new share, and it would then shrink twice.
        if members > before {
            self.shrink_shared_buckets(1.0 / f64::from(members), self.seconds(now));
        }
        shared.members.store(members, Ordering::Relaxed);
        if members < before {
            self.buckets.for_each(|_, bucket| bucket.grow(f64::from(before) / f64::from(members)));
        }
    }

    /// Leaves out the buckets of limiters with `scope: peer`, which are in the same table.
    fn shrink_shared_buckets(&self, smaller_even: f64, now: f64) {
        let shared_limiters: BTreeMap<_, _> = self.rates.all().into_iter().collect();
        self.buckets.for_each(|of, bucket| {
            if let Some(rates) = shared_limiters.get(&of.limiter) {
                rates.shrink(of.source, bucket, smaller_even, now);
            }
        });
    }

    /// This process has become a member. It waits for its share from now on, however long ago it started, because the other
    /// members need time to reduce theirs.
    pub fn record_join(&self, now: Instant) {
        if let Some(shared) = &self.shared {
            shared.joined.store(self.seconds(now).to_bits(), Ordering::Relaxed);
        }
    }

    /// The cluster speaks this protocol now.
    pub fn set_protocol(&self, protocol: Protocol) {
        if let Some(shared) = &self.shared {
            shared.is_pipelined.store(protocol == Protocol::Pipelined, Ordering::Relaxed);
        }
    }

    /// True while there are others, and no leader has told this process its shares.
    pub fn is_new(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| {
            shared.members.load(Ordering::Relaxed) > 1 && shared.is_new.load(Ordering::Relaxed)
        })
    }

    /// What this peer tells the leader now; `None` if it is alone.
    pub fn question(&self, now: Instant) -> Option<Question> {
        let shared = self.shared.as_ref()?;
        if shared.members.load(Ordering::Relaxed) == 1 {
            return None;
        }
        let followed = *shared.followed.lock();
        let now = self.seconds(now);
        let past = {
            let mut claimed = shared.claimed.lock();
            now - std::mem::replace(&mut *claimed, now)
        };
        let moment = table::Moment { now, past: past.max(1e-3), followed: followed.sent };
        let (rules, protocol) = (self.rules(), shared.terms().protocol);
        let yielding = self.yielding_rules(now);
        let mut claims = self
            .buckets
            .claims(|bucket| bucket.claim(&moment, if bucket.yields { &yielding } else { &rules }));
        let growth = self.growth();
        claims.extend(self.slots.claims(|flight| flight.claim(&moment, &rules, growth)));
        message::keep_most_active(&mut claims);
        Some(Question {
            protocol,
            fingerprint: self.fingerprint(protocol),
            boot: shared.boot,
            sequence: shared.sequence.fetch_add(1, Ordering::Relaxed) + 1,
            term: followed.term,
            mark: followed.mark,
            members: shared.members.load(Ordering::Relaxed),
            claims,
        })
    }

    /// Follows the answer to a question that was sent at `sent`, unless that of a later question or leader has come before.
    pub fn follow(&self, term: u64, grants: &Grants, sent: Instant, now: Instant) {
        let Some(shared) = &self.shared else { return };
        // Never 0, which stands for none.
        let (sent, now) = (self.seconds(sent).max(1e-9), self.seconds(now));
        let outlook = grants.outlook.unwrap_or_default();
        let mut followed = shared.followed.lock();
        if sent < followed.sent || term < followed.term {
            return;
        }
        *followed = Followed { term, mark: grants.mark, sent };
        drop(followed);
        shared.heard.store(sent.to_bits(), Ordering::Relaxed);
        let (terms, rules) = (shared.terms(), self.rules());
        // A leader of the other protocol knows nothing of what is leased in this one.
        let is_foreign = grants.outlook.is_some() != (terms.protocol == Protocol::Pipelined);
        if outlook.is_provisional || is_foreign {
            shared.yielded_parts.store(0, Ordering::Release);
            return;
        }
        let [parts, age] = grants.grants.iter().find_map(Grant::yielded).unwrap_or_default();
        // The process before this one may have used what was yielded earlier.
        shared.yielded_since.store((now - age).max(0.0).to_bits(), Ordering::Release);
        shared.yielded_parts.store(parts.to_bits(), Ordering::Release);
        for grant in &grants.grants {
            let share = Share::lease(grant.part, sent, now, &terms);
            let lease =
                table::Lease { source: grant.of.source, share, gift: f64::from(grant.gift) };
            if let Some(rates) = self.rates.find(&grant.of.limiter) {
                rates.lease(&lease, now, &rules);
            } else if let Some(flights) = self.flights.find(&grant.of.limiter) {
                flights.lease(&lease, now, &rules);
            }
        }
        shared.granted.store(sent.to_bits(), Ordering::Release);
        shared.is_new.store(false, Ordering::Relaxed);
    }
}

fn hash_keys(key: &[u8; 32]) -> [u64; 2] {
    let mut words = key.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
    [words.next().unwrap_or_default(), words.next().unwrap_or_default()]
}

fn random() -> u64 {
    RandomState::new().hash_one(0_u8)
}
