//! Keeps a stored document from killing a peer at every start: chooses between the stored documents and the last good ones.

use std::sync::Arc;
use std::time::Duration;

use pontoon_base::task::Group;
use pontoon_base::waits::capped;
use pontoon_cluster::{Documents, Replica, Revision};
use pontoon_compile::Settings;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::warn;

use super::documents::same;
use super::last_good::{self, Snapshot};
use super::marker::{Marker, Record};
use super::retry::{BACKOFF, Evidence, Growth, Retry};
use super::stale::Stale;
use crate::providers::hosts;

/// After this many crashes, the last good plan does not fit either.
const FALLBACK_CRASHES_MAX: u32 = 2;
/// How long a stalled disk may delay a compilation.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The stored documents are not to be compiled yet.
pub(super) struct Hold {
    pub(super) fallback: Option<Arc<Documents>>,
    pub(super) until: Option<Instant>,
    pub(super) stale: Stale,
}

pub(super) struct Recovery {
    replica: Replica,
    marker: Marker,
    /// Counts only the crashes of earlier processes.
    record: Record,
    snapshot: Arc<Snapshot>,
    /// The revision that this process has tried to save.
    saved: Option<Revision>,
    good: Option<Arc<Documents>>,
    /// The documents that the last process was compiling, and the last ones that were compared with them.
    failed: Option<Arc<Documents>>,
    judged: Option<(Arc<Documents>, Retry)>,
    backoff_end: Option<Instant>,
}

impl Recovery {
    /// `None` without a cluster, where no document outlives the process.
    pub(super) async fn open(replica: &Replica, tasks: &Group) -> Option<Self> {
        let cluster = replica.cluster()?;
        let snapshot = Arc::new(Snapshot::of(cluster)?);
        let (marker, record) = Marker::open(cluster.data_dir(), tasks).await;
        let replica = replica.clone();
        let recovery = Self {
            replica,
            marker,
            record,
            snapshot,
            saved: None,
            good: None,
            failed: None,
            judged: None,
            backoff_end: None,
        };
        recovery.mark_idle();
        Some(recovery)
    }

    /// `None` if `stored` may be compiled.
    pub(super) async fn hold(
        &mut self,
        stored: &Arc<Documents>,
        settings: &Arc<Settings>,
    ) -> Option<Hold> {
        self.save_good(stored).await;
        if self.record.crashes == 0 {
            return None;
        }
        self.load_good(stored).await;
        if self.is_good(stored) {
            return None;
        }
        let retry = self.judge(stored, settings).await;
        // It begins only now, because judging large documents on a busy machine could use it up.
        let backoff = BACKOFF.delay(self.record.crashes.saturating_sub(2).saturating_mul(2));
        let end = *self.backoff_end.get_or_insert_with(|| Instant::now() + capped(backoff));
        let until = match retry {
            Retry::AfterBackoff if Instant::now() < end => Some(end),
            Retry::Now | Retry::AfterBackoff => return None,
            Retry::AfterCorrection => None,
        };
        let active = self.good.as_ref().map(|good| good.revision);
        let stale =
            Stale::Crashed { failed: self.record.failed, active, will_retry: until.is_some() };
        Some(Hold { fallback: self.good.clone(), until, stale })
    }

    /// From now on, the end of the process counts against `documents`.
    pub(super) async fn mark_compiling(&mut self, documents: &Documents, is_slow: bool) {
        let record = self.record;
        self.marker.set(if record.crashes > 0 && self.is_good(documents) {
            Record { fallback_crashes: record.fallback_crashes.saturating_add(1), ..record }
        } else {
            let failed = documents.revision.max(record.failed);
            Record { failed, crashes: record.crashes.saturating_add(1), is_slow, ..record }
        });
        self.marker.flush().await;
    }

