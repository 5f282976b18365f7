//! Which voters have accepted this leader in response to a request that was sent after a given moment.
//!
//! A linearizable read needs a quorum of them. openraft's own check is not enough: it matches the responses of an append stream
//! to requests by log id, so an old response also counts for a later request without new entries. A leader that resumes after a
//! pause finds such responses in its sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::watch;

/// Orders requests and reads without a clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    term: u64,
    number: u64,
}

#[derive(Default)]
pub(crate) struct Confirmations {
    next: AtomicU64,
    /// The newest request that each peer has accepted.
    accepted: watch::Sender<BTreeMap<u64, Mark>>,
}

impl Confirmations {
    /// Taken before a request is sent, and when a read begins.
    pub(crate) fn mark(&self, term: u64) -> Mark {
        Mark { term, number: self.next.fetch_add(1, Ordering::SeqCst) }
    }

    /// `peer` has responded to `request` without a higher vote.
    pub(super) fn note(&self, peer: u64, request: Mark) {
        self.accepted.send_modify(|accepted| {
            let newest = accepted.entry(peer).or_default();
            *newest = request.max(*newest);
            accepted.retain(|_, mark| mark.term >= request.term);
        });
    }

    /// Waits until a majority of each set of `voters` has accepted a request that `leader` sent after `read`, in its term.
    pub(crate) async fn wait(
        &self,
        leader: u64,
        read: Mark,
        voters: impl Fn() -> Vec<BTreeSet<u64>>,
    ) {
        let mut accepted = self.accepted.subscribe();
        let has_quorum = |accepted: &BTreeMap<u64, Mark>| {
            let is_later = |mark: &Mark| mark.term == read.term && *mark > read;
            let confirms = |id: &&u64| **id == leader || accepted.get(id).is_some_and(is_later);
            voters().iter().all(|set| 2 * set.iter().filter(confirms).count() > set.len())
        };
        // The sender lives as long as `self`.
        drop(accepted.wait_for(has_quorum).await);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn only_requests_sent_after_a_read_and_in_its_term_confirm_it() {
        let confirmations = Confirmations::default();
        let (before, read) = (confirmations.mark(7), confirmations.mark(7));
        let is_confirmed = |voters: &[[u64; 3]]| {
            let voters = || voters.iter().copied().map(BTreeSet::from).collect();
            confirmations.wait(1, read, voters).now_or_never().is_some()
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
}
