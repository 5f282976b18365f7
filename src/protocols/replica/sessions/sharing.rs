//! Notes that all peers hold, so that they can wait for a common log entry.
//!
//! A peer adopts another's note as a first guess, which never replaces what the log has. So any peer may propose it, however
//! late or often. Only the log decides conflicts and moves sessions.

use std::collections::hash_map::Entry;
use std::sync::atomic::Ordering::Relaxed;

use pontoon_state::{LearnScope, NewSession, Scope as Replicated};
use tokio::time::Instant;

use super::{Limits, Note, SHARDS, Scope, Sessions};

/// A use must reach the log within a sixteenth of the time to live, or its session may expire early.
const TTL_MS_MIN: u64 = 60_000;
/// With more notes in a shard, a log entry is worth its cost.
const SHARD_NOTES_MAX: usize = 256;

/// What the log still lacks.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    pub has_unshared: bool,
    /// When the oldest of the other notes was shared.
    pub shared_since: Option<Instant>,
}

/// Whether the log can do without these notes for a few seconds, if all peers have them.
pub fn may_wait(report: &LearnScope) -> bool {
    report.ttl_ms >= TTL_MS_MIN && report.sessions.iter().all(|session| session.instead_of == 0)
}

impl Sessions {
    pub fn backlog(&self) -> Backlog {
        let (mut known, mut backlog) = (self.0.known.lock(), Backlog::default());
        known.forget_unused();
        for shard in known.scopes.values().filter(|it| it.has_notes()).flat_map(|it| &it.noted) {
            let shard = shard.lock();
            backlog.has_unshared |= shard.values().any(|note| note.shared.is_none());
            let times = shard.values().filter_map(|note| note.shared);
            backlog.shared_since = times.chain(backlog.shared_since).min();
        }
        backlog
    }

    /// Up to `max` of the notes that other peers do not have.
    pub fn unshared(&self, max: usize) -> Vec<LearnScope> {
        self.select(max, |note| note.shared.is_none())
    }

    /// Takes over notes of another peer that [`may_wait`]. True if this peer now routes all of them alike.
    pub fn adopt(&self, report: &LearnScope, now: Instant) -> bool {
        // The lock keeps an entry from being applied between the check of a note and its insertion.
        let known = self.0.known.lock();
        let Some(scope) = known.scopes.get(report.name.as_str()) else { return false };
        scope.set_limits(Limits { ttl_ms: report.ttl_ms, sessions_max: report.sessions_max });
        let agrees = report.sessions.iter().all(|session| scope.adopt(session, now));
        self.0.news.notify_one();
        agrees
    }

    /// Records that all other peers have adopted these notes.
    pub fn mark_shared(&self, report: &LearnScope, now: Instant) {
        let known = self.0.known.lock();
        let Some(scope) = known.scopes.get(report.name.as_str()) else { return };
        for NewSession { key, server, instead_of } in &report.sessions {
            if let Some(note) = scope.shard(*key).lock().get_mut(key)
                && (note.server, note.instead_of) == (*server, *instead_of)
            {
                note.shared.get_or_insert(now);
            }
        }
        scope.forget_applied();
    }
}

impl Scope {
    fn adopt(&self, session: &NewSession, now: Instant) -> bool {
        let note = Note { shared: Some(now), ..Note::guess(session.server, 0) };
        // An entry must not evict its own sessions, or their other holders would propose them again.
        let room = (self.sessions_max.load(Relaxed) as usize / SHARDS / 2).min(SHARD_NOTES_MAX);
        let (applied, mut shard) = (self.applied.load(), self.shard(session.key).lock());
        let logged = applied.sessions.get(&session.key);
        if shard.len() >= room || logged.is_some_and(|it| it.server != note.server) {
            return false;
        }
        match shard.entry(session.key) {
            Entry::Occupied(own) => own.get().server == note.server,
            Entry::Vacant(place) => {
                if !self.is_obsolete(&applied, session.key, &note) {
                    place.insert(note);
                    self.noted_count.fetch_add(1, Relaxed);
                }
                true
            }
        }
    }

