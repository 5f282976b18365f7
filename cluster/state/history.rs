//! The recent changes of configuration documents: what changed, when, and by whom, with the old values so that it can
//! be rolled back. Each change is identified by the [`Revision`] (version number) that it created.
//!
//! Changes by operators and changes by providers, such as Docker, are kept in separate queues, because a provider may
//! change its document every second, and would otherwise displace what operators did.

use std::collections::VecDeque;
use std::sync::Arc;

use super::command::Revision;
use super::documents::{API_DOCUMENT, Change, Document, Entry, KeyChange};
use super::map::Map;

/// The maximum number of changes in each queue. It trades how far a rollback reaches against memory.
const CHANGES_MAX: usize = 1000;
/// The lower limit for the providers' queue on a peer without a cluster, which only displays those changes. A cluster
/// cannot use this limit: its history is replicated state, so all peers must drop the same changes, whatever their
/// release.
const STANDALONE_CHANGES_MAX: usize = 100;
/// The maximum size of each queue, which consists mostly of old values.
const BYTES_MAX: usize = 64 << 20;
/// The bytes of bookkeeping that are counted for each change, and for each key in it.
const CHANGE_OVERHEAD: usize = 128;

/// The requested revision is older than the history that is still kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("revisions before {floor} have been compacted")]
pub struct Compacted {
    /// The oldest revision that can be requested.
    pub floor: Revision,
}

/// A bounded queue of the most recent changes, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct ChangeQueue {
    changes: VecDeque<Arc<Change>>,
    /// The queue is complete only after this revision. Changes up to it may have been dropped.
    floor: Revision,
    /// The sum of the [`estimated_bytes`] of all changes.
    bytes: usize,
}

/// The recent changes of all documents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    operators: ChangeQueue,
    providers: ChangeQueue,
    is_standalone: bool,
}

/// Returns whether a document's changes go to the operators' queue. Bans do not, because scripts add so many that they
/// would displace the changes of the configuration.
fn is_by_operators(document_name: &str) -> bool {
    matches!(
        document_name,
        API_DOCUMENT
            | crate::API_TOKENS
            | crate::REVOKED_TOKENS
            | crate::MAINTENANCE
            | crate::DRAINED
    )
}

/// Estimates the memory that a change takes, in bytes.
fn estimated_bytes(change: &Change) -> usize {
    let old_bytes = |key: &KeyChange| key.previous.as_ref().map_or(0, |entry| entry.bytes.len());
    let keys = change.keys.iter().map(|key| key.key.len() + CHANGE_OVERHEAD + old_bytes(key));
    CHANGE_OVERHEAD + change.author.len() + change.provider.len() + keys.sum::<usize>()
}

impl ChangeQueue {
    /// Fails if changes after `revision` have been dropped.
    fn check_not_compacted(&self, revision: Revision) -> Result<(), Compacted> {
        if revision < self.floor { Err(Compacted { floor: self.floor }) } else { Ok(()) }
    }

    fn oldest(&self) -> Option<Revision> {
        self.changes.front().map(|change| change.revision)
    }

    fn drop_oldest(&mut self) {
        if let Some(oldest) = self.changes.pop_front() {
            self.bytes -= estimated_bytes(&oldest);
            self.floor = oldest.revision;
        }
    }

    /// Drops the oldest changes until the queue is within its limits. Changes of one revision are dropped together.
    fn trim(&mut self, changes_max: usize) {
        while let Some(oldest) = self.oldest() {
            let is_full = self.changes.len() > changes_max || self.bytes > BYTES_MAX;
            // A restore changes several documents at one revision. If the oldest change is at the floor, other changes
            // of its revision have just been dropped, so it is dropped too, even if there is room now.
            if !is_full && oldest > self.floor {
                return;
            }
            self.drop_oldest();
        }
    }
}

impl History {
    /// Rebuilds a history from a snapshot. `floors` is the result of [`Self::floors`].
    pub fn new(changes: impl IntoIterator<Item = Change>, floors: [Revision; 2]) -> Self {
        let mut history = Self::default();
        [history.operators.floor, history.providers.floor] = floors;
        // Separate limits are the looser rule, so no change of the snapshot is dropped.
        let has_separate_limits = true;
        changes.into_iter().for_each(|change| history.push(change, has_separate_limits));
        history
    }

    /// Marks this as the history of a peer without a cluster. See [`STANDALONE_CHANGES_MAX`].
    pub(super) fn into_standalone(self) -> Self {
        Self { is_standalone: true, ..self }
    }

