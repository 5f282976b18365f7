//! Rewrites a stopped peer's data so that it is the only member of its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::EntryPayload;
use pontoon_state::command::Revision;
use pontoon_state::level;

use super::log::{self, Stored};
use super::replicated::Replicated;
use super::state_machine;
use super::{Backend, Error};
use crate::protocol::codec;
use crate::protocol::types::{Membership, Peer, RaftEntry, Vote, log_id};

/// What the data holds: the state after all entries of the log, also after those of which nobody knows any more whether they
/// were acknowledged.
pub(crate) struct ReplayedLog {
    pub(crate) replicated: Replicated,
    /// The newest entry that was known to be committed.
    pub(crate) committed: Revision,
    vote: Vote,
}

impl ReplayedLog {
    pub(super) fn replay(mut replicated: Replicated, stored: Stored) -> Result<Self, Error> {
        let Stored { vote, committed, entries } = stored;
        let mut confirmed = replicated.revision();
        for entry in entries {
            let index = entry.log_id.index;
            let taken = replicated.take(&entry);
            taken.map_err(|error| match error {
                codec::Error::Level(_) | codec::Error::Newer => Error::Newer(error.to_string()),
                _ => Error::Corrupt { what: format!("log record {index} ({error})") },
            })?;
            if index <= committed {
                confirmed = replicated.revision();
            }
        }
        Ok(Self { replicated, committed: confirmed, vote: vote.unwrap_or(Vote::new(0, 0)) })
    }

    /// The names of the members.
    pub(crate) fn members(&self) -> Vec<String> {
        let members = self.replicated.membership.membership().nodes();
        members.map(|(_, peer)| peer.name.clone()).collect()
    }

    pub(crate) fn last(&self) -> u64 {
        self.replicated.applied.map_or(0, |id| id.index)
    }

    /// Replaces the state snapshot by all that has been replayed.
    pub(crate) fn save(&self, backend: &dyn Backend) -> Result<(), Error> {
        state_machine::save(backend, &self.replicated)
    }

    /// Stores all of it as a state snapshot in which `id` is the only member, and empties the log. It can be repeated when it
    /// was interrupted.
    pub(crate) fn make_standalone(
        mut self,
        backend: &Arc<dyn Backend>,
        id: u64,
        peer: Peer,
        random: u64,
    ) -> Result<(), Error> {
        // An entry of its own, so that a former peer that is readmitted needs the snapshot, with the new cluster id.
        let applied_term = self.replicated.applied.map_or(0, |last| last.leader_id.term);
        let term = self.vote.leader_id.term.max(applied_term) + 1;
        let last = log_id(term, id, self.last() + 1);
        let corrupt = |what: &dyn std::fmt::Display| Error::Corrupt {
            what: format!("the membership ({what})"),
        };
        let membership = Membership::new(vec![[id].into()], BTreeMap::from([(id, peer)]));
        let payload = EntryPayload::Membership(membership.map_err(|error| corrupt(&error))?);
        self.replicated
            .take(&RaftEntry { log_id: last, payload })
            .map_err(|error| corrupt(&error))?;
        // At an older level the cluster gets its id when it raises the level, as soon as it runs.
        if self.replicated.state.level() >= level::LINEAGE {
            self.replicated.state.lineage.found(last.index, random);
        }
        state_machine::save(backend.as_ref(), &self.replicated)?;
        log::forget(backend.as_ref(), &last, &Vote::new(term, id))
    }
}
