//! Passes this peer's part in steering to a new process, so that an upgrade moves no client.
//!
//! The old process sends heartbeats and renews its addresses until the new one accepts connections. The new one then continues
//! the same run with the same promises and helper, so the other peers see no restart.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use crate::floating::{LIFETIME, LIFETIME_MAX, election};
use crate::helper::monotonic;
use crate::peers::Report;
use crate::{Presence, Service, Shared, State};

/// Puts the new process's reports after any that the old one still sends.
const SEQUENCE_GAP: u64 = 1 << 32;
/// How long the new process counts as ready while it catches up with the log.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);

/// The next release reads it, so fields may be added, with defaults, but not changed.
#[derive(Serialize, Deserialize)]
pub(crate) struct Saved {
    /// By [`monotonic`].
    at: Duration,
    own: Report,
    alive: BTreeMap<String, Report>,
    silent: BTreeMap<String, Report>,
    election: election::Saved,
}

/// Where the readiness in heartbeats comes from.
#[derive(Clone, Copy)]
pub(crate) enum Readiness {
    Measured,
    /// The old process has released its storage, but serves as before.
    Frozen(bool),
    /// The new process has not been ready yet, but its predecessor was.
    InheritedUntil(Instant),
}

impl Readiness {
    pub(crate) fn resolve(&mut self, is_ready: bool, now: Instant) -> bool {
        match *self {
            Self::Frozen(was_ready) => was_ready,
            Self::InheritedUntil(end) if !is_ready && now < end => true,
            Self::Measured | Self::InheritedUntil(_) => {
                *self = Self::Measured;
                is_ready
            }
        }
    }
}

/// Keeps the reported readiness as it is, until it is dropped.
#[must_use]
pub struct Upgrading(Arc<Shared>);

impl Drop for Upgrading {
    fn drop(&mut self) {
        *self.0.readiness.lock() = Readiness::Measured;
    }
}

impl Presence {
    /// Call it in the old process before that releases Raft and the storage.
    pub fn begin_upgrade(&self) -> Upgrading {
        let is_ready = self.0.state.lock().peers.own.ready;
        *self.0.readiness.lock() = Readiness::Frozen(is_ready);
        Upgrading(self.0.clone())
    }
}

impl Service {
    /// The input of [`crate::helper::Helper::adopt`]; `None` without floating addresses.
    pub fn helper_socket(&self) -> io::Result<Option<(OwnedFd, String)>> {
        let Some(socket) = &self.helper_socket else { return Ok(None) };
        Ok(Some((socket.try_clone()?, serde_json::to_string(&self.shared.floating)?)))
    }

    /// Ends this process's part for good. The result must reach [`Service::take_over`] before the addresses expire, within
    /// a second.
    pub async fn hand_over(&mut self) -> String {
        // Only one process may read the helper's replies.
        self.election_task.end(LIFETIME).await;
        self.tasks.tell_to_end();
        self.helper_socket = None;
        let saved = self.shared.state.lock().hand_over(Instant::now());
        serde_json::to_string(&saved).unwrap_or_default()
    }

    /// Replaces [`Service::serve`] in the new process.
    pub fn take_over(&mut self, state: &str) {
        match serde_json::from_str::<Saved>(state) {
            Ok(saved) if monotonic() < saved.at + LIFETIME_MAX => {
                let now = Instant::now();
                if saved.own.ready {
                    *self.shared.readiness.lock() = Readiness::InheritedUntil(now + CATCH_UP_MAX);
                }
                self.shared.state.lock().take_over(saved, now);
            }
            Ok(_) => warn!("the previous process's state came late: floating addresses may move"),
            Err(error) => {
                warn!(%error, "cannot read the previous process's state: floating addresses may move");
            }
        }
        self.serve();
    }
}

impl State {
    pub(crate) fn hand_over(&mut self, now: Instant) -> Saved {
        let peers = &self.peers;
        let alive = peers.alive(now).filter(|(name, _)| *name != peers.name);
        let silent =
            peers.silent(now).filter_map(|(name, it)| Some((name.to_owned(), it?.clone())));
        Saved {
            at: monotonic(),
            own: peers.own.clone(),
            alive: alive.map(|(name, report)| (name.to_owned(), report.clone())).collect(),
            silent: silent.collect(),
            election: self.election.hand_over(now),
        }
    }

    pub(crate) fn take_over(&mut self, saved: Saved, now: Instant) {
        let Saved { own, alive, silent, election, .. } = saved;
        // These come from the configuration, which may have changed.
        let Report { addresses, ttl_seconds, .. } = std::mem::take(&mut self.peers.own);
        self.peers.own =
            Report { addresses, ttl_seconds, sequence: own.sequence + SEQUENCE_GAP, ..own };
        let members: Vec<String> = alive.keys().chain(silent.keys()).cloned().collect();
        self.peers.set_members(&members);
        for (name, report) in alive {
            self.peers.hear(&name, report, now);
        }
        for (name, report) in silent {
            self.peers.remember(&name, report, now);
        }
        self.election.take_over(election, now);
        // A holder with half of the votes needs its own before the first step.
        self.request(now);
    }
}
