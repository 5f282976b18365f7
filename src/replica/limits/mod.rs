//! Distributed rate limits by leases: each peer has a share of each limit, and decides alone within it.
//!
//! Without news a peer's share is even: one part in as many as there are peers. Where a source is busy, the leader
//! gives leases on other shares, so that nearly all of a limit is where its requests are. A lease on more than the even
//! share ends early, one on less ends late, and nobody gets more before the others are known to have less. So the
//! shares never add up to more than the whole, whatever is lost on the way (`control::limit_shares` is the leader's side).

mod flights;
pub mod message;
mod rates;
mod share;
mod table;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::flights::Flights;

#[cfg(test)]
use self::flights::Turn;
use self::message::{Claim, Grants, LeaseOf, Question};

pub use self::rates::{Rate, Rates};

use self::share::{Rules, Share};

pub use self::tally::Tally;

use pontoon_base::cores::is_sweep_due;

/// The share of a peer that has no requests of a busy source, as a part of the even share: enough for its first ones.
pub const SPARE: f64 = 1.0 / 16.0;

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

/// How long what peers say to each other counts. All peers must have the same.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Timing {
    /// Between two questions to the leader.
    pub interval: Duration,
    /// Longest wait for its answer; a later one does not count.
    pub answer: Duration,
    /// For which a lease on more than the even share counts, from its question on.
    pub more: Duration,
    /// For which a lease on less than that counts.
    pub less: Duration,
    /// For how long a leader may go on after the last word of a quorum.
    pub confirmed: Duration,
    /// A peer that has no answer for so long is without quorum.
    pub patience: Duration,
}

impl Timing {
    pub fn new(interval: Duration, election: Duration) -> Self {
        let answer = (4 * interval).max(Duration::from_millis(200));
        let more = answer * 5 / 2;
        let less = 3 * more;
        let patience = (6 * election).max(less);
        Self { interval, answer, more, less, confirmed: election, patience }
    }
}

/// Which limiter: its name, who uses it, and its options. Peers must agree on all of them.
pub struct Identity<'a> {
    pub kind: &'static str,
    pub name: &'a str,
    pub user: &'a str,
    /// As JSON.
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
    /// Of this start of the program.
    boot: u64,
    members: AtomicU32,
    /// Bits of [`Followed::sent`]: 0 until there is a first one.
    heard: AtomicU64,
    followed: Mutex<Followed>,
    sequence: AtomicU64,
    claimed: Mutex<f64>,
    wanted: Notify,
}

