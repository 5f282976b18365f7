//! Changes of the membership, as openraft makes them.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};

use super::raft::{Raft, membership, observe};
use crate::protocol::types::Peer;

/// One change. Each is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// A new peer begins as a learner; one that is there gets this name and address.
    Set(u64, Peer),
    /// These vote. Who no longer does stays as a learner, or leaves.
    Voters { ids: BTreeSet<u64>, keep: bool },
    /// These learners leave.
    Forget(BTreeSet<u64>),
}

/// Why a change was not made, or not to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepError {
    NotLeader,
    /// Another change is on its way.
    Busy,
    Failed,
}

impl Step {
    /// For the log, with the names of `members` instead of their IDs.
    pub(crate) fn describe<'a>(
        &self,
        members: impl Iterator<Item = (&'a u64, &'a Peer)>,
    ) -> String {
        let (action, ids) = match self {
            Self::Set(_, peer) => return format!("add or update {}", peer.name),
            Self::Voters { ids, .. } => ("set the voters to", ids),
            Self::Forget(ids) => ("remove", ids),
        };
        let mut names: Vec<&str> =
            members.filter(|(id, _)| ids.contains(id)).map(|(_, peer)| &*peer.name).collect();
        names.sort_unstable();
        format!("{action} {}", names.join(", "))
    }

    /// Makes the change. A change of voters takes two entries of the log: who stops between them leaves both sets in
    /// force, until [`finish`] is called.
    pub(crate) async fn make(self, raft: &Raft) -> Result<(), StepError> {
        let (changes, retain) = match self {
            Self::Set(id, peer) => (ChangeMembers::SetNodes(BTreeMap::from([(id, peer)])), true),
            Self::Voters { ids, keep } => (ChangeMembers::ReplaceAllVoters(ids), keep),
            Self::Forget(ids) => (ChangeMembers::RemoveNodes(ids), true),
        };
        match raft.change_membership(changes, retain).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(StepError::NotLeader)
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(_))) => {
                Err(StepError::Busy)
            }
            Err(_) => Err(StepError::Failed),
        }
    }
}

/// The newer one of two sets of voters, where a change has stopped half way.
pub(crate) fn unfinished(raft: &Raft) -> Option<BTreeSet<u64>> {
    match membership(raft).membership().get_joint_config().as_slice() {
        [_, .., newer] => Some(newer.clone()),
        _ => None,
    }
}

/// How many entries each peer lacks, as far as the leader knows; those that it has never reached are not in it.
pub(crate) fn behind(raft: &Raft) -> BTreeMap<u64, u64> {
    observe(raft, |metrics| {
        let last = metrics.last_log_index.unwrap_or(0);
        let known = metrics.replication.iter().flatten();
        known
            .filter_map(|(id, matching)| Some((*id, last.saturating_sub(matching.as_ref()?.index))))
            .collect()
    })
}
