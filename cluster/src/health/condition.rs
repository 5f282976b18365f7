//! What is wrong with this peer, and what follows from it: whether it may lead, and whether it may take traffic.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::divergence::Divergence;
use crate::common::peer_clocks::ClockVerdict;
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::consensus::raft::Raft;
use crate::protocol::status::PeerReport;
use crate::storage::log::LogStore;
use crate::storage::replacement::Replacement;
use crate::storage::writer::DiskTrouble;

/// Why a peer does not stand for election.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hold {
    /// Whether another one with its data runs is not known yet, or there is one.
    Twin = 1,
    /// It was removed, though its own log may still say that it votes.
    Removed = 2,
    /// See [`Health::unfit`].
    Unfit = 4,
}

/// What [`crate::health::monitor`] has measured.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// A peer that has been ahead of this one for too long.
    pub(crate) behind: Option<String>,
    /// Some leader has had a quorum recently.
    pub(crate) quorum_exists: bool,
    pub(crate) clock: ClockVerdict,
    /// Most voters cannot call this peer, so they could not forward writes to it.
    pub(crate) is_inbound_blocked: bool,
    /// This peer is shutting down.
    pub(crate) stopping: bool,
}

pub(crate) struct Health {
    raft: Raft,
    log: LogStore,
    replacement: Option<Arc<Replacement>>,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    divergence: Arc<Divergence>,
    /// Bits of [`Hold`].
    holds: Mutex<u8>,
    /// The address of a peer that counts this machine as a member, although it has founded a cluster of its own.
    /// Earlier releases send none.
    former_cluster: OnceLock<Option<String>>,
    findings: watch::Sender<Findings>,
    /// What the user of this package tells of this peer.
    report: watch::Sender<PeerReport>,
    /// See [`Health::notify_change`].
    condition: watch::Sender<()>,
}

impl Health {
    pub(crate) fn new(base: &PeerContext, divergence: Arc<Divergence>) -> Self {
        Self {
            raft: base.raft.clone(),
            log: base.log.clone(),
            replacement: base.replacement.clone(),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            divergence,
            holds: Mutex::new(Hold::Twin as u8),
            former_cluster: OnceLock::new(),
            findings: watch::Sender::default(),
            report: watch::Sender::default(),
            condition: watch::Sender::default(),
        }
    }

    /// Has this peer stand for election only while nothing speaks against it.
    pub(crate) fn hold_elections(&self, why: Hold, held: bool) {
        let bit = why as u8;
        // Locked until Raft is told: of two callers the slower one could else leave elections off for good.
        let mut holds = self.holds.lock();
        *holds = if held { *holds | bit } else { *holds & !bit };
        self.raft.runtime_config().elect(*holds == 0);
    }

    pub(crate) fn findings(&self) -> watch::Receiver<Findings> {
        self.findings.subscribe()
    }

    pub(crate) fn change_findings(&self, change: impl FnOnce(&mut Findings)) {
        let changed = self.findings.send_if_modified(|findings| {
            let before = findings.clone();
            change(findings);
            *findings != before
        });
        if changed {
            self.notify_change();
        }
    }

    /// Why this peer should not lead.
    pub(crate) fn unfit(&self) -> Option<String> {
        let Findings { clock, is_inbound_blocked, stopping, .. } = *self.findings.borrow();
        if stopping {
            return Some("it is shutting down".to_owned());
        }
        if self.log.has_trouble() {
            return Some("it cannot write to its disk".to_owned());
        }
        if self.log.damage().borrow().is_some() {
            return Some("it cannot read its log".to_owned());
        }
        if is_inbound_blocked {
            return Some("most voters cannot connect to its peer port".to_owned());
        }
        let seconds = clock.skew_ms() / 1000;
        let direction = if seconds > 0 { "ahead of" } else { "behind" };
        (seconds != 0)
            .then(|| format!("its clock is {} s {direction} the other voters'", seconds.abs()))
    }

