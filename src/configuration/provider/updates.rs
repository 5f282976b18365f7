//! The channel from a provider to its publisher: configurations, and whether the source can be read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Entries, Provider, ProviderError};

/// A probe gives up after this many failures, which lets it try several endpoints.
const PROBE_FAILURES_MAX: u32 = 3;

/// A provider's whole configuration.
#[derive(Clone)]
pub struct Update {
    pub entries: Entries,
    /// Rises with each outage or restart of the source. Within one epoch, what disappears was deleted on purpose.
    pub epoch: u64,
}

/// Whether a provider can read its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Starting,
    Working,
    /// With the number of consecutive failures.
    Failing(u32),
}

/// Takes whole configurations from a provider. Only the newest waits; what it replaces was never published.
#[derive(Clone)]
pub struct Updates {
    newest: watch::Sender<Option<Update>>,
    stored: watch::Receiver<Option<Entries>>,
    health: watch::Sender<Health>,
    epoch: Arc<AtomicU64>,
    is_probe: bool,
}

/// The control loop's side of [`Updates`].
pub struct Intake {
    pub newest: watch::Receiver<Option<Update>>,
    /// Announces the most recently stored entries.
    pub stored: watch::Sender<Option<Entries>>,
    pub health: watch::Receiver<Health>,
}

impl Updates {
    pub fn channel() -> (Self, Intake) {
        let stored = watch::Sender::new(None);
        let updates = Self {
            newest: watch::Sender::new(None),
            stored: stored.subscribe(),
            health: watch::Sender::new(Health::Starting),
            epoch: Arc::default(),
            is_probe: false,
        };
        let (newest, health) = (updates.newest.subscribe(), updates.health.subscribe());
        (updates, Intake { newest, stored, health })
    }

    pub fn send(&self, entries: Entries) -> Result<(), ProviderError> {
        let update = Update { entries, epoch: self.epoch.load(Relaxed) };
        self.newest.send(Some(update)).map_err(|_closed| ProviderError::Ended)
    }

    /// Waits until `entries`, which were sent, are stored. Never returns if others have replaced them before.
    pub async fn stored(&self, entries: &Entries) {
        let are_these =
            |stored: &Option<Entries>| stored.as_ref().is_some_and(|it| it.is_copy_of(entries));
        if self.stored.clone().wait_for(are_these).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// The source may have lost data since the last update.
    pub fn begin_epoch(&self) {
        self.epoch.fetch_add(1, Relaxed);
    }

    /// The source can be read, and its content has been sent.
    pub fn report_success(&self) {
        self.health.send_replace(Health::Working);
    }

    pub fn report_failure(&self) {
        self.health.send_modify(|health| {
            *health = Health::Failing(match *health {
                Health::Starting | Health::Working => 1,
                Health::Failing(failures) => failures.saturating_add(1),
            });
        });
    }

    /// Nothing is stored of a [`probe`], and its failures are no problems of the cluster.
    pub fn is_probe(&self) -> bool {
        self.is_probe
    }
}

/// Runs a provider until it has read its source once; `None` if it cannot. The caller sets the timeout.
pub async fn probe(provider: &dyn Provider) -> Option<Entries> {
    let (updates, mut intake) = Updates::channel();
    let is_decided =
        |health: &Health| matches!(health, Health::Working | Health::Failing(PROBE_FAILURES_MAX..));
    tokio::select! {
        _ended = provider.run(Updates { is_probe: true, ..updates }, CancellationToken::new()) => {}
        _decided = async { intake.health.wait_for(is_decided).await.is_ok() } => {}
    }
    let works = *intake.health.borrow() == Health::Working;
    works.then(|| intake.newest.borrow().clone().map_or_default(|update| update.entries))
}

/// Updates, without repetitions within an epoch.
pub struct Sent {
    updates: Updates,
    ended: bool,
}

impl Sent {
    pub fn new(updates: Updates) -> Self {
        Self { updates, ended: false }
    }

    /// Whether the receiver of updates is gone.
    pub fn has_ended(&self) -> bool {
        self.ended
    }

    pub fn send(&mut self, entries: &Entries) {
        let epoch = self.updates.epoch.load(Relaxed);
        let is_same = |last: &Update| last.epoch == epoch && last.entries.is_copy_of(entries);
        let is_repeated = self.updates.newest.borrow().as_ref().is_some_and(is_same);
        if !is_repeated {
            self.ended |= self.updates.send(entries.clone()).is_err();
        }
    }
}
