//! A running hash over all applied entries, by which two peers prove that they share one history.
//!
//! Raft guarantees that all peers apply the same entry at an index, as long as each keeps what it has acknowledged. A majority
//! that is restored from old copies of its data breaks that, and may even reuse log ids. Equal hashes at an index mean equal
//! entries up to it. A peer remembers the hashes of its newest entries, and checkpoints for the older ones.

use std::collections::VecDeque;

use aws_lc_rs::digest::{Context, SHA256};
use openraft::EntryPayload;
use prost::Message as _;

use crate::protocol::codec::{self, proto};
use crate::protocol::types::{LogId, RaftEntry};

/// Hashes kept in memory: more than the log has entries between two snapshots, by default.
const RECENT_MAX: usize = 16_384;
/// Hashes kept in a snapshot: more than the log keeps entries from before it.
const RECENT_SAVED: usize = 1024;
const CHECKPOINTS_MAX: usize = 2048;

/// An applied entry, and the hash up to it. A hash of 0 is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub(crate) id: LogId,
    pub(crate) hash: u64,
}

impl Checkpoint {
    pub(crate) fn of(message: &proto::Checkpoint) -> Option<Self> {
        Some(Self { id: codec::log_id_of(message.id.as_ref()?), hash: message.hash })
    }

    pub(crate) fn message(&self) -> proto::Checkpoint {
        proto::Checkpoint { id: Some(codec::log_id_to(&self.id)), hash: self.hash }
    }
}