    /// Why this peer receives no updates.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.permanent_failure().or_else(|| self.disk_trouble()).or_else(|| self.lag())
    }

    /// Why this peer must not take traffic. Without a quorum anywhere no peer has newer state to offer, and all of them
    /// keep proxying.
    pub(crate) fn unready(&self) -> Option<String> {
        let quorum_exists = self.findings.borrow().quorum_exists;
        if quorum_exists { self.trouble() } else { self.permanent_failure() }
    }

    fn disk_trouble(&self) -> Option<String> {
        Some(match self.log.trouble().borrow().as_ref()? {
            DiskTrouble::Failing(reason) => {
                format!("it receives no updates until its data directory can be written: {reason}")
            }
            DiskTrouble::Full(reason) => {
                format!("it receives no updates until there is free space on its disk: {reason}")
            }
            DiskTrouble::Hanging => {
                "it receives no updates because a write to its disk is stalled".to_owned()
            }
        })
    }

    fn lag(&self) -> Option<String> {
        let ahead = self.findings.borrow().behind.clone()?;
        Some(format!("it has fallen behind `{ahead}`: check its link to the leader, and its disk"))
    }

    pub(crate) fn note_former_cluster(&self, address: Option<String>) {
        if self.former_cluster.set(address).is_ok() {
            tracing::error!(trouble = self.trouble(), "this peer is not ready");
            self.notify_change();
        }
    }

    /// Why this peer's state is not that of its cluster.
    pub(crate) fn second_cluster(&self) -> Option<String> {
        let address = self.former_cluster.get()?.as_deref().unwrap_or("MEMBER:7300");
        Some(format!(
            "it has founded a second cluster after losing its data, and members of the first still \
             call it. To rejoin, stop it, replace `cluster.initialPeers` by `join: [\"{address}\"]`, \
             make sure that `cluster.advertise` is set, empty its data directory, and start it"
        ))
    }

    /// Trouble that keeps this peer from knowing whether a quorum exists, or that ends only by an operator's action.
    fn permanent_failure(&self) -> Option<String> {
        if let Some(trouble) = self.replacement.as_ref().and_then(|it| it.trouble()) {
            return Some(trouble);
        }
        if let Some(trouble) = self.second_cluster() {
            return Some(trouble);
        }
        if let Some(others) = self.divergence.others() {
            return Some(format!(
                "it holds writes that the cluster has lost: `{others}` were restored from older \
                 data, or recovered without them. Save its configuration with `pontoon config get \
                 --local`, and start it with an empty data directory"
            ));
        }
        self.lead.ended().then(|| {
            "it receives no updates until it is restarted: Raft has stopped, see its log for the \
             cause"
                .to_owned()
        })
    }

    /// Notes whether the history of `peer` contradicts that of this one.
    pub(crate) fn note_history(&self, peer: u64, contradicts: bool) {
        let news = self.divergence.note(peer, contradicts);
        if news && contradicts {
            tracing::error!(
                peer = %self.contacts.name(peer),
                "a peer's history diverges from this peer's: one of them was restored from older \
                 data"
            );
            if let Some(trouble) = self.trouble() {
                tracing::error!(%trouble, "this peer receives no updates");
            }
        }
        if news {
            self.notify_change();
        }
    }

    pub(crate) fn has_other_history(&self, peer: u64) -> bool {
        self.divergence.has_diverged(peer)
    }

    /// Has the other peers, and whoever watches this one, hear at once how it is.
    pub(crate) fn notify_change(&self) {
        self.condition.send_replace(());
        self.report.send_modify(|_| {});
    }

    /// Changes with each [`Health::notify_change`].
    pub(crate) fn condition(&self) -> watch::Receiver<()> {
        self.condition.subscribe()
    }

    /// Changes with each [`Health::notify_change`], too.
    pub(crate) fn report(&self) -> watch::Receiver<PeerReport> {
        self.report.subscribe()
    }

    pub(crate) fn change_report(&self, change: impl FnOnce(&mut PeerReport)) {
        self.report.send_if_modified(|report| {
            let before = report.clone();
            change(report);
            *report != before
        });
    }
}
