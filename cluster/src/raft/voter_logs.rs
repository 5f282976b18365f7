//! Spares a new leader most of its search for the end of each voter's log.
//!
//! openraft bisects the whole log with one request a step, and commits nothing meanwhile: ten round trips for 10,000 entries.
//! A granted vote already says where the voter's log ends, so the steps below that point are answered here.
//!
//! Such an answer acknowledges only the entry *before* the request's. That entry is of an earlier term, so it commits nothing,
//! and openraft does not take it for a sign of life.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::LogId;

/// What a voter said when it voted for this peer.
struct Voted {
    term: u64,
    /// The index up to which its log equals this peer's.
    shared_to: u64,
    /// The last step that was answered for it.
    answered: Option<LogId>,
}

#[derive(Default)]
pub(crate) struct VoterLogs(Mutex<BTreeMap<u64, Voted>>);

impl VoterLogs {
    /// `voter` has voted for this peer in `term`, and both have the entry at `shared_to`.
    pub(super) fn note_vote(&self, voter: u64, term: u64, shared_to: u64) {
        let mut voters = self.0.lock();
        voters.retain(|_, voted| voted.term >= term);
        voters.entry(voter).or_insert(Voted { term, shared_to, answered: None });
    }

    /// Whether a request that continues after `previous` can be skipped. Once one cannot, the voter answers all of them.
    pub(super) fn skips(&self, voter: u64, term: u64, previous: Option<LogId>) -> bool {
        let mut voters = self.0.lock();
        let Some(voted) = voters.remove(&voter) else { return false };
        // openraft repeats `previous` when the search is down to a few entries.
        let skips = voted.term == term
            && previous > voted.answered
            && previous.is_some_and(|previous| previous.index < voted.shared_to);
        if skips {
            voters.insert(voter, Voted { answered: previous, ..voted });
        }
        skips
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::log_id;

    /// Which of the steps of a search in `term` are skipped, for a vote in term 5 with 1,000 shared entries.
    fn skipped(term: u64, steps: &[u64]) -> Vec<bool> {
        let logs = VoterLogs::default();
        logs.note_vote(2, 5, 1000);
        assert!(!logs.skips(3, term, Some(log_id(4, 1, 500))), "that peer has not voted");
        steps.iter().map(|index| logs.skips(2, term, Some(log_id(4, 1, *index)))).collect()
    }

    #[test]
    fn only_steps_that_advance_within_the_shared_log_are_skipped() {
        assert_eq!(skipped(5, &[500, 750, 990, 990, 998]), [true, true, true, false, false]);
        assert_eq!(skipped(5, &[600, 1000, 800]), [true, false, false]);
        assert_eq!(skipped(6, &[500]), [false]);
    }
}