/// The hash after `entry`, where `previous` is the one before it.
pub(super) fn chain(previous: u64, entry: &RaftEntry) -> u64 {
    let mut context = Context::new(&SHA256);
    let id = entry.log_id;
    for number in [previous, id.leader_id.term, id.leader_id.node_id, id.index] {
        context.update(&number.to_be_bytes());
    }
    match &entry.payload {
        EntryPayload::Normal(proposal) => context.update(&proposal.0),
        // It takes no revision, and equal revisions have equal hashes.
        EntryPayload::Blank => return previous,
        EntryPayload::Membership(_) => {
            context.update(&codec::entry_to(entry).encode_to_vec());
        }
    }
    let first = context.finish().as_ref().first_chunk().copied().unwrap_or_default();
    u64::from_be_bytes(first).max(1)
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RunningHash {
    last: Option<LogId>,
    /// Of the entries up to `last`, oldest first.
    recent: VecDeque<u64>,
    /// The first entry and the first command of each term, oldest first. Two histories part at an election, and a command has
    /// a random nonce, so these differ even if the same peer wins the same term again.
    checkpoints: VecDeque<Checkpoint>,
}

impl RunningHash {
    /// Reads it from a snapshot.
    pub(super) fn load(message: &proto::StateSnapshot) -> Self {
        let without_hash = |id| Checkpoint { id: codec::log_id_of(id), hash: 0 };
        let mut checkpoints: VecDeque<_> =
            message.checkpoints.iter().filter_map(Checkpoint::of).collect();
        let last = message.applied.as_ref().map(codec::log_id_of);
        if checkpoints.is_empty() {
            // Format 1 has no `term_starts` either.
            checkpoints =
                message.term_starts.iter().chain(&message.applied).map(without_hash).collect();
        }
        Self { last, recent: message.hashes.iter().copied().collect(), checkpoints }
    }

    /// The part of the recent hashes that a snapshot holds.
    pub(super) fn saved(&self) -> Vec<u64> {
        self.recent.iter().skip(self.recent.len().saturating_sub(RECENT_SAVED)).copied().collect()
    }

    pub(crate) fn checkpoints(&self) -> Vec<proto::Checkpoint> {
        self.checkpoints.iter().map(Checkpoint::message).collect()
    }

    pub(super) fn newest_checkpoint(&self) -> Option<Checkpoint> {
        self.checkpoints.back().copied()
    }

    /// The hash of everything that is applied.
    pub(crate) fn current(&self) -> u64 {
        self.recent.back().copied().unwrap_or(0)
    }

    /// Records the next applied entry.
    pub(super) fn push(&mut self, entry: Checkpoint, is_command: bool) {
        let of_leader = |known: &&Checkpoint| known.id.leader_id == entry.id.leader_id;
        let known = self.checkpoints.iter().rev().take_while(of_leader).count();
        if known == 0 || known == 1 && is_command {
            if self.checkpoints.len() >= CHECKPOINTS_MAX {
                self.checkpoints.pop_front();
            }
            self.checkpoints.push_back(entry);
        }
        if self.recent.len() >= RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(entry.hash);
        self.last = Some(entry.id);
    }

    /// The hash up to `index`, if it is applied and remembered.
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        let back = usize::try_from(self.last?.index.checked_sub(index)?).ok()?;
        self.recent.iter().rev().nth(back).copied().or_else(|| {
            let place = self.checkpoints.binary_search_by_key(&index, |known| known.id.index);
            Some(self.checkpoints.get(place.ok()?)?.hash)
        })
    }

    /// Whether an entry that another peer has committed differs from the one applied here.
    pub(crate) fn contradicts(&self, other: Checkpoint) -> bool {
        let Checkpoint { id, hash } = other;
        if self.last.is_none_or(|last| id.index > last.index) {
            return false;
        }
        if hash != 0 && self.at(id.index).is_some_and(|own| own != 0 && own != hash) {
            return true;
        }
        let place = self.checkpoints.partition_point(|known| known.id.index <= id.index);
        if let Some(known) = place.checked_sub(1).and_then(|place| self.checkpoints.get(place)) {
            return known.id.leader_id != id.leader_id;
        }
        // It is older than all checkpoints, and terms rise with the log.
        let oldest = self.checkpoints.front();
        oldest.is_some_and(|oldest| id.leader_id.term > oldest.id.leader_id.term)
    }

    /// Whether an entry of the leader's log differs from the one applied here.
    pub(crate) fn contradicts_entry(&self, entry: &RaftEntry) -> bool {
        let id = entry.log_id;
        let previous =
            self.at(id.index).and(id.index.checked_sub(1)).and_then(|index| self.at(index));
        self.contradicts(Checkpoint { id, hash: previous.map_or(0, |hash| chain(hash, entry)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::{Encoded, log_id};

    fn command(term: u64, index: u64, text: &'static str) -> RaftEntry {
        let payload = EntryPayload::Normal(Encoded(text.into()));
        RaftEntry { log_id: log_id(term, 1, index), payload }
    }

    fn apply(hashes: &mut RunningHash, entry: &RaftEntry) -> Checkpoint {
        let applied = Checkpoint { id: entry.log_id, hash: chain(hashes.current(), entry) };
        hashes.push(applied, true);
        applied
    }

    #[test]
    fn the_same_log_id_with_other_content_is_another_history() {
        let mut own = RunningHash::default();
        (1..=5).for_each(|index| _ = apply(&mut own, &command(2, index, "shared")));
        let mut other = own.clone();
        apply(&mut own, &command(2, 6, "lost"));
        assert!(own.contradicts_entry(&command(2, 6, "new")));
        assert!(!own.contradicts_entry(&command(2, 6, "lost")));
        assert!(!own.contradicts_entry(&command(2, 7, "not applied here")));

        apply(&mut other, &command(2, 6, "new"));
        let later = command(2, 7, "equal again");
        let (here, there) = (apply(&mut own, &later), apply(&mut other, &later));
        assert!(own.contradicts(there) && other.contradicts(here), "the difference stays visible");
        assert!(!own.contradicts(here));
    }

    #[test]
    fn checkpoints_tell_histories_apart_long_after_they_parted() {
        let mut own = RunningHash::default();
        apply(&mut own, &command(2, 10, "a"));
        let first = apply(&mut own, &command(2, 11, "b"));
        (12..40_000).for_each(|index| _ = apply(&mut own, &command(5, index, "c")));
        let message = proto::StateSnapshot {
            applied: own.last.as_ref().map(codec::log_id_to),
            checkpoints: own.checkpoints(),
            hashes: own.saved(),
            ..Default::default()
        };
        let loaded = RunningHash::load(&message);
        assert_eq!(loaded.current(), own.current());
        assert_eq!(loaded.at(20), None);
        assert!(!loaded.contradicts(first));
        assert!(loaded.contradicts(Checkpoint { hash: first.hash ^ 2, ..first }));
        let unhashed = |term, index| Checkpoint { id: log_id(term, 1, index), hash: 0 };
        assert!(!loaded.contradicts(unhashed(5, 20)) && !loaded.contradicts(unhashed(1, 4)));
        assert!(loaded.contradicts(unhashed(6, 20)) && loaded.contradicts(unhashed(3, 4)));
    }
}
