//! Watches a cluster for one provider, and turns changes of objects into documents and statuses.
//!
//! Statuses are written only after their document is stored, because readers start to use a route once it is reported as served.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_dynamic::Configuration;
use pontoon_provider::kubernetes_options::CommonOptions;
use pontoon_provider::retry::Retry;
use pontoon_provider::{
    Entries, Provider, ProviderError, Sent, Updates, entries_after, source_errors,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::access::Access;
use super::client::Client;
use super::draft::Draft;
use super::names::Names;
use super::objects::{Objects, Watched};
use super::status::{self, Pace, Status};
use super::watches::Watches;

/// Events within this time are batched.
const SETTLE: Duration = Duration::from_millis(10);
const SETTLE_MAX: Duration = Duration::from_millis(100);
/// After a translation, pause for this multiple of its duration, so that constant changes cost a bounded share of a core.
const PAUSE_FACTOR: u32 = 5;

/// A provider's pure translation of the cluster's objects.
pub trait Translate: Send + Sync + 'static {
    /// As in `NAME@provider`.
    fn name(&self) -> &'static str;

    fn source(&self) -> Source;

    /// The kinds of objects that it needs.
    fn watched(&self) -> Vec<Watched>;

    fn translate(&self, objects: &Objects) -> Translation;
}

/// The scope and throttling of a provider's watches.
#[derive(Debug, Clone, Default)]
pub struct Source {
    pub(crate) access: Access,
    /// Empty: all.
    pub(crate) namespaces: Vec<String>,
    /// Shortest time between two documents.
    pub throttle: Duration,
    pub(crate) pace: Pace,
}

impl Source {
    pub fn new(options: CommonOptions, namespaces: Vec<String>) -> Self {
        let CommonOptions { endpoint, token, cert_auth_file_path, throttle_duration } = options;
        let access = Access { endpoint, token, authorities: cert_auth_file_path };
        Self { access, namespaces, throttle: throttle_duration.into(), pace: Pace::default() }
    }
}

/// The result of translating the objects.
#[derive(Default)]
pub struct Translation {
    pub configuration: Configuration,
    /// A sentence each, which names the object.
    pub problems: Vec<String>,
    /// Listed after the problems, so that many of them do not hide an outage.
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) statuses: Vec<Status>,
}

impl Translation {
    pub fn of(mut draft: Draft) -> Self {
        let warnings = std::mem::take(&mut draft.warnings);
        let (configuration, problems) = draft.finish();
        Self { configuration, problems, warnings, statuses: Vec::new() }
    }

    /// Repeats `make` until no names collide, and reports the objects that were renamed.
    pub(crate) fn settled(make: impl FnMut(&Names) -> (Draft, Vec<Status>)) -> Self {
        let ((mut draft, statuses), renamed) = Names::default().settled(make);
        draft.problems.extend(renamed);
        Self { statuses, ..Self::of(draft) }
    }
}

/// A provider that watches a cluster.
pub struct KubernetesProvider {
    translate: Arc<dyn Translate>,
    source: Source,
}

/// The output for the current objects.
struct Translated {
    entries: Entries,
    problems: BTreeSet<String>,
    warnings: BTreeSet<String>,
    statuses: Vec<Status>,
}

/// A document, and the statuses that describe it.
type Publication = (Entries, Vec<Status>);

/// Forwards statuses once their document is stored.
async fn forward_statuses(
    mut made: watch::Receiver<Publication>,
    updates: Updates,
    statuses: watch::Sender<Vec<Status>>,
) {
    while made.changed().await.is_ok() {
        let (entries, newest) = made.borrow_and_update().clone();
        tokio::select! {
            () = updates.stored(&entries) => drop(statuses.send_replace(newest)),
            Ok(()) = made.changed() => made.mark_changed(),
        }
    }
}

impl KubernetesProvider {
    /// Does not connect yet.
    pub fn new(options: &(impl Translate + Clone)) -> Result<Self, ProviderError> {
        Ok(Self { source: options.source(), translate: Arc::new(options.clone()) })
    }

