//! Learned sessions as this peer knows them: what the cluster has applied, and before that what has happened here.
//!
//! Requests look here and note here. `control::sessions` carries what is noted to the other peers, and what they have
//! noted here. What clients send is kept as keyed hashes only.

mod sharing;

use std::collections::{BTreeMap, HashMap};
use std::hash::Hasher as _;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pontoon_base::{clock, hashed};
use pontoon_state::known_fault::{self, KnownFault};
use pontoon_state::{LearnScope, NewSession, SESSIONS_MAX, Scope as Replicated, Sessions as All};
use siphasher::sip128::{Hasher128 as _, SipHasher24};
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::sharing::{Backlog, may_wait};

/// Parts of what is noted, each behind a lock of its own.
const SHARDS: usize = 16;
/// Most values that are kept as they are until there is a secret; those after them are not learned yet.
const EARLY_MAX: usize = 100_000;
/// Longest value that is kept until then: clients choose it.
const EARLY_BYTES_MAX: usize = 256;
/// A shard always has room for this many notes: which are dropped for want of room is for the cluster to say.
const SHARD_NOTES_MIN: usize = 64;
/// A use is reported when the last report is this part of the time to live old.
const REPORTS: u64 = 8;

/// How often a server's assignment is proposed again after it has lost to another entry in the log.
const ASSIGNMENT_RETRIES: u8 = 3;

/// What values are hashed with. All peers have the same.
pub type Secret = [u8; 16];

/// All learned sessions. Clones share them.
#[derive(Clone, Default)]
pub struct Sessions(Arc<Inner>);

#[derive(Default)]
struct Inner {
    secret: Arc<OnceLock<Secret>>,
    known: Mutex<Known>,
    /// The cluster's time at its last command about sessions.
    now_ms: Arc<AtomicU64>,
    /// See [`Sessions::news`].
    news: Arc<Notify>,
}

#[derive(Default)]
struct Known {
    /// As the cluster last had them.
    applied: All,
    scopes: BTreeMap<Arc<str>, Arc<Scope>>,
}

/// How long sessions of a service are kept, and how many.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub ttl_ms: u64,
    pub sessions_max: u32,
}

/// The sessions of one service.
pub struct Scope {
    secret: Arc<OnceLock<Secret>>,
    news: Arc<Notify>,
    now_ms: Arc<AtomicU64>,
    applied: ArcSwap<Replicated>,
    /// By key: what the cluster has not applied yet.
    noted: [Mutex<Noted>; SHARDS],
    /// How many entries `noted` has.
    noted_count: AtomicUsize,
    /// Values and their servers, from before there was a secret.
    early: Mutex<Vec<(Box<[u8]>, Note)>>,
    ttl_ms: AtomicU64,
    sessions_max: AtomicU32,
}

type Noted = hashed::Map<u128, Note>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Note {
    server: u64,
    instead_of: u64,
    /// Above 0 if the server itself has assigned the session. A peer's choice is only a guess, and yields to the log.
    retries: u8,
    /// When it was received from another peer, or confirmed by all.
    shared: Option<Instant>,
}

impl Note {
    fn guess(server: u64, instead_of: u64) -> Self {
        Self { server, instead_of, retries: 0, shared: None }
    }
}

impl Sessions {
    /// The sessions of a service: the same for all plans that it is in.
    pub fn scope(&self, service: &str, limits: Limits) -> Arc<Scope> {
        let mut known = self.0.known.lock();
        let scope = if let Some(scope) = known.scopes.get(service) {
            scope.clone()
        } else {
            let scope = Arc::new(Scope {
                secret: self.0.secret.clone(),
                news: self.0.news.clone(),
                now_ms: self.0.now_ms.clone(),
                applied: ArcSwap::from_pointee(
                    known.applied.scopes.get(service).cloned().unwrap_or_default(),
                ),
                noted: Default::default(),
                noted_count: AtomicUsize::new(0),
                early: Mutex::default(),
                ttl_ms: AtomicU64::new(limits.ttl_ms),
                sessions_max: AtomicU32::new(limits.sessions_max),
            });
            known.scopes.insert(service.into(), scope.clone());
            scope
        };
        drop(known);
        self.0.news.notify_one();
        scope
    }

