//! Compares this peer's files with the active version whenever either changes, and publishes the changes that count.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pontoon_cluster::{Document, Revision};
use pontoon_provider::{Entries, Intake, Provider, digest_of, source_errors};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::history::{self, History, Verdict, Version};
use super::{Agreement, Files, PROVIDER, RETRY_DELAY};
use crate::documents::PublishError;
use crate::providers::publish::{edits, log_publication};

/// A deploy reaches all peers at about the same time. This head start for the leader keeps the change from entering the log
/// once for each of them.
const FOLLOWER_DELAY: Duration = Duration::from_millis(300);
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// How often peers that do not respond are asked for their files.
const POLLS_MAX: u32 = 40;

/// This peer's files.
struct Own {
    entries: Entries,
    version: Version,
}

pub(super) struct Watcher<'a> {
    files: &'a Files,
    provider: &'a dyn Provider,
    throttle: Duration,
    history: History,
    /// Passes it to the disk, which may stall.
    to_save: watch::Sender<History>,
    is_detached: bool,
    active: Option<Arc<Document>>,
    /// When the files last changed.
    changed: Instant,
    /// How often the peers have been asked about that change.
    polls: u32,
    throttled_until: Instant,
}

impl<'a> Watcher<'a> {
    pub(super) async fn new(
        files: &'a Files,
        provider: &'a dyn Provider,
        throttle: Duration,
    ) -> Self {
        let (data_dir, now) = (files.cluster.data_dir().to_owned(), Instant::now());
        let history = spawn_blocking(move || History::load(&data_dir)).await.unwrap_or_default();
        Self {
            files,
            provider,
            throttle,
            history,
            to_save: watch::Sender::default(),
            is_detached: false,
            active: None,
            changed: now,
            polls: 0,
            throttled_until: now,
        }
    }

    pub(super) async fn run(self, intake: Intake) {
        let saves = save_all(self.files.cluster.data_dir().to_owned(), self.to_save.subscribe());
        tokio::join!(self.follow(intake), saves);
    }

    async fn follow(mut self, mut intake: Intake) {
        let (mut own, mut retry_at) = (None::<Own>, None);
        let mut applied = self.files.store.watch();
        applied.mark_changed();
        let mut overlay = self.files.store.overlay().subscribe();
        loop {
            let is_due = tokio::select! {
                // The document comes first: files that equal it are the base of their next change.
                biased;
                Ok(()) = applied.changed() => false,
                Ok(()) = overlay.changed() => false,
                Ok(()) = intake.newest.changed() => {
                    let entries = intake.newest.borrow_and_update().clone().map(|update| update.entries);
                    own = self.read(entries).await;
                    true
                }
                () = sleep_until(retry_at.unwrap_or(self.changed)), if retry_at.is_some() => true,
                else => return,
            };
            let has_new_mode = self.follow_mode();
            let has_news = self.follow_active().await || has_new_mode || is_due;
            if let Some(own) = own.as_ref().filter(|_| has_news) {
                retry_at = self.reconcile(own).await;
                if self.is_detached && retry_at.is_none() {
                    self.files.store.note_read(PROVIDER);
                }
            }
        }
    }

    async fn read(&mut self, entries: Option<Entries>) -> Option<Own> {
        let (entries, path) = (entries?, self.files.state.lock().path.clone()?);
        source_errors::mark_loaded(PROVIDER);
        let describe = move || {
            let digest = digest_of(entries.iter().map(|(key, value)| (&**key, &**value)));
            let version =
                Version { digest, is_empty: entries.is_empty(), mounts: history::mounts(&path) };
            Own { entries, version }
        };
        let own = spawn_blocking(describe).await.ok()?;
        (self.changed, self.polls) = (Instant::now(), 0);
        self.files.state.lock().own = Some(own.entries.clone());
        self.offer(own.version.clone());
        self.files.cluster.report(|report| {
            report.files.insert(PROVIDER.to_owned(), own.version.digest.clone());
        });
        Some(own)
    }

    fn offer(&self, own: Version) {
        let is_candidate = self.history.is_candidate(&own);
        self.files.state.lock().candidate =
            Some(if is_candidate { own.digest } else { String::new() });
    }

    /// Returns whether this peer has been detached, or has returned to the log.
    fn follow_mode(&mut self) -> bool {
        let is_detached = self.files.store.overlay().borrow().is_detached();
        if is_detached == self.is_detached {
            return false;
        }
        self.is_detached = is_detached;
        self.polls = 0;
        true
    }

