//! Whether this peer hears the news of its cluster, and if not, why: told to whoever asks it, and to the other peers.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::base::Base;
use crate::codec::proto;
use crate::contacts::Contacts;
use crate::histories::Histories;
use crate::lead::Lead;
use crate::raft::log::LogStore;
use crate::raft::{LogId, Raft};
use crate::status::PeerReport;

/// Why a peer does not stand for election.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Hold {
    /// Whether another one with its data runs is not known yet, or there is one.
    Twin = 1,
    /// It was removed: as far as it knows it votes, and hears of no leader. With each election its term would rise, and each
    /// leader that takes it in would find a higher term than its own, and step down.
    Removed = 2,
    /// It has heard nothing while its disk took nothing, and a leader may be there.
    Disk = 4,
}

pub(crate) struct Health {
    raft: Raft,
    log: LogStore,
    contacts: Arc<Contacts>,
    lead: Arc<Lead>,
    histories: Arc<Histories>,
    /// Bits of [`Hold`].
    holds: Mutex<u8>,
    /// What the user of this package tells of this peer.
    report: watch::Sender<PeerReport>,
    /// See [`Health::tell_news`].
    condition: watch::Sender<()>,
}

impl Health {
    pub(crate) fn new(base: &Base, histories: Arc<Histories>) -> Self {
        Self {
            raft: base.raft.clone(),
            log: base.log.clone(),
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            histories,
            holds: Mutex::new(0),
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

    /// Why this peer hears no news.
    pub(crate) fn trouble(&self) -> Option<String> {
        if let Some(reason) = &*self.log.trouble().borrow() {
            return Some(format!("no news until there is room on its disk: {reason}"));
        }
        if let Some(others) = self.histories.others() {
            return Some(format!(
                "it holds writes that the cluster has lost: `{others}` were put back from older data, or recovered without \
                 them. Keep what it has with `pontoon config get --local`, and start it with an empty data directory"
            ));
        }
        self.lead.ended().then(|| {
            "no news until it is restarted: its part in Raft has ended, and its log says why"
                .to_owned()
        })
    }

    /// Notes whether the history of `peer` contradicts that of this one.
    pub(crate) fn note_history(&self, peer: u64, contradicts: bool) {
        let news = self.histories.note(peer, contradicts);
        if news && contradicts {
            tracing::error!(
                peer = %self.contacts.name(peer),
                "a peer has another history than this one: one of them was put back from older data"
            );
            if let Some(trouble) = self.trouble() {
                tracing::error!(%trouble, "this peer hears no news");
            }
        }
        if news {
            self.tell_news();
        }
    }

    /// Looks at what `leader` wants this peer to take. False: it contradicts what was applied here.
    pub(crate) fn follows_from(
        &self,
        leader: u64,
        ids: impl IntoIterator<Item = LogId>,
        openings: &[proto::Opening],
    ) -> bool {
        let contradicts = self.histories.contradict(ids, openings);
        if contradicts {
            self.note_history(leader, true);
        }
        !contradicts
    }

    /// Has the other peers, and whoever watches this one, hear at once how it is.
    pub(crate) fn tell_news(&self) {
        self.condition.send_replace(());
        self.report.send_modify(|_| {});
    }

    /// Changes with each [`Health::tell_news`].
    pub(crate) fn condition(&self) -> watch::Receiver<()> {
        self.condition.subscribe()
    }

    /// Changes with each [`Health::tell_news`], too.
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