    /// Sets what values are hashed with; only the first time counts.
    pub fn set_secret(&self, secret: Secret) {
        self.0.secret.get_or_init(|| secret);
        let scopes: Vec<_> = self.0.known.lock().scopes.values().cloned().collect();
        for scope in scopes {
            scope.learn_early();
        }
    }

    pub fn has_secret(&self) -> bool {
        self.0.secret.get().is_some()
    }

    /// True while a service learns sessions.
    pub fn are_wanted(&self) -> bool {
        !self.0.known.lock().scopes.is_empty()
    }

    /// Takes over what `read` gives, which is what the cluster has applied by now.
    pub fn follow(&self, read: impl FnOnce() -> All) {
        let mut known = self.0.known.lock();
        // Read under the lock, so that nothing older comes later.
        let applied = read();
        if applied.now_ms == known.applied.now_ms
            && applied.scopes.is_copy_of(&known.applied.scopes)
        {
            return;
        }
        let is_same = |old: &Replicated, new: &Replicated| old.sessions.is_copy_of(&new.sessions);
        for change in known.applied.scopes.differences(&applied.scopes, is_same) {
            if let Some(scope) = known.scopes.get(change.key) {
                scope.applied.store(Arc::new(change.new.cloned().unwrap_or_default()));
                scope.forget_applied();
            }
        }
        self.0.now_ms.store(applied.now_ms, Relaxed);
        known.applied = applied;
        self.0.news.notify_one();
    }

    /// Figures for metrics: sessions of each service, and how many were dropped for want of room.
    pub fn figures(&self) -> (Vec<(Arc<str>, usize)>, u64) {
        let mut known = self.0.known.lock();
        known.forget_unused();
        let mut counts: BTreeMap<Arc<str>, usize> =
            known.scopes.keys().map(|name| (name.clone(), 0)).collect();
        let applied = known.applied.scopes.iter();
        counts.extend(applied.map(|(name, scope)| (name.clone(), scope.sessions.len())));
        (counts.into_iter().collect(), known.applied.dropped)
    }

    /// Waits until something is noted or applied, or a service begins to learn.
    pub async fn news(&self) {
        self.0.news.notified().await;
    }

    /// What is noted, up to `max` sessions; services that are gone and have nothing noted are forgotten.
    pub fn noted(&self, max: usize) -> Vec<LearnScope> {
        self.select(max, |_| true)
    }

    fn select(&self, max: usize, is_selected: fn(&Note) -> bool) -> Vec<LearnScope> {
        let mut known = self.0.known.lock();
        known.forget_unused();
        let mut left = max;
        let mut all = Vec::new();
        for (name, scope) in &known.scopes {
            if left > 0 && scope.has_notes() {
                let sessions = scope.notes(left, is_selected);
                left -= sessions.len();
                all.extend((!sessions.is_empty()).then(|| scope.report(name, sessions)));
            }
        }
        all
    }

    /// Forgets notes that the cluster has applied, except for assignments that lost to an earlier entry. Call it after
    /// [`Self::follow`].
    pub fn settle(&self, reported: &[LearnScope]) {
        let known = self.0.known.lock();
        for report in reported {
            if let Some(scope) = known.scopes.get(report.name.as_str()) {
                scope.settle(&report.sessions);
            }
        }
    }
}

impl Known {
    fn forget_unused(&mut self) {
        self.scopes.retain(|_, scope| Arc::strong_count(scope) > 1 || scope.has_notes());
    }
}

impl Scope {
    /// The key of what a client sends; `None` until the peers have agreed on a secret, which takes them a moment when
    /// sessions are learned for the first time. Until then, see [`Scope::bind_early`].
    pub fn key(&self, value: &[u8]) -> Option<u128> {
        let mut hasher = SipHasher24::new_with_key(self.secret.get()?);
        hasher.write(value);
        Some(hasher.finish128().as_u128())
    }

