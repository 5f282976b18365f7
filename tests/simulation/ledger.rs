//! What all peers and clients have seen, and the safety checks on it.
//!
//! A revision orders each write, so linearizability needs no search: an operation must take effect after all that had
//! finished when it began.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::records::Records;
use pontoon_cluster::{API_DOCUMENT, Change, ChangeKind, Cluster, Documents, Leadership, Revision};

use crate::records::RecordLedger;
use crate::time::{now, true_clock_ms};

/// The session scope that must outlive the run.
pub(crate) const SCOPE: &str = "simulation";
/// How far ahead of the true time a stamp may be. No wrong clock is this close.
const STAMP_TOLERANCE_MS: u64 = 5000;

/// A broken promise.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    /// One of the names in README.md.
    check: &'static str,
    detail: String,
    at: Duration,
}

pub(crate) type Verdict<T = ()> = Result<T, Failure>;

impl Failure {
    pub(crate) fn new(check: &'static str, detail: impl Into<String>) -> Self {
        Self { check, detail: detail.into(), at: now() }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "[{}] at {:.3} s: {}", self.check, self.at.as_secs_f64(), self.detail)
    }
}

/// Returns a [`Failure`] of a check unless a condition holds.
macro_rules! require {
    ($condition:expr, $check:literal, $($detail:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::ledger::Failure::new($check, format!($($detail)+)));
        }
    };
}
pub(crate) use require;

/// A client's write or read.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) peer: usize,
    pub(crate) started: Duration,
    /// When it ended, and its error.
    pub(crate) ended: Option<(Duration, Option<String>)>,
    pub(crate) is_write: bool,
}

/// The running hash, the documents and the records.
type State = (Option<String>, Arc<Documents>, Arc<Records>);

#[derive(Default)]
pub(crate) struct Ledger {
    /// The first broken promise that a task on a peer has found.
    pub(crate) failure: Option<Failure>,
    pub(crate) operations: Vec<Operation>,
    /// The newest revision that a finished operation has returned.
    pub(crate) floor: Revision,
    /// The newest term that any peer has known.
    pub(crate) term: u64,
    /// Times that a leader's duties began again within one term.
    pub(crate) resumed_duties: usize,
    /// The revision from which on the session of [`SCOPE`] must exist.
    pub(crate) session_since: Option<Revision>,
    /// The revision that each compare-and-set expects, by author. Each write has an author of its own.
    pub(crate) expectations: BTreeMap<String, Revision>,
    pub(crate) records: RecordLedger,
    /// The authors of writes that were reported to have changed nothing.
    rejected: BTreeSet<String>,
    applied: BTreeMap<String, Revision>,
    acknowledged: BTreeMap<Revision, String>,
    changes: BTreeMap<Revision, Arc<Change>>,
    /// At each revision that a peer was seen at.
    states: BTreeMap<Revision, State>,
    leaders: BTreeMap<u64, String>,
    terms_with_duties: BTreeSet<u64>,
}

impl Ledger {
    pub(crate) fn note(&mut self, verdict: Verdict) {
        self.failure = self.failure.take().or(verdict.err());
    }

    /// Forgets what came after `revision`, when an operator gives that up by `recover` or `restore`.
    pub(crate) fn rewind(&mut self, revision: Revision) {
        self.floor = self.floor.min(revision);
        self.session_since = self.session_since.filter(|since| *since <= revision);
        self.applied.retain(|_, at| *at <= revision);
        self.acknowledged.retain(|at, _| *at <= revision);
        self.changes.retain(|at, _| *at <= revision);
        self.states.retain(|at, _| *at <= revision);
        self.records.rewind(revision);
        self.rejected.clear();
        self.leaders.clear();
        self.terms_with_duties.clear();
        self.term = 0;
    }

    pub(crate) fn acknowledged_after(&self, revision: Revision) -> usize {
        self.acknowledged.range(Revision(revision.0 + 1)..).count()
    }

    pub(crate) fn leadership(
        &mut self,
        name: &str,
        before: &Leadership,
        now: &Leadership,
    ) -> Verdict {
        let term = now.term;
        self.term = self.term.max(term);
        if now.me && (!before.me || before.term != term) && !self.terms_with_duties.insert(term) {
            self.resumed_duties += 1;
        }
        // A peer that does not know the leader's name yet shows its id.
        let named = now.leader.as_deref().filter(|leader| leader.starts_with('p'));
        for leader in named.into_iter().chain(now.me.then_some(name)) {
            let known = self.leaders.entry(term).or_insert_with(|| leader.to_owned());
            require!(known == leader, "one-leader", "{known} and {leader} lead in term {term}");
        }
        Ok(())
    }

    /// A write that began when [`Self::floor`] was `floor` has been stored.
    pub(crate) fn stored(&mut self, author: &str, revision: Revision, floor: Revision) -> Verdict {
        require!(
            revision > floor,
            "lost-write",
            "{author} got {revision}, after {floor} was in use"
        );
        let other = self.acknowledged.insert(revision, author.to_owned());
        require!(other.is_none(), "lost-write", "{author} and {other:?} both got {revision}");
        let applied = self.changes.get(&revision).map(|change| change.author.as_str());
        require!(
            applied.is_none_or(|applied| applied == author),
            "lost-write",
            "{author} got {revision}, where {applied:?} was applied"
        );
        self.floor = self.floor.max(revision);
        Ok(())
    }