    /// Returns whether the active version has changed.
    async fn follow_active(&mut self) -> bool {
        let known = self.active.as_ref().map(|active| active.revision);
        let document = self.files.store.served().stored.documents.get(PROVIDER).cloned();
        let Some(active) = document.filter(|active| Some(active.revision) != known) else {
            return false;
        };
        self.provider.share(&active).await;
        self.active = Some(active.clone());
        let digest =
            move || digest_of(active.entries.iter().map(|(key, entry)| (&**key, &*entry.bytes)));
        let digest = spawn_blocking(digest).await.ok();
        self.files.state.lock().active_digest = digest;
        true
    }

    /// Returns when to try again, unless the files are settled.
    async fn reconcile(&mut self, own: &Own) -> Option<Instant> {
        let active = self.active.clone().unwrap_or_default();
        if self.files.active_digest().as_ref() == Some(&own.version.digest) {
            // The active version stands in for unreadable files, which may turn out to be outdated.
            let is_complete = !source_errors::now().contains_key(PROVIDER)
                || self.provider.digest().await.as_ref() == Some(&own.version.digest);
            self.settle(own, is_complete.then_some(active.revision));
            return None;
        }
        let judge = if self.is_detached { History::judge_detached } else { History::judge };
        let verdict =
            judge(&self.history, &own.version, active.revision, active.entries.is_empty());
        let leads = self.files.cluster.leadership().borrow().me;
        let due = self
            .throttled_until
            .max(self.changed + if leads { Duration::ZERO } else { FOLLOWER_DELAY });
        match verdict {
            Verdict::Ignore => {}
            _ if Instant::now() < due => return Some(due),
            _ if self.files.has_earlier_leader() => return Some(Instant::now() + RETRY_DELAY),
            Verdict::Publish => return self.publish(own).await,
            Verdict::AskPeers
                if !self.is_detached && self.files.cluster.linearizable().await.is_err() =>
            {
                return Some(Instant::now() + RETRY_DELAY);
            }
            Verdict::AskPeers
                if self.history.is_edited(&own.version)
                    && self.files.is_on_all_voters(&own.version.digest) =>
            {
                return self.publish(own).await;
            }
            Verdict::AskPeers if !self.history.is_candidate(&own.version) => {}
            Verdict::AskPeers => match self
                .files
                .agreement(&own.version.digest, self.history.needs_all_voters(&own.version))
                .await
            {
                Agreement::Unanimous => return self.publish(own).await,
                Agreement::Unknown if self.polls < POLLS_MAX => {
                    self.polls += 1;
                    return Some(Instant::now() + RETRY_DELAY);
                }
                Agreement::Unknown | Agreement::Contradicted => {}
            },
        }
        // A change that is settled would not be judged again when this peer returns to the log.
        if !self.is_detached {
            self.settle(own, None);
        }
        None
    }

    async fn publish(&mut self, own: &Own) -> Option<Instant> {
        if self.is_detached {
            self.files.store.adopt(PROVIDER, &own.entries);
            log_publication(&self.files.store.local(), PROVIDER);
            self.throttled_until = Instant::now() + self.throttle;
            return None;
        }
        let edits = edits(self.active.as_ref(), None, &own.entries);
        match self.files.store.edit(PROVIDER, &own.entries, edits).await {
            Ok(revision) => {
                log_publication(&self.files.store, PROVIDER);
                self.throttled_until = Instant::now() + self.throttle;
                self.settle(own, Some(revision));
                return None;
            }
            Err(PublishError::Conflict(_)) => debug!("another peer has published its files first"),
            Err(error) => {
                warn!(%error, provider = PROVIDER, "configuration not published; retrying");
            }
        }
        Some(Instant::now() + FAILURE_DELAY)
    }

    /// `active_at` is the revision of the document, if it equals the files.
    fn settle(&mut self, own: &Own, active_at: Option<Revision>) {
        self.files.store.discard_local(PROVIDER);
        let base = active_at.map(|revision| (own.version.clone(), revision));
        let mut history = History {
            settled: Some(own.version.digest.clone()),
            base: base.or_else(|| self.history.base.clone()),
            seen: self.history.seen.clone(),
        };
        if let Some(digest) = self.files.active_digest() {
            history.note_active(digest);
        }
        if history != self.history {
            self.history = history.clone();
            self.offer(own.version.clone());
            self.to_save.send_replace(history);
        }
    }
}

async fn save_all(data_dir: PathBuf, mut changes: watch::Receiver<History>) {
    while changes.changed().await.is_ok() {
        let history = changes.borrow_and_update().clone();
        let data_dir = data_dir.clone();
        drop(spawn_blocking(move || history.save(&data_dir)).await);
    }
}
