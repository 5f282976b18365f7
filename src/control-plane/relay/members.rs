//! The other members, as this peer last knew them. Reading them needs neither a quorum nor Raft's locks.

use std::collections::HashMap;

use parking_lot::RwLock;
use pontoon_cluster::{Status, level};
use tokio_util::sync::CancellationToken;

#[derive(Default)]
pub(crate) struct Members(RwLock<HashMap<String, Member>>);

#[derive(Clone, Default)]
pub(crate) struct Member {
    pub(crate) address: String,
    /// Its release is known to have no relay.
    pub(crate) is_outdated: bool,
    pub(crate) removed: CancellationToken,
}

impl Members {
    pub(crate) fn update(&self, status: &Status) {
        let mut members = self.0.write();
        let mut former = std::mem::take(&mut *members);
        for peer in status.peers.iter().filter(|peer| peer.name != status.name) {
            let member = Member {
                address: peer.address.clone(),
                is_outdated: (1..level::RELAY).contains(&peer.level),
                ..former.remove(&peer.name).unwrap_or_default()
            };
            members.insert(peer.name.clone(), member);
        }
        for member in former.values() {
            member.removed.cancel();
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Member> {
        self.0.read().get(name).cloned()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.read().is_empty()
    }

    /// The names of those that may be able to relay.
    pub(crate) fn relays(&self) -> Vec<String> {
        self.0
            .read()
            .iter()
            .filter(|(_, it)| !it.is_outdated)
            .map(|(name, _)| name.clone())
            .collect()
    }
}