    /// Forgets the shared notes that any peer has brought into the log.
    pub(super) fn forget_applied(&self) {
        let applied = self.applied.load();
        for shard in &self.noted {
            let mut shard = shard.lock();
            let before = shard.len();
            shard.retain(|key, note| {
                note.shared.is_none() || !self.is_obsolete(&applied, *key, note)
            });
            self.noted_count.fetch_sub(before - shard.len(), Relaxed);
        }
    }

    /// Whether the log has a recent use of the session, or has overruled a guess.
    fn is_obsolete(&self, applied: &Replicated, key: u128, note: &Note) -> bool {
        match applied.sessions.get(&key) {
            Some(session) if session.server == note.server => !self.is_report_due(session.used_ms),
            Some(_) => note.retries == 0,
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_state::{LearnSessions, Sessions as All};

    use super::*;

    const LIMITS: Limits = Limits { ttl_ms: 80_000, sessions_max: 1000 };

    struct Pair {
        peers: [Sessions; 2],
        scopes: [Arc<Scope>; 2],
        log: All,
        key: u128,
    }

    impl Pair {
        /// Server 1 has assigned a session at the first peer.
        fn new(limits: Limits) -> Self {
            let peers = [(); 2].map(|()| Sessions::default());
            let scopes = peers.each_ref().map(|peer| {
                peer.set_secret([1; 16]);
                peer.scope("app@p", limits)
            });
            scopes[0].assign(b"ann", 1, limits);
            Self { key: scopes[0].key(b"ann").unwrap(), peers, scopes, log: All::default() }
        }

        fn share(&self) -> bool {
            let report = self.peers[0].unshared(9).remove(0);
            let is_shared = may_wait(&report) && self.peers[1].adopt(&report, Instant::now());
            if is_shared {
                self.peers[0].mark_shared(&report, Instant::now());
            }
            is_shared
        }

        fn write(&mut self, peer: usize, now_ms: u64) {
            let command = LearnSessions { scopes: self.peers[peer].noted(9) };
            self.log.learn(&command, now_ms);
            for sessions in &self.peers {
                sessions.follow(|| self.log.clone());
            }
            self.peers[peer].settle(&command.scopes);
        }

        fn is_settled(&self) -> bool {
            self.peers.iter().all(|peer| peer.backlog() == Backlog::default())
        }
    }

    #[test]
    fn a_shared_session_is_routed_at_once_and_one_entry_of_any_peer_settles_it() {
        for writer in 0..2 {
            let mut pair = Pair::new(LIMITS);
            // First as a new session, and then as a use.
            for now_ms in [1, 20_000] {
                assert_eq!(pair.scopes[0].find(pair.key), Some(1));
                assert!(pair.share());
                assert_eq!(pair.scopes[1].find(pair.key), Some(1));
                for backlog in pair.peers.iter().map(Sessions::backlog) {
                    assert!(!backlog.has_unshared && backlog.shared_since.is_some());
                }
                pair.write(writer, now_ms);
                assert!(pair.is_settled());
                assert_eq!(pair.log.scopes["app@p"].sessions[&pair.key].used_ms, now_ms);
                pair.write(writer, now_ms + 15_000);
            }
        }
    }

    #[test]
    fn conflicts_moves_and_tight_limits_go_to_the_log() {
        let conflict = Pair::new(LIMITS);
        conflict.scopes[1].bind(conflict.key, 2, 0, LIMITS);
        assert!(!conflict.share());
        let moved = Pair::new(LIMITS);
        assert!(moved.share());
        moved.scopes[0].bind(moved.key, 2, 1, LIMITS);
        assert!(!moved.share());
        assert!(!Pair::new(Limits { ttl_ms: 5000, ..LIMITS }).share());
        assert!(!Pair::new(Limits { sessions_max: 2, ..LIMITS }).share());
    }

    #[test]
    fn a_shared_assignment_beats_the_guess_of_a_peer_that_has_restarted() {
        let mut pair = Pair::new(LIMITS);
        assert!(pair.share());
        pair.peers[1] = Sessions::default();
        let restarted = pair.peers[1].scope("app@p", LIMITS);
        restarted.bind(pair.key, 2, 0, LIMITS);
        for peer in [1, 0, 0] {
            pair.write(peer, 1);
        }
        assert_eq!(restarted.find(pair.key), Some(1));
        assert!(pair.is_settled());
    }
}