    /// As [`Self::stored`] for a restore, which leaves no change if the backup equals the documents.
    pub(crate) fn restored(&mut self, revision: Revision, floor: Revision) -> Verdict {
        require!(
            revision > floor,
            "lost-write",
            "a restore got {revision}, after {floor} was in use"
        );
        self.floor = self.floor.max(revision);
        Ok(())
    }

    /// A write is said to have changed nothing.
    pub(crate) fn rejected(&mut self, author: &str) -> Verdict {
        self.rejected.insert(author.to_owned());
        let applied = self.applied.get(author);
        require!(applied.is_none(), "rejected-write", "{author} was applied at {applied:?}");
        Ok(())
    }

    /// The revision of `key` as of `revision`, by the changes seen so far.
    pub(crate) fn revision_of(&self, key: &str, revision: Revision) -> Revision {
        let mut changes = self.changes.range(..=revision).rev();
        let newest = changes.find_map(|(at, change)| {
            let touched = change.keys.iter().find(|touched| *touched.key == *key)?;
            Some(if touched.kind == ChangeKind::Set { *at } else { Revision(0) })
        });
        newest.unwrap_or_default()
    }

    /// Compares what a peer has applied after `seen` with what the others have. Returns how far it is.
    pub(crate) fn observe(
        &mut self,
        peer: usize,
        cluster: &Cluster,
        seen: Revision,
    ) -> Verdict<Revision> {
        let replica = cluster.replica();
        let documents = replica.documents();
        let revision = documents.revision;
        // A peer with a damaged store shows its last known documents, without a history, until its log has reached them.
        if revision > *replica.watch().borrow() {
            let is_known = self.states.get(&revision).is_none_or(|known| known.1 == documents);
            require!(is_known, "agreement", "p{peer} has another last known state at {revision}");
            return Ok(seen);
        }
        require!(revision >= seen, "agreement", "p{peer} went back from {seen} to {revision}");
        if revision == seen {
            return Ok(seen);
        }
        let (from, changes) = match replica.changes_since(API_DOCUMENT, seen) {
            Ok(changes) => (seen, changes),
            Err(old) => {
                (old.floor, replica.changes_since(API_DOCUMENT, old.floor).unwrap_or_default())
            }
        };
        for change in &changes {
            self.change(peer, change)?;
        }
        let has =
            |at: &Revision| changes.binary_search_by_key(at, |change| change.revision).is_ok();
        let range = Revision(from.0 + 1)..Revision(revision.0 + 1);
        let lost = self.acknowledged.range(range.clone()).find(|(at, _)| !has(at));
        require!(lost.is_none(), "lost-write", "p{peer} is at {revision} without {lost:?}");
        let skipped = self.changes.range(range).map(|(at, _)| at).find(|at| !has(at));
        require!(skipped.is_none(), "agreement", "p{peer} is at {revision} without {skipped:?}");
        self.state(peer, cluster, documents)?;
        Ok(revision)
    }

    fn change(&mut self, peer: usize, change: &Arc<Change>) -> Verdict {
        let Change { revision, author, stamp_ms, .. } = &**change;
        let promised = self.acknowledged.get(revision).filter(|promised| *promised != author);
        require!(promised.is_none(), "lost-write", "p{peer} has {author} in place of {promised:?}");
        if let Some(known) = self.changes.get(revision) {
            require!(known == change, "agreement", "p{peer} has another change at {revision}");
            return Ok(());
        }
        let before = self.applied.insert(author.clone(), *revision);
        require!(before.is_none(), "applied-once", "{author} at {before:?} and at {revision}");
        require!(!self.rejected.contains(author), "rejected-write", "{author} is at {revision}");
        if let Some(expected) = self.expectations.get(author) {
            let found = change.keys.first().and_then(|key| key.previous.as_ref());
            let found = found.map_or_default(|entry| entry.revision);
            require!(found == *expected, "compare-and-set", "{author}: {found} is not {expected}");
        }
        let ahead = stamp_ms.saturating_sub(true_clock_ms());
        require!(ahead <= STAMP_TOLERANCE_MS, "clock", "{author} is stamped {ahead} ms ahead");
        self.changes.insert(*revision, Arc::clone(change));
        Ok(())
    }

    fn state(&mut self, peer: usize, cluster: &Cluster, documents: Arc<Documents>) -> Verdict {
        let revision = documents.revision;
        let sessions = cluster.replica().sessions();
        let is_due = self.session_since.is_some_and(|since| since <= revision);
        require!(!is_due || sessions.scopes.contains_key(SCOPE), "clock", "a session has expired");
        let ahead = sessions.now_ms.saturating_sub(true_clock_ms());
        require!(ahead <= STAMP_TOLERANCE_MS, "clock", "sessions expire {ahead} ms early");
        let records = cluster.replica().records();
        self.records.observe(&records, revision)?;
        let state = (cluster.status().hash, documents, records);
        let known = self.states.entry(revision).or_insert_with(|| state.clone());
        require!(*known == state, "agreement", "p{peer} has another state at {revision}");
        Ok(())
    }
}
