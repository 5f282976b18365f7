//! Supervises providers and duties. The leader's start and stop with leadership, and what they propose carries its term.

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Document};
use pontoon_provider::{Intake, Provider, Updates, source_errors};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info};

use super::handover::{Dependencies, Handover};
use crate::documents::Store;
use crate::providers::files::{self, Files};
use crate::providers::provider_health::ProviderHealth;
use crate::providers::publish::{Publisher, publish};
use crate::providers::{hosts, orphaned_documents};

/// Between two questions for what is in force.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the successor of a provider waits for it to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Work that one peer does for all: the leader, or a peer that is alone.
#[async_methods]
pub trait Duty: Send + Sync {
    /// Stands in the log.
    fn name(&self) -> &'static str;

    /// Runs until `stop` is cancelled, which happens as soon as this peer no longer leads. Whatever it stores carries `term`
    /// as its fence, so that it can do no harm late; a peer alone has term 0.
    async fn run(&self, term: u64, stop: CancellationToken);
}

/// What runs. After a change, a provider or duty that is the same `Arc` is not interrupted.
#[derive(Default, Clone)]
pub struct Work {
    pub providers: Vec<Arc<dyn Provider>>,
    /// What the file provider reads.
    pub file_path: Option<PathBuf>,
    pub timing: Timing,
    pub duties: Vec<Arc<dyn Duty>>,
}

/// When providers publish.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Shortest time between two publications of a provider.
    pub throttle: Duration,
    /// `providers.deletionGracePeriod`.
    pub grace: Duration,
}

impl Timing {
    fn publisher(self, document: &'static str, term: u64) -> Publisher {
        let grace = if document == files::PROVIDER { Duration::ZERO } else { self.grace };
        Publisher { document, term, throttle: self.throttle, grace }
    }
}

/// Does the work while this peer leads; for ever where it is alone. `dependencies` are what it needs beside the providers.
pub async fn lead(
    store: Store,
    work: watch::Receiver<Work>,
    files: Option<Arc<Files>>,
    mut dependencies: Vec<Arc<dyn Dependencies>>,
    tasks: Group,
) {
    let health = Arc::new(ProviderHealth::new(store.clone()));
    dependencies.push(health.clone());
    let handover = store.cluster().map(|cluster| {
        Arc::new(Handover::new(cluster.clone(), dependencies, tasks.clone())) as Arc<dyn Duty>
    });
    let stop = tasks.stop_token();
    let supervisor =
        Supervisor { store: store.clone(), files, health, handover, tasks, runs: HashMap::new() };
    stop.run_until_cancelled(store.replica().until_released(supervisor.follow(work))).await;
}

/// The address of a provider or duty, and the term of its run, unless it runs whoever leads.
type RunId = (usize, Option<u64>);

fn run_id<T: ?Sized>(job: &Arc<T>, term: Option<u64>) -> RunId {
    (Arc::as_ptr(job).addr(), term)
}

/// The tasks of one provider or duty, which stop when this is dropped.
struct Run {
    stop: CancellationToken,
    tracker: TaskTracker,
}

impl Drop for Run {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

struct Supervisor {
    store: Store,
    /// Present in a cluster.
    files: Option<Arc<Files>>,
    health: Arc<ProviderHealth>,
    handover: Option<Arc<dyn Duty>>,
    tasks: Group,
    runs: HashMap<RunId, Run>,
}

impl Supervisor {
    async fn follow(mut self, mut changes: watch::Receiver<Work>) {
        let mut leadership = self.store.cluster().map(Cluster::leadership);
        // Keeps the addresses in `runs` from being reused.
        let mut previous = Work::default();
        loop {
            let mut work = changes.borrow_and_update().clone();
            work.duties.extend(self.handover.clone());
            self.retire(&previous, &work).await;
            let now = leadership.as_mut().map(|it| it.borrow_and_update().clone());
            let term = now.map_or(Some(0), |now| now.me.then_some(now.term));
            self.runs.retain(|(_, own), _| own.is_none() || *own == term);
            self.start(&work, term);
            previous = work;
            tokio::select! {
                Ok(()) = changes.changed() => {}
                Some(()) = async { leadership.as_mut()?.changed().await.ok() } => {}
                else => std::future::pending::<()>().await,
            }
        }
    }

