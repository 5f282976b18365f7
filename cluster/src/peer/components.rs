//! Constructs the components of a running peer. Each gets only the components that it uses.

use std::sync::Arc;

use parking_lot::Mutex;

use super::dispatcher::Dispatcher;
use super::maintenance::Maintenance;
use super::receiver::Receiver;
use crate::common::metrics::Metrics;
use crate::consensus::context::PeerContext;
use crate::consensus::proposals::Proposals;
use crate::consensus::raft::observe;
use crate::consensus::reads::Reads;
use crate::health::catch_up::CatchUp;
use crate::health::condition::Health;
use crate::health::divergence::Divergence;
use crate::health::monitor::Monitor;
use crate::health::reports::Reports;
use crate::health::transfer::Transfer;
use crate::membership::address_check::AddressCheck;
use crate::membership::changes::Changes;
use crate::membership::joining::Joiner;
use crate::storage::aside::Repaired;

pub(crate) struct Components {
    pub(crate) base: PeerContext,
    pub(crate) receiver: Arc<Receiver>,
    pub(crate) transfer: Arc<Transfer>,
    pub(crate) health: Arc<Health>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) reads: Arc<Reads>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) proposals: Arc<Proposals>,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) changes: Arc<Changes>,
    pub(crate) joiner: Arc<Joiner>,
    /// The last file that this process has rewritten from memory.
    pub(crate) rewritten: Mutex<Option<Repaired>>,
}

impl Components {
    pub(crate) fn new(base: PeerContext) -> Self {
        let divergence = Arc::new(Divergence::new(&base));
        let health = Arc::new(Health::new(&base, Arc::clone(&divergence)));
        let reports = Reports::new(&base, divergence, Arc::clone(&health));
        let reports = Arc::new(reports);
        let reads = Arc::new(Reads::new(&base));
        let catch_up = Arc::new(CatchUp::new(&base, Arc::clone(&health), Arc::clone(&reads)));
        let receiver = Arc::new(Receiver::new(&base, Arc::clone(&health), Arc::clone(&catch_up)));
        let transfer = Arc::new(Transfer::new(&base, Arc::clone(&reports)));
        let proposals = Arc::new(Proposals::new(&base));
        let changes = Changes::new(
            &base,
            Arc::clone(&reports),
            Arc::clone(&transfer),
            Arc::clone(&proposals),
        );
        let changes = Arc::new(changes);
        let address_check = AddressCheck::new(&base, Arc::clone(&reports));
        let joiner = Joiner::new(&base, Arc::clone(&health), Arc::clone(&changes), address_check);
        Self {
            receiver,
            transfer,
            health,
            reads,
            catch_up,
            proposals,
            dispatcher: Dispatcher::new(&base, Arc::clone(&reports)),
            reports,
            changes,
            joiner: Arc::new(joiner),
            rewritten: Mutex::default(),
            base,
        }
    }

    pub(crate) fn maintenance(&self) -> Maintenance {
        let (reports, proposals) = (Arc::clone(&self.reports), Arc::clone(&self.proposals));
        Maintenance::new(&self.base, reports, proposals, Arc::clone(&self.changes))
    }

    pub(crate) fn monitor(&self) -> Monitor {
        let (health, reports) = (Arc::clone(&self.health), Arc::clone(&self.reports));
        Monitor::new(&self.base, health, reports, Arc::clone(&self.transfer))
    }

    pub(crate) fn metrics(&self) -> Metrics {
        let PeerContext { raft, shared, log, lead, counters, .. } = &self.base;
        let raft = observe(raft, Clone::clone);
        let progress = shared.progress();
        let mut metrics = Metrics {
            leader: lead.leads(),
            term: raft.current_term,
            peers: raft.membership_config.nodes().count(),
            commit_index: progress.revision_at(log.committed()).0,
            applied_index: progress.revision.0,
            level: shared.level(),
            failed: self.health.trouble().is_some(),
            ..Metrics::default()
        };
        counters.fill(&mut metrics);
        metrics
    }
}
