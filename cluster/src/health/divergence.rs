//! Detects peers whose applied entries differ from this peer's.
//!
//! That happens only if a majority was restored from old copies of its data. Applied entries cannot be undone, so neither side
//! can follow the other. Each peer reports a hash of what it has applied, and rejects Raft messages from peers that contradict
//! it. The majority continues, and the others report that they hold lost writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::protocol::codec::{self, proto};
use crate::protocol::status::Role;
use crate::storage::replicated::AppliedState;
use crate::storage::running_hash::Checkpoint;

pub(crate) struct Divergence {
    shared: Arc<AppliedState>,
    contacts: Arc<Contacts>,
    /// Peers whose history contradicts that of this one.
    strangers: Mutex<BTreeSet<u64>>,
}

impl Divergence {
    pub(crate) fn new(base: &PeerContext) -> Self {
        let (shared, contacts) = (Arc::clone(&base.shared), Arc::clone(&base.contacts));
        Self { shared, contacts, strangers: Mutex::default() }
    }

    /// Whether this peer has applied something else than another one that reports this.
    pub(crate) fn contradicts(&self, report: &proto::Report) -> bool {
        let applied = report.applied.as_ref().map(codec::log_id_of);
        let applied = applied.map(|id| Checkpoint { id, hash: report.hash });
        let mut theirs =
            applied.into_iter().chain(report.checkpoint.as_ref().and_then(Checkpoint::of));
        let replicated = self.shared.read();
        theirs.any(|checkpoint| replicated.hashes.contradicts(checkpoint))
    }

    /// Notes whether the history of `peer` contradicts that of this one; says whether that is news.
    pub(crate) fn note(&self, peer: u64, contradicts: bool) -> bool {
        let mut strangers = self.strangers.lock();
        if contradicts { strangers.insert(peer) } else { strangers.remove(&peer) }
    }

    pub(crate) fn has_diverged(&self, peer: u64) -> bool {
        self.strangers.lock().contains(&peer)
    }

    /// The names of those with another history, if they are the majority.
    pub(crate) fn others(&self) -> Option<String> {
        let strangers = self.strangers.lock().clone();
        if strangers.is_empty() {
            return None;
        }
        let members = self.contacts.members();
        let voters = members.iter().filter(|(_, (_, role))| *role == Role::Voter);
        let (mut all, mut names) = (0, Vec::new());
        for (id, (peer, _)) in voters {
            all += 1;
            if strangers.contains(id) {
                names.push(peer.name.as_str());
            }
        }
        names.sort_unstable();
        (2 * names.len() > all).then(|| names.join("`, `"))
    }
}
