//! Which leader each committed entry is of: whether two peers have had one history.
//!
//! Raft promises that what one peer has applied at an index, all apply there. Where most peers were put back from old copies
//! of their data they have forgotten what they acknowledged, and agree on something else: that shows here, however far the
//! logs themselves go back. An entry is known by its index and its leader, since a leader gives an index once; where it has
//! forgotten that it has led, by [`super::openings`].

use super::LogId;

/// Most leaders that are remembered; of older entries nobody can tell.
pub(super) const REIGNS_MAX: usize = 1024;

/// The first entry that each leader has committed, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Reigns(Vec<LogId>);

impl Reigns {
    /// The next entry was applied, or all up to this one.
    pub(super) fn note(&mut self, id: LogId) {
        if self.0.last().is_some_and(|last| last.leader_id == id.leader_id) {
            return;
        }
        if self.0.len() >= REIGNS_MAX {
            self.0.remove(0);
        }
        self.0.push(id);
    }

    /// Whether `id` contradicts what was applied here, up to `applied`.
    pub(crate) fn contradict(&self, id: LogId, applied: LogId) -> bool {
        if id.index > applied.index {
            return false;
        }
        let place = self.0.partition_point(|first| first.index <= id.index);
        match place.checked_sub(1).and_then(|place| self.0.get(place)) {
            Some(first) => first.leader_id != id.leader_id,
            // Older than what is remembered: terms rise with the log.
            None => self.0.first().is_some_and(|first| id.leader_id.term > first.leader_id.term),
        }
    }

    pub(crate) fn all(&self) -> &[LogId] {
        &self.0
    }
}

impl FromIterator<LogId> for Reigns {
    fn from_iter<I: IntoIterator<Item = LogId>>(all: I) -> Self {
        Self(all.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;

    fn id(term: u64, leader: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, leader), index)
    }

    #[test]
    fn what_another_leader_gave_an_index_is_another_history() {
        let mut reigns = Reigns::default();
        for (term, index) in [(2, 10), (2, 11), (2, 12), (5, 13), (5, 14), (7, 15)] {
            reigns.note(id(term, 1, index));
        }
        assert_eq!(reigns.all().len(), 3);
        let contradicts = |other| reigns.contradict(other, id(7, 1, 15));
        for same in [id(2, 1, 10), id(2, 1, 12), id(5, 1, 13), id(7, 1, 15)] {
            assert!(!contradicts(same), "{same}");
        }
        for other in [id(3, 1, 13), id(5, 2, 14), id(6, 1, 15), id(5, 1, 12)] {
            assert!(contradicts(other), "{other}");
        }
        assert!(!contradicts(id(9, 2, 16)), "nothing was applied there");
        assert!(!contradicts(id(1, 2, 4)), "nobody remembers");
        assert!(contradicts(id(3, 2, 4)), "terms rise");
    }
}