    /// Stops what `work` no longer has. The document of a provider that is replaced stays as it is.
    async fn retire(&mut self, previous: &Work, work: &Work) {
        let providers = work.providers.iter().map(|it| run_id(it, None));
        let wanted: Vec<_> =
            providers.chain(work.duties.iter().map(|it| run_id(it, None))).collect();
        let ended = self.runs.extract_if(|(address, _), _| !wanted.contains(&(*address, None)));
        let ended: Vec<_> = ended.map(|(_, run)| run.tracker.clone()).collect();
        for tracker in ended {
            tracker.close();
            drop(tokio::time::timeout(STOP_TIMEOUT, tracker.wait()).await);
        }
        // `previous` has no duties only at the start.
        let may_have_read_files = previous.file_path.is_some() || previous.duties.is_empty();
        if let Some(files) =
            self.files.as_ref().filter(|_| may_have_read_files && work.file_path.is_none())
        {
            files.disable().await;
        }
        for provider in &previous.providers {
            let name = provider.name();
            if work.providers.iter().any(|it| it.name() == name) {
                continue;
            }
            source_errors::end(name);
            let release = orphaned_documents::release(self.store.clone(), name);
            if self.store.cluster().is_none() {
                release.await;
            } else if provider.is_local() {
                self.store.own_engine().send_replace(None);
            } else {
                self.tasks.spawn_until_stopped(release);
            }
        }
    }

    fn files_of(&self, provider: &dyn Provider) -> Option<&Arc<Files>> {
        self.files.as_ref().filter(|_| provider.name() == files::PROVIDER)
    }

    /// Starts what does not run yet. `term` is present while this peer leads.
    fn start(&mut self, work: &Work, term: Option<u64>) {
        let (local, shared): (Vec<_>, Vec<_>) = work
            .providers
            .iter()
            .cloned()
            .partition(|it| it.is_local() || self.files_of(&**it).is_some());
        for provider in &local {
            self.ensure(run_id(provider, None), |this, run| this.start_local(run, provider, work));
        }
        self.health.set_providers(shared.clone());
        let Some(term) = term else { return };
        for provider in &shared {
            self.ensure(run_id(provider, Some(term)), |this, run| {
                let intake = this.start_provider(run, provider.clone());
                this.health.track(provider.name(), intake.health.clone());
                let publisher = work.timing.publisher(provider.name(), term);
                this.spawn(run, publish(this.store.clone(), publisher, intake, run.stop.clone()));
            });
        }
        let running = self.runs.len();
        for duty in &work.duties {
            self.ensure(run_id(duty, Some(term)), |this, run| {
                debug!(duty = duty.name(), term, "starting a duty");
                let (duty, stop) = (duty.clone(), run.stop.clone());
                this.spawn(run, async move { duty.run(term, stop).await });
            });
        }
        if self.runs.len() > running && self.store.cluster().is_some() {
            info!(term, "starting the leader's work");
        }
    }

    fn ensure(&mut self, id: RunId, start: impl FnOnce(&Self, &Run)) {
        if self.runs.contains_key(&id) {
            return;
        }
        let run = Run { stop: self.tasks.stop_token().child_token(), tracker: TaskTracker::new() };
        start(self, &run);
        self.runs.insert(id, run);
    }

    fn spawn(&self, run: &Run, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(run.tracker.track_future(self.store.replica().until_released(task)));
    }

    /// Starts a provider whose source is this peer's own.
    fn start_local(&self, run: &Run, provider: &Arc<dyn Provider>, work: &Work) {
        let stop = run.stop.clone();
        if let Some(files) = self.files_of(&**provider) {
            files.reset(work.file_path.clone());
            self.spawn(run, files.clone().run(provider.clone(), work.timing.throttle, stop));
        } else {
            let intake = self.start_provider(run, provider.clone());
            self.spawn(run, hosts::publish(self.store.clone(), work.timing, intake, stop));
        }
    }

    fn start_provider(&self, run: &Run, provider: Arc<dyn Provider>) -> Intake {
        let name = provider.name();
        info!(provider = name, "Starting provider");
        source_errors::start(name);
        let (updates, intake) = Updates::channel();
        let (store, stop) = (self.store.clone(), run.stop.clone());
        self.spawn(run, async move {
            let take_over = async {
                if !provider.is_local()
                    && let Some(active) = published(&store, name).await
                {
                    provider.resume(&active).await;
                }
            };
            if stop.run_until_cancelled(take_over).await.is_none() {
                return source_errors::end(name);
            }
            match provider.run(updates, stop).await {
                Ok(()) => source_errors::end(name),
                Err(error) => {
                    error!(%error, provider = name, "provider stopped");
                    source_errors::note(name, &[error.to_string()]);
                }
            }
        });
        intake
    }
}

/// What earlier runs have published, to the last: a new leader may not have applied all of it yet.
async fn published(store: &Store, document: &str) -> Option<Arc<Document>> {
    while let Some(cluster) = store.cluster()
        && let Err(error) = cluster.linearizable().await
    {
        debug!(%error, provider = document, "the active configuration is not known yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    store.document(document)
}