    async fn follow(
        &self,
        client: &Client,
        updates: Updates,
        statuses: watch::Sender<Publication>,
    ) -> Result<(), ProviderError> {
        let mut watches = Watches::new(
            client,
            self.translate.watched(),
            &self.source.namespaces,
            updates.clone(),
        );
        let mut objects = Arc::new(Objects::default());
        let mut sent = Sent::new(updates.clone());
        let mut entries = Entries::new();
        let (mut logged, mut warned) = (BTreeSet::new(), BTreeSet::new());
        // When the document is due, and since when something has changed.
        let mut due: Option<(Instant, Instant)> = None;
        let mut earliest = Instant::now();
        let mut has_sent = false;
        while !sent.has_ended() {
            if has_sent && watches.work() {
                updates.report_success();
            }
            let problems: Vec<String> =
                watches.problems().chain(logged.iter().chain(&warned).cloned()).collect();
            if !updates.is_probe() {
                source_errors::note(self.translate.name(), &problems);
            }
            let next = watches.next(Arc::make_mut(&mut objects));
            let changed = match due {
                None => next.await,
                Some((due, _)) => timeout_at(due, next).await.unwrap_or_default(),
            };
            let now = Instant::now();
            if !watches.are_complete() {
                due = None;
                continue;
            }
            if changed {
                let since = due.map_or(now, |(_, since)| since);
                let settled = (now + SETTLE).min(since + SETTLE_MAX);
                due = Some((settled.max(earliest), since));
                continue;
            }
            if due.is_none_or(|(due, _)| now < due) {
                continue;
            }
            due = None;
            let started = now;
            let Some(made) = self.make(objects.clone(), entries.clone()).await else { continue };
            entries = made.entries;
            sent.send(&entries);
            has_sent = true;
            for problem in made.problems.difference(&logged).filter(|_| !updates.is_probe()) {
                error!(provider = self.translate.name(), "{problem}");
            }
            for warning in made.warnings.difference(&warned).filter(|_| !updates.is_probe()) {
                warn!(provider = self.translate.name(), "{warning}");
            }
            (logged, warned) = (made.problems, made.warnings);
            if !(made.statuses.is_empty() && statuses.borrow().1.is_empty()) {
                statuses.send_replace((entries.clone(), made.statuses));
            }
            earliest =
                Instant::now() + (started.elapsed() * PAUSE_FACTOR).max(self.source.throttle);
        }
        Err(ProviderError::Ended)
    }

    /// Makes the document. Large clusters keep a core busy for a while, so this happens beside the runtime.
    async fn make(&self, objects: Arc<Objects>, last: Entries) -> Option<Translated> {
        let translate = self.translate.clone();
        let made = tokio::task::spawn_blocking(move || {
            let made = translate.translate(&objects);
            Translated {
                entries: entries_after(&last, made.configuration.entries()),
                problems: made.problems.into_iter().chain(objects.problems()).collect(),
                warnings: made.warnings,
                statuses: made.statuses,
            }
        });
        made.await.ok()
    }

    async fn client(&self, updates: &Updates) -> Client {
        let mut retry = Retry::new(self.translate.name(), updates.clone());
        loop {
            match self.source.access.client().await {
                Ok(client) => {
                    retry.reset();
                    return client;
                }
                Err(error) => retry.failed(&error),
            }
            retry.wait().await;
        }
    }
}

#[async_methods]
impl Provider for KubernetesProvider {
    fn name(&self) -> &'static str {
        self.translate.name()
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let Some(client) = stop.run_until_cancelled(self.client(&updates)).await else {
            return Ok(());
        };
        let (statuses, wanted) = watch::channel(Vec::new());
        let writes = status::write(client.clone(), wanted, self.source.pace);
        let (publications, made) = watch::channel(Publication::default());
        let handing_on = forward_statuses(made, updates.clone(), statuses);
        let is_probe = updates.is_probe();
        tokio::select! {
            () = stop.cancelled() => Ok(()),
            ended = self.follow(&client, updates, publications) => ended,
            () = handing_on => Err(ProviderError::Ended),
            () = writes, if !is_probe => Err(ProviderError::Ended),
        }
    }

    /// All peers see the same cluster.
    async fn digest(&self) -> Option<String> {
        None
    }
}
