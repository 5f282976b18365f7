//! Handing leadership over to another voter.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::reports::Reports;
use crate::common::timing::Timing;
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::joint;
use crate::consensus::leadership::{Handover, LeaderState};
use crate::consensus::raft::{Raft, wait_until};
use crate::protocol::codec::proto;
use crate::protocol::status::Role;

/// How often a successor is asked to campaign. Each request ends an election that is still going on, so the waits between
/// them back off exponentially.
const CAMPAIGN_ATTEMPTS: u32 = 4;
/// Writes wait for at most this, plus one election timeout, until the successor has the whole log.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(1500);

/// Why leadership was not handed over.
#[derive(Debug)]
pub(crate) enum TransferError {
    /// This peer remains the leader.
    Here(String),
    /// An election is going on, or another peer leads already.
    Open,
}

pub(crate) struct Transfer {
    /// The id of this peer.
    own: u64,
    timing: Arc<Timing>,
    raft: Raft,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    reports: Arc<Reports>,
    /// Held during a handover.
    one: tokio::sync::Mutex<()>,
}

/// Lets the leader take writes again, unless the handover has passed the point of no return.
struct Pause<'a>(&'a LeaderState, u64);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.set_handover(self.1, None);
    }
}

impl Transfer {
    pub(crate) fn new(base: &PeerContext, reports: Arc<Reports>) -> Self {
        Self {
            own: base.identity.id,
            timing: Arc::clone(&base.timing),
            raft: base.raft.clone(),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            reports,
            one: tokio::sync::Mutex::default(),
        }
    }

    /// The other voters that have answered recently.
    fn reachable_voters(&self) -> Vec<u64> {
        let members = self.contacts.members();
        let votes = |id: &u64| members.get(id).is_some_and(|(_, role)| *role == Role::Voter);
        self.reports.reachable().into_iter().filter(votes).collect()
    }

    /// Of `candidates`, the one that may lead and lacks the fewest entries.
    pub(crate) fn best(&self, candidates: impl IntoIterator<Item = u64>) -> Option<u64> {
        let behind = joint::behind(&self.raft);
        let fit = candidates.into_iter().filter(|id| self.reports.unfit(*id).is_none());
        fit.min_by_key(|id| {
            (behind.get(id).copied().unwrap_or(u64::MAX), self.reports.round_trip(*id))
        })
    }

    /// Hands over to the best voter, if this peer leads and there is one.
    pub(crate) async fn resign(&self) {
        if self.lead.elected_term().is_some()
            && let Some(successor) = self.best(self.reachable_voters())
            && let Err(TransferError::Here(reason)) = self.hand_over(successor).await
        {
            tracing::warn!(reason, "cannot transfer leadership");
        }
    }

    /// Makes `successor` the leader, and waits until this peer knows of that.
    pub(crate) async fn hand_over(&self, successor: u64) -> Result<(), TransferError> {
        let _one = self.one.lock().await;
        let term = self.lead.elected_term().ok_or(TransferError::Open)?;
        let name = self.contacts.name(successor);
        if let Some(reason) = self.reports.unfit(successor) {
            return Err(TransferError::Here(format!("`{name}` cannot lead: {reason}")));
        }
        if !self.lead.begin_handover(term) {
            return Err(TransferError::Open);
        }
        let pause = Pause(&self.lead, term);
        let limit = CATCH_UP_TIMEOUT + self.timing.election();
        let has_whole_log = || joint::behind(&self.raft).get(&successor) == Some(&0);
        if timeout(limit, wait_until(&self.raft, has_whole_log)).await != Ok(true) {
            return Err(TransferError::Here(format!(
                "`{name}` did not catch up before the timeout"
            )));
        }
        tracing::info!(to = %name, "transferring leadership");
        let serves = |id| self.contacts.link(id).is_some_and(|link| link.serves_streams());
        if !self.reachable_voters().into_iter().all(serves) {
            return self.transfer_by_timeout(successor, term).await;
        }
        // openraft cannot cancel a transfer: if the successor fails, the others elect a leader as usual.
        let _irrevocable = std::mem::ManuallyDrop::new(pause);
        self.raft
            .trigger()
            .transfer_leader(successor)
            .await
            .map_err(|_ended| TransferError::Open)?;
        let deadline = Instant::now() + 4 * self.timing.election();
        if self.new_leader(deadline).await == Some(successor) {
            Ok(())
        } else {
            Err(TransferError::Open)
        }
    }

    async fn new_leader(&self, deadline: Instant) -> Option<u64> {
        let mut view = self.lead.view();
        let other = view.wait_for(|view| view.leader.is_some_and(|id| id != self.own));
        timeout_at(deadline, other).await.ok()?.ok()?.leader
    }

    /// Voters of releases before level 4 grant no vote during the leader's lease. So the leader lets the lease expire, and
    /// then has its successor campaign before any other voter's timeout.
    async fn transfer_by_timeout(&self, successor: u64, term: u64) -> Result<(), TransferError> {
        self.lead.set_handover(term, Some(Handover::Silent));
        let election = self.timing.election();
        sleep(election + self.timing.heartbeat / 2).await;
        let link = self.contacts.link(successor).ok_or(TransferError::Open)?;
        for tried in 0..CAMPAIGN_ATTEMPTS {
            let deadline = Instant::now() + election / 2 * 2_u32.pow(tried);
            if let Err(error) = link.campaign(proto::CampaignRequest::default(), election).await {
                tracing::debug!(%error, "the successor does not respond");
            }
            if let Some(leader) = self.new_leader(deadline).await {
                return if leader == successor { Ok(()) } else { Err(TransferError::Open) };
            }
        }
        if self.lead.elected_term() == Some(term) {
            let name = self.contacts.name(successor);
            return Err(TransferError::Here(format!(
                "`{name}` was not elected; this peer remains the leader"
            )));
        }
        Err(TransferError::Open)
    }
}