    /// Returns the floor of the operators' queue, and that of the providers' queue.
    pub fn floors(&self) -> [Revision; 2] {
        [self.operators.floor, self.providers.floor]
    }

    /// Returns the changes of both queues, oldest first.
    pub fn changes(&self) -> Vec<&Arc<Change>> {
        let mut changes: Vec<_> =
            self.operators.changes.iter().chain(&self.providers.changes).collect();
        changes.sort_by_key(|change| change.revision);
        changes
    }

    /// Returns the changes of one document, newest first.
    pub fn newest_first<'a>(
        &'a self,
        document_name: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Change>> + 'a {
        let changes = self.queue(document_name).changes.iter().rev();
        changes.filter(move |change| change.provider == document_name)
    }

    fn queue(&self, document_name: &str) -> &ChangeQueue {
        if is_by_operators(document_name) { &self.operators } else { &self.providers }
    }

    /// Appends a change, and drops the oldest ones beyond the limits.
    ///
    /// With `has_separate_limits`, each queue is limited by itself. Without it, the limits apply to both queues
    /// together, as older releases require until the whole cluster has reached feature level 3.
    pub fn push(&mut self, change: Change, has_separate_limits: bool) {
        // `change.provider` is the name of the changed document, even if an operator has changed it.
        let by_operators = is_by_operators(&change.provider);
        // A standalone peer keeps fewer changes of providers.
        let has_standalone_limit = self.is_standalone && !by_operators;
        let queue = if by_operators { &mut self.operators } else { &mut self.providers };
        queue.bytes += estimated_bytes(&change);
        queue.changes.push_back(Arc::new(change));
        if has_separate_limits {
            queue.trim(if has_standalone_limit { STANDALONE_CHANGES_MAX } else { CHANGES_MAX });
            return;
        }

        // Trim both queues as if they were one.
        loop {
            let queues = [&self.operators, &self.providers];
            let floor = queues.iter().map(|queue| queue.floor).max().unwrap_or_default();
            let changes: usize = queues.iter().map(|queue| queue.changes.len()).sum();
            let is_full =
                changes > CHANGES_MAX || self.operators.bytes + self.providers.bytes > BYTES_MAX;
            let Some(oldest) = queues.iter().filter_map(|queue| queue.oldest()).min() else {
                return;
            };
            // As in `ChangeQueue::trim`, the remaining changes of a partly dropped revision are dropped too.
            if !is_full && oldest > floor {
                return;
            }

            let is_from_operators = self.operators.oldest() == Some(oldest);
            let queue = if is_from_operators { &mut self.operators } else { &mut self.providers };
            queue.drop_oldest();
            self.operators.floor = oldest;
            self.providers.floor = oldest;
        }
    }

    /// Returns the changes of one document after `revision`, oldest first.
    pub fn changes_since(
        &self,
        document_name: &str,
        revision: Revision,
    ) -> Result<Vec<Arc<Change>>, Compacted> {
        let queue = self.queue(document_name);
        queue.check_not_compacted(revision)?;
        let start = queue.changes.partition_point(|change| change.revision <= revision);
        let later = queue.changes.iter().skip(start);
        Ok(later.filter(|change| change.provider == document_name).cloned().collect())
    }

    /// Returns the entries that `document` had at `revision`, by undoing the later changes.
    pub fn document_at(
        &self,
        document_name: &str,
        document: Option<&Document>,
        revision: Revision,
    ) -> Result<Map<Arc<str>, Entry>, Compacted> {
        self.queue(document_name).check_not_compacted(revision)?;
        let mut entries = document.map_or_default(|document| document.entries.clone());
        for change in
            self.newest_first(document_name).take_while(|change| change.revision > revision)
        {
            for key in &change.keys {
                match &key.previous {
                    Some(entry) => entries.insert(key.key.clone(), entry.clone()),
                    None => entries.remove(&*key.key),
                };
            }
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_standalone_peer_keeps_fewer_changes_of_providers() {
        for (mut history, kept) in
            [(History::default().into_standalone(), [150, 100]), (History::default(), [150, 150])]
        {
            for (number, provider) in (1..=300).zip([API_DOCUMENT, "file"].into_iter().cycle()) {
                let (revision, provider) = (Revision(number), provider.to_owned());
                history.push(
                    Change {
                        revision,
                        stamp_ms: 0,
                        author: String::new(),
                        provider,
                        keys: Vec::new(),
                    },
                    true,
                );
            }
            assert_eq!(
                [API_DOCUMENT, "file"].map(|provider| history.newest_first(provider).count()),
                kept
            );
        }
    }
}