    /// The plan of `documents` is active.
    pub(super) fn mark_good(&mut self, documents: &Arc<Documents>) {
        // After a start, the failed revision may not be applied yet.
        if documents.revision < self.record.failed {
            self.record.good = self.record.good.max(documents.revision);
            self.record.fallback_crashes = 0;
        } else {
            if self.saved.take().is_some() || self.record.crashes > 0 {
                let snapshot = self.snapshot.clone();
                drop(spawn_blocking(move || snapshot.remove()));
            }
            self.record = Record { good: documents.revision, ..Record::default() };
            (self.failed, self.judged) = (None, None);
        }
        self.good = Some(documents.clone());
        self.mark_idle();
    }

    /// A shutdown is no crash, but the next start should not wait for the same compilation.
    pub(super) fn mark_interrupted(&self, documents: &Documents, is_slow: bool) {
        let failed = documents.revision.max(self.record.failed);
        self.marker.set(Record { failed, crashes: 1, fallback_crashes: 0, is_slow, ..self.record });
    }

    pub(super) fn is_recovering(&self) -> bool {
        self.record.crashes > 0
    }

    /// A restart for another reason, such as more memory, earns a new attempt.
    fn mark_idle(&self) {
        self.marker.set(Record {
            crashes: self.record.crashes.min(1),
            fallback_crashes: 0,
            ..self.record
        });
    }

    fn is_good(&self, documents: &Documents) -> bool {
        self.good.as_ref().is_some_and(|good| {
            same(good, documents) && !hosts::have_changed_since(documents, good.revision)
        })
    }

    async fn load_good(&mut self, stored: &Arc<Documents>) {
        let revision = self.record.good;
        let is_loaded = self.good.as_ref().is_some_and(|good| good.revision >= revision);
        if is_loaded || self.record.fallback_crashes >= FALLBACK_CRASHES_MAX {
            return;
        }
        let (replica, snapshot, stored) =
            (self.replica.clone(), self.snapshot.clone(), stored.clone());
        let load = move || {
            last_good::from_history(&replica, &stored, revision).or_else(|| snapshot.load(revision))
        };
        if let Ok(Some(good)) = spawn_blocking(load).await
            && !good.documents.is_empty()
        {
            self.good = Some(Arc::new(good));
        }
    }

    async fn save_good(&mut self, stored: &Documents) {
        let Some(good) = self.good.clone().filter(|good| self.saved != Some(good.revision)) else {
            return;
        };
        if last_good::is_in_history(&self.replica, stored, good.revision) {
            return;
        }
        self.saved = Some(good.revision);
        let snapshot = self.snapshot.clone();
        let save = move || {
            if let Err(error) = snapshot.save(&good) {
                warn!(%error, "cannot save the last good configuration in `dataDir`");
            }
        };
        drop(tokio::time::timeout(SAVE_TIMEOUT, spawn_blocking(save)).await);
    }

    async fn judge(&mut self, stored: &Arc<Documents>, settings: &Arc<Settings>) -> Retry {
        if let Some((_, retry)) = self.judged.as_ref().filter(|(judged, _)| same(judged, stored)) {
            return *retry;
        }
        let failed = self.failed_documents(stored);
        let Record { crashes, is_slow: was_slow, .. } = self.record;
        let (good, now, settings) = (self.good.clone(), stored.clone(), settings.clone());
        let weigh = move || {
            let (has_fallback, good) = (good.is_some(), good.unwrap_or_default());
            let growth = |documents: &Documents| Growth::between(&good, documents, &settings);
            let changed = (!same(&failed, &now)).then(|| growth(&now));
            Evidence { crashes, was_slow, has_fallback, failed: growth(&failed), changed }.retry()
        };
        let retry = spawn_blocking(weigh).await.unwrap_or(Retry::AfterBackoff);
        self.judged = Some((stored.clone(), retry));
        retry
    }

    fn failed_documents(&mut self, stored: &Arc<Documents>) -> Arc<Documents> {
        if let Some(failed) = self.failed.as_ref().filter(|it| it.revision >= self.record.failed) {
            return failed.clone();
        }
        let failed = last_good::from_history(&self.replica, stored, self.record.failed);
        if failed.is_none() {
            // A correction cannot be recognized, and may already be stored.
            self.record.crashes = 1;
        }
        self.failed.insert(failed.map_or_else(|| stored.clone(), Arc::new)).clone()
    }
}
