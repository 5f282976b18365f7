//! The names of the members in the latest known membership, and the connections to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::raft::{Raft, membership, observe};
use crate::common::timing::Timing;
use crate::protocol::codec::proto;
use crate::protocol::status::Role;
use crate::protocol::types::Peer;
use crate::transport::client::{Link, Links, Purpose};

/// Most names of peers that are no members.
const NAMES_MAX: usize = 128;
/// How often connections that have closed are opened again. It is longer than an attempt to connect.
const CONNECT_INTERVAL: Duration = Duration::from_secs(4);

pub(crate) struct Contacts {
    raft: Raft,
    links: Arc<Links>,
    timing: Arc<Timing>,
    /// The leader whose message arrived last, and when.
    heard: Mutex<Option<(u64, Instant)>>,
    /// See [`crate::storage::identity::Identity::initial`].
    initial: BTreeMap<u64, Peer>,
    /// Names of peers that have called before this one knew who is in the cluster.
    names: Mutex<BTreeMap<u64, String>>,
}

impl Contacts {
    pub(crate) fn new(
        raft: Raft,
        links: Arc<Links>,
        timing: Arc<Timing>,
        initial: BTreeMap<u64, Peer>,
    ) -> Self {
        Self { raft, links, timing, heard: Mutex::default(), initial, names: Mutex::default() }
    }

    pub(crate) fn members(&self) -> BTreeMap<u64, (Peer, Role)> {
        let membership = membership(&self.raft);
        let voters: Vec<u64> = membership.voter_ids().collect();
        let role = |id| if voters.contains(id) { Role::Voter } else { Role::Learner };
        membership.nodes().map(|(id, peer)| (*id, (peer.clone(), role(id)))).collect()
    }

    pub(crate) fn note_leader(&self, leader: u64) {
        *self.heard.lock() = Some((leader, Instant::now()));
    }

    /// Who leads: this peer, or one that it has heard recently. Because of pre-vote, Raft itself names a lost leader for as
    /// long as no other can be elected.
    pub(crate) fn leader(&self) -> Option<u64> {
        let (own, leader) = observe(&self.raft, |metrics| (metrics.id, metrics.current_leader));
        let heard = self.heard.lock().filter(|(_, at)| at.elapsed() <= 2 * self.timing.election());
        leader.filter(|leader| *leader == own || heard.is_some_and(|(heard, _)| heard == *leader))
    }

    pub(crate) fn link(&self, id: u64) -> Option<Link> {
        self.link_for(Purpose::Calls, id)
    }

    pub(crate) fn link_for(&self, purpose: Purpose, id: u64) -> Option<Link> {
        let membership = membership(&self.raft);
        let peer = membership.membership().get_node(&id)?;
        Some(self.links.cached(purpose, id, peer))
    }

    /// Keeps Raft's connections to the other voters open. A candidate and a new leader would otherwise spend four round trips
    /// on handshakes, or find a connection that has died unnoticed.
    pub(crate) async fn keep_connected(self: Arc<Self>) {
        let own = observe(&self.raft, |metrics| metrics.id);
        loop {
            let voters: Vec<u64> =
                membership(&self.raft).voter_ids().filter(|id| *id != own).collect();
            let links = [Purpose::Raft, Purpose::Bulk]
                .into_iter()
                .flat_map(|purpose| voters.iter().map(move |id| (purpose, *id)));
            let links: Vec<Link> =
                links.filter_map(|(purpose, id)| self.link_for(purpose, id)).collect();
            let calls = links
                .iter()
                .filter(|link| !link.is_connected())
                .map(|link| link.report(proto::ExchangeRequest::default(), CONNECT_INTERVAL));
            tokio::join!(join_all(calls), sleep(CONNECT_INTERVAL));
        }
    }

    /// Remembers the name of a peer that has said who it is.
    pub(crate) fn note_name(&self, peer: &proto::PeerAddress) {
        let mut names = self.names.lock();
        if names.len() < NAMES_MAX {
            names.insert(peer.id, peer.name.clone());
        }
    }

    pub(crate) fn name(&self, id: u64) -> String {
        let known = self.members().remove(&id).map(|(peer, _)| peer);
        let known = known.or_else(|| self.initial.get(&id).cloned());
        let known = known.map(|peer| peer.name).or_else(|| self.names.lock().get(&id).cloned());
        known.unwrap_or_else(|| format!("{id:x}"))
    }
}
