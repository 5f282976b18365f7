//! Which voters have accepted this leader in response to a request that was sent after a given moment.
//!
//! Linearizable reads and the leader's lease need a quorum of them. openraft's own check is not enough: it matches the responses of an
//! append stream to requests by log id, so an old response also counts for a later request without new entries. A leader that resumes
//! after a pause finds such responses in its sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;
use tokio::time::Instant;

/// A moment in a term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) term: u64,
    /// Orders marks that the clock cannot tell apart.
    number: u64,
    pub(crate) at: Instant,
}

pub(crate) struct Confirmations {
    /// The id of this peer.
    own: u64,
    next: AtomicU64,
    /// The newest request that each peer has accepted. Earlier terms are dropped.
    accepted: watch::Sender<BTreeMap<u64, Mark>>,
}

impl Confirmations {
    pub(crate) fn new(own: u64) -> Self {
        Self { own, next: AtomicU64::new(0), accepted: watch::Sender::default() }
    }

    /// Taken before a request is sent, and when a read begins.
    pub(crate) fn mark(&self, term: u64) -> Mark {
        Mark { term, number: self.next.fetch_add(1, Ordering::SeqCst), at: Instant::now() }
    }

    /// `peer` has responded to `request` without a higher vote.
    pub(super) fn note(&self, peer: u64, request: Mark) {
        self.accepted.send_modify(|accepted| {
            let newest = accepted.entry(peer).or_insert(request);
            *newest = request.max(*newest);
            accepted.retain(|_, mark| mark.term >= request.term);
        });
    }

    /// The latest moment of `term` after which a majority of each set of `voters` has accepted this peer.
    pub(crate) fn latest(&self, term: u64, voters: &[BTreeSet<u64>]) -> Option<Mark> {
        let (now, accepted) = (self.mark(term), self.accepted.borrow());
        let of_peer = |id: &u64| {
            if *id == self.own {
                return Some(now);
            }
            accepted.get(id).copied().filter(|mark| mark.term == term)
        };
        let of_majority = |set: &BTreeSet<u64>| {
            let mut marks: Vec<_> = set.iter().map(of_peer).collect();
            marks.sort_unstable();
            marks.into_iter().nth_back(set.len() / 2)?
        };
        voters.iter().map(of_majority).min()?
    }

    /// Waits until a quorum of `voters` has accepted a request that was sent after `read`, in its term.
    pub(crate) async fn wait(&self, read: Mark, voters: impl Fn() -> Vec<BTreeSet<u64>>) {
        let mut changes = self.accepted.subscribe();
        while self.latest(read.term, &voters()) <= Some(read) {
            // The sender lives as long as `self`.
            drop(changes.changed().await);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_requests_sent_after_a_read_and_in_its_term_confirm_it() {
        let confirmations = Confirmations::new(1);
        let (before, read) = (confirmations.mark(7), confirmations.mark(7));
        let is_confirmed = |voters: &[[u64; 3]]| {
            let voters = || voters.iter().copied().map(BTreeSet::from).collect();
            confirmations.wait(read, voters).now_or_never().is_some()
        };
        confirmations.note(2, before);
        assert!(!is_confirmed(&[[1, 2, 3]]), "a late response to an earlier request");
        confirmations.note(2, confirmations.mark(7));
        confirmations.note(2, before);
        assert!(is_confirmed(&[[1, 2, 3]]));
        assert!(!is_confirmed(&[[1, 2, 3], [1, 3, 4]]), "a joint membership needs both majorities");
        confirmations.note(3, confirmations.mark(8));
        assert!(!is_confirmed(&[[1, 3, 4]]), "another term");
    }

    #[test]
    fn a_lease_begins_with_the_oldest_request_that_the_majority_needs() {
        let confirmations = Confirmations::new(1);
        let [first, second, third] = [7; 3].map(|term| confirmations.mark(term));
        let latest = |voters: &[u64]| confirmations.latest(7, &[voters.iter().copied().collect()]);
        assert!(latest(&[1]) > Some(third), "a single voter confirms itself");
        assert_eq!(latest(&[1, 2]), None);
        for (peer, request) in [(2, third), (3, second), (4, first)] {
            confirmations.note(peer, request);
        }
        assert_eq!(latest(&[1, 2, 3]), Some(third));
        assert_eq!(latest(&[1, 2, 3, 4]), Some(second));
        assert_eq!(latest(&[1, 2, 3, 4, 5]), Some(second));
        assert_eq!(latest(&[3, 4, 5]), Some(first), "a leader that is no voter does not count");
    }
}
