//! Detects two processes with the same peer identity.
//!
//! A copied data directory, or an old machine that was not stopped, produces two peers that vote and acknowledge entries
//! under one id, which can lose committed writes. A new address is therefore accepted only if the old one does not respond
//! or leads to the same process, and a peer that finds its identity in use elsewhere does not participate.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::raft::{Raft, wait_until};
use crate::health::reports::Reports;
use crate::protocol::codec::proto;
use crate::protocol::types::Peer;
use crate::storage::identity::Identity;
use crate::storage::replicated::AppliedState;
use crate::transport::client::Links;

/// Longest wait for an answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct AddressCheck {
    identity: Identity,
    /// Where this peer says that it is.
    advertise: String,
    raft: Raft,
    shared: Arc<AppliedState>,
    links: Arc<Links>,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    reports: Arc<Reports>,
}

impl AddressCheck {
    pub(crate) fn new(base: &PeerContext, reports: Arc<Reports>) -> Self {
        Self {
            identity: base.identity.clone(),
            advertise: base.options.advertise.clone(),
            raft: base.raft.clone(),
            shared: Arc::clone(&base.shared),
            links: Arc::clone(&base.links),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            reports,
        }
    }

    /// Where another process with this identity runs, and what to do.
    pub(crate) async fn find_duplicate(&self) -> Option<String> {
        let Identity { id, name, boot, arrived, .. } = &self.identity;
        if *arrived || self.shared.applied().borrow().0 > 0 {
            // Raft tells a moment after its start.
            let told = wait_until(&self.raft, || !self.contacts.members().is_empty());
            drop(timeout(PROBE_TIMEOUT, told).await);
        }
        let known = self.contacts.members().remove(id).map(|(peer, _)| peer.address);
        let own = self.advertise.clone();
        for address in known.into_iter().filter(|known| *known != own).chain([own.clone()]) {
            if self.boot_at(*id, &address).await.is_ok_and(|other| other != *boot) {
                return Some(format!(
                    "`{name}` is running elsewhere, at {address}, and this peer has a copy of its \
                     data directory: start this peer with an empty data directory and a unique \
                     name"
                ));
            }
        }
        None
    }

    /// Why `address` cannot be that of a member; `None` where nothing speaks against it.
    pub(crate) async fn verify_address(
        &self,
        id: u64,
        member: &Peer,
        address: &str,
    ) -> Option<String> {
        if member.address == address {
            return None;
        }
        let (there, here) =
            tokio::join!(self.boot_at(id, address), self.boot_at(id, &member.address));
        let Peer { name, address: old } = member;
        match (there, here) {
            (Ok(there), Ok(here)) if there != here => {
                tracing::error!(peer = %name, %old, new = %address, "duplicate peer identity: stop one of the two processes");
                Some(format!(
                    "`{name}` is running twice, at {old} and at {address}, with the same data \
                     directory or a copy of it: stop one of them, and give it an empty data \
                     directory and another name"
                ))
            }
            // Others may reach it: the leader has to.
            (Err(error), _) if self.lead.leads() => Some(format!(
                "the leader cannot reach `{name}` at {address}: {error}. Check `cluster.advertise`"
            )),
            _ => None,
        }
    }

    /// When the process at `address` was started, if that has this identity.
    async fn boot_at(&self, id: u64, address: &str) -> Result<u64, String> {
        let request = proto::ExchangeRequest {
            report: Some(self.reports.own_report()),
            ..Default::default()
        };
        let answer = self.links.at(id, address).exchange(request, PROBE_TIMEOUT).await;
        let answer = answer.map_err(|error| error.to_string())?;
        Ok(answer.report.unwrap_or_default().boot)
    }
}
