//! What all parts of a peer stand on. `start` makes it, and each part takes what it needs.

use std::sync::Arc;

use crate::Options;
use crate::contacts::Contacts;
use crate::lead::Lead;
use crate::membership::{Acquaintances, Identity};
use crate::metrics::Counters;
use crate::peer_clocks::PeerClocks;
use crate::platform::Host;
use crate::raft::Raft;
use crate::raft::log::LogStore;
use crate::raft::replicated::Shared;
use crate::restarts::Restarts;
use crate::timing::Timing;
use crate::transport::client::Links;

pub(crate) struct Base {
    pub(crate) options: Options,
    pub(crate) identity: Identity,
    pub(crate) timing: Arc<Timing>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) clocks: Arc<PeerClocks>,
    pub(crate) restarts: Arc<Restarts>,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) shared: Arc<Shared>,
    pub(crate) acquaintances: Arc<Acquaintances>,
    pub(crate) links: Arc<Links>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) contacts: Arc<Contacts>,
    pub(crate) lead: Arc<Lead>,
}
