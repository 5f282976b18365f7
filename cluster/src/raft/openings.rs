//! The first command of each term: it tells apart histories in which one peer has led in one term.
//!
//! Peers that were put back from old copies have forgotten their votes, and may elect the same leader in the same term again.
//! Its entries then have the ids of other ones, which [`super::reigns`] cannot see; but their time differs.

use super::LogId;
use super::reigns::REIGNS_MAX;
use crate::codec::{self, proto};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Opening {
    id: LogId,
    wall_ms: u64,
}

impl Opening {
    fn of(message: &proto::Opening) -> Option<Self> {
        Some(Self { id: codec::log_id_of(message.id.as_ref()?), wall_ms: message.wall_ms })
    }

    fn message(&self) -> proto::Opening {
        proto::Opening { id: Some(codec::log_id_to(&self.id)), wall_ms: self.wall_ms }
    }
}

/// Oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Openings(Vec<Opening>);

impl Openings {
    pub(super) fn of(messages: &[proto::Opening]) -> Self {
        Self(messages.iter().filter_map(Opening::of).collect())
    }

    /// The next command was applied.
    pub(super) fn note(&mut self, id: LogId, wall_ms: u64) {
        if self.0.last().is_some_and(|last| last.id.leader_id == id.leader_id) {
            return;
        }
        if self.0.len() >= REIGNS_MAX {
            self.0.remove(0);
        }
        self.0.push(Opening { id, wall_ms });
    }

    /// Whether another command was applied here under the id of `other`. Another index proves nothing: a peer that starts from a
    /// state snapshot of format 1 takes the next command for the first.
    pub(crate) fn contradict(&self, other: &proto::Opening) -> bool {
        let Some(other) = Opening::of(other) else { return false };
        let place = self.0.binary_search_by_key(&other.id, |own| own.id);
        place.ok().and_then(|place| self.0.get(place)).is_some_and(|own| *own != other)
    }

    /// Those of the terms from that of `first` to that of `last`.
    pub(super) fn between(&self, first: LogId, last: LogId) -> Vec<proto::Opening> {
        let start = self.0.partition_point(|own| own.id.leader_id < first.leader_id);
        let within = self.0.iter().skip(start).take_while(|own| own.id.leader_id <= last.leader_id);
        within.map(Opening::message).collect()
    }

    pub(crate) fn newest(&self) -> Option<proto::Opening> {
        self.0.last().map(Opening::message)
    }

    pub(super) fn all(&self) -> Vec<proto::Opening> {
        self.0.iter().map(Opening::message).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    fn opening(term: u64, index: u64, wall_ms: u64) -> proto::Opening {
        Opening { id: log_id(term, index), wall_ms }.message()
    }

    #[test]
    fn one_id_with_two_times_is_another_history() {
        let mut openings = Openings::default();
        for (term, index) in [(2, 10), (2, 11), (5, 13), (5, 14), (7, 16)] {
            openings.note(log_id(term, index), index * 100);
        }
        let openings = Openings::of(&openings.all());
        assert!(openings.contradict(&opening(5, 13, 1301)));
        for same in [opening(5, 13, 1300), opening(5, 14, 1400), opening(9, 20, 1)] {
            assert!(!openings.contradict(&same), "{same:?}");
        }
        let between = openings.between(log_id(5, 14), log_id(7, 15));
        assert_eq!(between, [opening(5, 13, 1300), opening(7, 16, 1600)]);
        assert_eq!(openings.newest(), Some(opening(7, 16, 1600)));
    }
}