    /// The server of a session, if there is one. Notes that it is used, now and then.
    pub fn find(&self, key: u128) -> Option<u64> {
        // The note is read first, because it is removed only after its entry has been applied.
        let note = self.has_notes().then(|| self.shard(key).lock().get(&key).copied()).flatten();
        let applied = self.applied.load();
        let session = applied.sessions.get(&key);
        if let Some(note) = note {
            let is_first_guess = note.retries == 0 && note.instead_of == 0;
            return Some(session.filter(|_| is_first_guess).map_or(note.server, |it| it.server));
        }
        let session = session?;
        if known_fault::has(KnownFault::LocalExpiry)
            && clock::system().as_millis() > u128::from(session.used_ms + self.ttl_ms.load(Relaxed))
        {
            return None;
        }
        if self.is_report_due(session.used_ms) {
            self.note(key, Note::guess(session.server, 0));
        }
        Some(session.server)
    }

    fn is_report_due(&self, used_ms: u64) -> bool {
        self.now_ms.load(Relaxed).saturating_sub(used_ms) >= self.ttl_ms.load(Relaxed) / REPORTS
    }

    /// Gives a session to a server. `instead_of` is the one that it had and that cannot have it any more, or 0. The
    /// limits count for the service from now on: a plan that was only looked at sets none.
    pub fn bind(&self, key: u128, server: u64, instead_of: u64, limits: Limits) {
        self.set_limits(limits);
        self.note(key, Note::guess(server, instead_of));
    }

    /// Gives a session to the server whose response has set its value. This replaces the guess of any peer.
    pub fn assign(&self, value: &[u8], server: u64, limits: Limits) {
        let note = Note { retries: ASSIGNMENT_RETRIES, ..Note::guess(server, 0) };
        let Some(key) = self.key(value) else { return self.note_early(value, note) };
        let bound = self.find(key);
        // A server that only repeats the value of a request does not turn a guess into an assignment.
        if bound != Some(server) {
            self.set_limits(limits);
            self.note(key, Note { instead_of: bound.unwrap_or(0), ..note });
        }
    }

    fn set_limits(&self, limits: Limits) {
        self.ttl_ms.store(limits.ttl_ms.max(1), Relaxed);
        self.sessions_max.store(limits.sessions_max.clamp(1, SESSIONS_MAX), Relaxed);
    }

    /// Remembers which server a client got before there was a secret. It gets the same again as long as the servers stay.
    pub fn bind_early(&self, value: &[u8], server: u64) {
        self.note_early(value, Note::guess(server, 0));
    }

    fn note_early(&self, value: &[u8], note: Note) {
        let mut early = self.early.lock();
        if early.len() < EARLY_MAX && value.len() <= EARLY_BYTES_MAX {
            early.push((value.into(), note));
        }
        drop(early);
        // It may have come in between.
        if self.secret.get().is_some() {
            self.learn_early();
        }
    }

    fn learn_early(&self) {
        for (value, note) in std::mem::take(&mut *self.early.lock()) {
            let Some(key) = self.key(&value) else { continue };
            let bound = self.find(key);
            if bound.is_none_or(|server| note.retries > 0 && server != note.server) {
                self.note(key, Note { instead_of: bound.unwrap_or(0), ..note });
            }
        }
    }

    fn shard(&self, key: u128) -> &Mutex<Noted> {
        // The highest byte: the lowest ones are the place within the shard.
        let place = usize::from(key.to_be_bytes()[0]) % SHARDS;
        self.noted.get(place).unwrap_or(&self.noted[0])
    }

