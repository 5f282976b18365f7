//! The dependencies that most components of a peer share. Each clones what it needs.

use std::sync::Arc;

use super::contacts::Contacts;
use super::leadership::LeaderState;
use super::raft::Raft;
use super::restarts::Restarts;
use crate::common::host::Host;
use crate::common::metrics::Counters;
use crate::common::options::Options;
use crate::common::peer_clocks::PeerClocks;
use crate::common::timing::Timing;
use crate::storage::identity::{Identity, KnownPeers};
use crate::storage::log::LogStore;
use crate::storage::replacement::Replacement;
use crate::storage::replicated::AppliedState;
use crate::storage::state_machine::StateMachine;
use crate::transport::client::Links;

pub(crate) struct PeerContext {
    pub(crate) options: Options,
    pub(crate) identity: Identity,
    pub(crate) timing: Arc<Timing>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) clocks: Arc<PeerClocks>,
    pub(crate) restarts: Arc<Restarts>,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    /// Present if this peer has started on a damaged store.
    pub(crate) replacement: Option<Arc<Replacement>>,
    pub(crate) shared: Arc<AppliedState>,
    pub(crate) known_peers: Arc<KnownPeers>,
    pub(crate) links: Arc<Links>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) contacts: Arc<Contacts>,
    pub(crate) lead: Arc<LeaderState>,
}

impl PeerContext {
    /// The files in the data directory are still the damaged ones.
    pub(crate) fn is_store_damaged(&self) -> bool {
        self.replacement.as_ref().is_some_and(|replacement| replacement.is_pending())
    }
}