/// All limits of this peer. Limiters of the same identity share what they count.
pub struct Limits {
    started: Instant,
    /// Keys of a hash that nobody guesses; all peers of a cluster have them alike.
    keys: [u64; 2],
    shared: Option<Shared>,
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
        let keys = [0_u8, 1].map(|number| RandomState::new().hash_one(number));
        Arc::new(Self::new(keys, None, Instant::now()))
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
        let (halves, _) = key.as_chunks::<8>();
        let mut halves = halves.iter().map(|half| u64::from_le_bytes(*half));
        let keys = [halves.next().unwrap_or_default(), halves.next().unwrap_or_default()];
        let shared = Shared {
            timing,
            boot,
            members: AtomicU32::new(members.max(1)),
            heard: AtomicU64::new(0),
            followed: Mutex::default(),
            sequence: AtomicU64::new(0),
            claimed: Mutex::default(),
            wanted: Notify::new(),
        };
        Arc::new(Self::new(keys, Some(shared), now))
    }

    fn new(keys: [u64; 2], shared: Option<Shared>, started: Instant) -> Self {
        Self {
            started,
            keys,
            shared,
            rates: Registry::new(),
            flights: Registry::new(),
            tallies: Registry::new(),
        }
    }

    /// Token buckets of this peer, whatever the others admit.
    pub fn own_rates(rate: Rate) -> Arc<Rates> {
        Arc::new(Rates::new(Self::alone(), rate))
    }

    /// Limits on the requests that this peer has under way, whatever the others have.
    pub fn own_flights(amount: u32) -> Arc<Flights> {
        Arc::new(Flights::new(Self::alone(), amount))
    }

    /// Token buckets, which all peers share where there are others.
    pub fn rates(self: &Arc<Self>, who: &Identity<'_>, rate: Rate) -> Arc<Rates> {
        self.rates.get(self.identity(who), || Rates::new(self.clone(), rate))
    }

    /// Limits on requests under way, which all peers share where there are others.
    pub fn flights(self: &Arc<Self>, who: &Identity<'_>, amount: u32) -> Arc<Flights> {
        self.flights.get(self.identity(who), || Flights::new(self.clone(), amount))
    }

    /// Counts what a middleware admits and denies, over all who use it.
    pub fn tally(&self, middleware: &str) -> Arc<Tally> {
        self.tallies.get(middleware.to_owned(), Tally::default)
    }

    /// What has been counted, by middleware.
    pub fn tallies(&self) -> Vec<(String, Arc<Tally>)> {
        self.tallies.all()
    }

    /// Whether a quorum has answered lately, or there is nobody to ask.
    pub fn has_quorum(&self, now: Instant) -> bool {
        let Some(shared) = &self.shared else { return true };
        let heard = f64::from_bits(shared.heard.load(Ordering::Relaxed));
        shared.members.load(Ordering::Relaxed) == 1
            || self.seconds(now) < heard + shared.timing.patience.as_secs_f64()
    }

    /// The time between two exchanges, where others may have something to give. A peer that has just started is among those who
    /// may hope: its first answer is on its way.
    fn lends(&self, now: Instant) -> Option<Duration> {
        let shared = self.shared.as_ref()?;
        let has_others = shared.members.load(Ordering::Relaxed) > 1;
        (has_others && self.has_quorum(now)).then_some(shared.timing.interval)
    }

    /// Peers that differ in it cannot understand each other's shares.
    pub fn fingerprint(&self) -> u64 {
        let Some(Shared { timing, .. }) = &self.shared else { return 0 };
        let interval = timing.interval.as_nanos().to_le_bytes();
        let confirmed = timing.confirmed.as_nanos().to_le_bytes();
        self.hash(&[b"shares 1".as_slice(), &interval, &confirmed])
    }

    /// Seconds since the start.
    fn seconds(&self, now: Instant) -> f64 {
        now.saturating_duration_since(self.started).as_secs_f64()
    }

    /// What shares go by at this moment.
    fn rules(&self) -> Rules {
        let Some(shared) = &self.shared else { return Rules::ALONE };
        let members = shared.members.load(Ordering::Relaxed);
        Rules {
            even: 1.0 / f64::from(members),
            more: shared.timing.more.as_secs_f64(),
            less: shared.timing.less.as_secs_f64(),
            first: if self.is_new() {
                // The others may have given our share away while we were gone.
                Share::lease(SPARE / f64::from(members), 0.0)
            } else {
                Share::EVEN
            },
        }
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

    /// True where a limiter counts for all peers: there is something to ask.
    pub fn in_use(&self) -> bool {
        self.rates.is_used() || self.flights.is_used()
    }

    /// The cluster has so many peers now.
    pub fn set_members(&self, members: u32) {
        if let Some(shared) = &self.shared {
            shared.members.store(members.max(1), Ordering::Relaxed);
        }
    }

    /// True while there are others, and none of them has been heard yet.
    pub fn is_new(&self) -> bool {
        self.shared.as_ref().is_some_and(|shared| {
            shared.members.load(Ordering::Relaxed) > 1 && shared.heard.load(Ordering::Relaxed) == 0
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
        let rules = self.rules();
        let mut claims = Vec::new();
        for (limiter, rates) in self.rates.all() {
            rates.claims(&moment, &rules, |source, claim| {
                claims.push(Claim { of: LeaseOf { limiter, source }, ..claim });
            });
        }
        for (limiter, flights) in self.flights.all() {
            flights.claims(&moment, &rules, |source, claim| {
                claims.push(Claim { of: LeaseOf { limiter, source }, ..claim });
            });
        }
        message::keep_most_active(&mut claims);
        Some(Question {
            fingerprint: self.fingerprint(),
            boot: shared.boot,
            sequence: shared.sequence.fetch_add(1, Ordering::Relaxed) + 1,
            term: followed.term,
            mark: followed.mark,
            members: shared.members.load(Ordering::Relaxed),
            claims,
        })
    }

    /// Follows the answer to a question that was sent at `sent`, unless it came too late or from a leader of the past.
    pub fn follow(&self, term: u64, grants: &Grants, sent: Instant, now: Instant) {
        let Some(shared) = &self.shared else { return };
        let late = now.saturating_duration_since(sent) > shared.timing.answer;
        let mut followed = shared.followed.lock();
        if late || term < followed.term {
            return;
        }
        // Never 0, which stands for none.
        let sent = self.seconds(sent).max(1e-9);
        *followed = Followed { term, mark: grants.mark, sent };
        drop(followed);
        let (now, rules) = (self.seconds(now), self.rules());
        let tables: HashMap<u64, Arc<Rates>> = self.rates.all().into_iter().collect();
        let flights: HashMap<u64, Arc<Flights>> = self.flights.all().into_iter().collect();
        for grant in &grants.grants {
            let share = Share::lease(f64::from(grant.part), sent);
            let lease =
                table::Lease { source: grant.of.source, share, gift: f64::from(grant.gift) };
            if let Some(rates) = tables.get(&grant.of.limiter) {
                rates.lease(&lease, now, &rules);
            } else if let Some(flights) = flights.get(&grant.of.limiter) {
                flights.lease(&lease, now, &rules);
            }
        }
        shared.heard.store(sent.to_bits(), Ordering::Relaxed);
    }
}