    fn note(&self, key: u128, mut note: Note) {
        let fair = (self.sessions_max.load(Relaxed) as usize).div_ceil(SHARDS);
        let shard_max = fair.max(SHARD_NOTES_MIN);
        let mut shard = self.shard(key).lock();
        if let Some(before) = shard.get(&key) {
            // Another core or peer has placed the session since this guess was made.
            let is_outdated = note.retries == 0 && note.instead_of != before.server;
            if is_outdated && (before.retries > 0 || note.instead_of == 0) {
                return;
            }
            // The cluster still knows the one before that.
            if note.instead_of == before.server && before.instead_of != 0 {
                note.instead_of = before.instead_of;
            }
        } else if shard.len() < shard_max {
            self.noted_count.fetch_add(1, Relaxed);
        } else if let Some(gone) = shard.keys().next().copied() {
            // Only without a quorum are there so many: then any one goes.
            shard.remove(&gone);
        }
        shard.insert(key, note);
        drop(shard);
        self.news.notify_one();
    }

    fn has_notes(&self) -> bool {
        self.noted_count.load(Relaxed) > 0
    }

    fn notes(&self, max: usize, is_selected: fn(&Note) -> bool) -> Vec<NewSession> {
        let mut notes = Vec::new();
        for shard in &self.noted {
            let shard = shard.lock();
            let session = |(key, note): (&u128, &Note)| NewSession {
                key: *key,
                server: note.server,
                instead_of: note.instead_of,
            };
            let selected = shard.iter().filter(|(_, note)| is_selected(note));
            notes.extend(selected.map(session).take(max - notes.len()));
        }
        notes
    }

    fn report(&self, name: &str, sessions: Vec<NewSession>) -> LearnScope {
        LearnScope {
            name: name.to_owned(),
            ttl_ms: self.ttl_ms.load(Relaxed),
            sessions_max: self.sessions_max.load(Relaxed),
            sessions,
        }
    }

    fn settle(&self, reported: &[NewSession]) {
        let applied = self.applied.load();
        for NewSession { key, server, instead_of } in reported {
            let mut shard = self.shard(*key).lock();
            // What was noted since then is still to be reported.
            let is_reported =
                |note: &&mut Note| note.server == *server && note.instead_of == *instead_of;
            let Some(note) = shard.get_mut(key).filter(is_reported) else { continue };
            let winner = applied.sessions.get(key).map_or(*server, |session| session.server);
            if winner != *server && note.retries > 0 {
                *note = Note { retries: note.retries - 1, ..Note::guess(*server, winner) };
            } else {
                shard.remove(key);
                self.noted_count.fetch_sub(1, Relaxed);
            }
        }
    }

    /// How many sessions each server has, as the cluster knows them.
    pub fn counts(&self) -> HashMap<u64, usize> {
        let mut counts = HashMap::new();
        for session in self.applied.load().sessions.values() {
            *counts.entry(session.server).or_default() += 1;
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use pontoon_state::LearnSessions;

    use super::*;

    const LIMITS: Limits = Limits { ttl_ms: 8000, sessions_max: 160 };

    fn peer() -> (Sessions, Arc<Scope>) {
        let sessions = Sessions::default();
        sessions.set_secret([1; 16]);
        let scope = sessions.scope("app@p", LIMITS);
        (sessions, scope)
    }

    /// Has `log` apply what a peer has noted, as its sender does.
    fn report(sessions: &Sessions, log: &mut All, now_ms: u64) -> usize {
        let noted = sessions.noted(100);
        log.learn(&LearnSessions { scopes: noted.clone() }, now_ms);
        sessions.follow(|| log.clone());
        sessions.settle(&noted);
        noted.iter().map(|scope| scope.sessions.len()).sum()
    }

    #[test]
    fn the_loser_of_two_first_requests_follows_the_winner() {
        let (mut log, one, other) = (All::default(), peer(), peer());
        one.1.bind(5, 1, 0, LIMITS);
        other.1.bind(5, 2, 0, LIMITS);
        assert_eq!((one.1.find(5), other.1.find(5)), (Some(1), Some(2)), "nobody waits");
        report(&one.0, &mut log, 1);
        report(&other.0, &mut log, 2);
        assert_eq!((one.1.find(5), other.1.find(5)), (Some(1), Some(1)));
        assert_eq!(report(&other.0, &mut log, 3), 0, "all is said");
    }

    #[test]
    fn an_assignment_beats_a_guess_in_either_order_and_before_the_secret() {
        for (order, is_early) in [([0, 1], false), ([1, 0], false), ([0, 1], true), ([1, 0], true)]
        {
            let (mut log, peers) = (All::default(), [(); 2].map(|()| Sessions::default()));
            let scopes = peers.each_ref().map(|peer| peer.scope("app@p", LIMITS));
            let set_secret = || peers.iter().for_each(|peer| peer.set_secret([1; 16]));
            if !is_early {
                set_secret();
            }
            scopes[0].assign(b"ann", 1, LIMITS);
            scopes[1].bind_early(b"ann", 2);
            // The guessed server repeats the cookie.
            scopes[1].assign(b"ann", 2, LIMITS);
            set_secret();
            let key = scopes[0].key(b"ann").unwrap();
            for peer in order.repeat(3) {
                report(&peers[peer], &mut log, 1);
                assert_eq!(scopes[0].find(key), Some(1), "{order:?}, {is_early}");
            }
            assert_eq!(scopes[1].find(key), Some(1), "{order:?}, {is_early}");
            assert!(peers.iter().all(|peer| peer.noted(9).is_empty()));
        }
    }

    #[test]
    fn a_guess_ends_as_soon_as_the_assignment_is_known() {
        let (mut log, one, other) = (All::default(), peer(), peer());
        let key = one.1.key(b"ann").unwrap();
        one.1.assign(b"ann", 1, LIMITS);
        one.1.bind(key, 2, 0, LIMITS);
        other.1.bind(key, 2, 0, LIMITS);
        report(&one.0, &mut log, 1);
        other.0.follow(|| log.clone());
        assert_eq!((one.1.find(key), other.1.find(key)), (Some(1), Some(1)));
    }

    #[test]
    fn clients_that_came_before_the_secret_are_learned_when_it_comes() {
        let sessions = Sessions::default();
        let scope = sessions.scope("app@p", LIMITS);
        assert_eq!(scope.key(b"ann"), None);
        scope.bind_early(b"ann", 3);
        sessions.set_secret([1; 16]);
        scope.bind_early(b"bob", 4);
        let found = |value: &[u8]| scope.find(scope.key(value).unwrap());
        assert_eq!((found(b"ann"), found(b"bob")), (Some(3), Some(4)));
    }

    #[test]
    fn a_use_is_reported_now_and_then() {
        let (mut log, (sessions, scope)) = (All::default(), peer());
        scope.bind(5, 1, 0, LIMITS);
        report(&sessions, &mut log, 1000);
        assert_eq!((scope.find(5), sessions.noted(9).len()), (Some(1), 0));
        report(&sessions, &mut log, 2000);
        assert_eq!((scope.find(5), sessions.noted(9).len()), (Some(1), 1));
    }

    #[test]
    fn what_is_noted_while_a_report_is_on_its_way_is_kept() {
        let (sessions, scope) = peer();
        scope.bind(5, 1, 0, LIMITS);
        let noted = sessions.noted(9);
        scope.bind(5, 2, 1, LIMITS);
        sessions.settle(&noted);
        assert_eq!(scope.find(5), Some(2));
    }

    #[test]
    fn notes_are_bounded_and_outlive_a_service_that_is_gone() {
        let (sessions, scope) = peer();
        for number in 0..20_000_u32 {
            let key = scope.key(&number.to_be_bytes()).unwrap();
            scope.bind(key, 1, 0, LIMITS);
        }
        let count =
            |max| sessions.noted(max).iter().map(|scope| scope.sessions.len()).sum::<usize>();
        assert_eq!(count(20_000), SHARDS * SHARD_NOTES_MIN);
        assert_eq!(count(7), 7);
        drop(scope);
        assert!(count(7) == 7 && sessions.are_wanted());
        sessions.settle(&sessions.noted(20_000));
        assert!(sessions.noted(1000).is_empty() && !sessions.are_wanted());
    }
}
