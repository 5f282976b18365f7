//! What only the leader runs: it starts and stops with leadership, and what it proposes carries its term.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Document};
use pontoon_provider::{Health, Provider, Updates, source_errors};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info};

use super::handover::{Dependencies, Handover};
use crate::documents::Store;
use crate::providers::provider_health::ProviderHealth;
use crate::providers::publish::{Publisher, publish};

/// Between two questions for what is in force.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Work that one peer does for all: the leader, or a peer that is alone.
#[async_trait]
pub trait Duty: Send + Sync {
    /// Stands in the log.
    fn name(&self) -> &'static str;

    /// Runs until `stop` is cancelled, which happens as soon as this peer no longer leads. Whatever it stores carries `term`
    /// as its fence, so that it can do no harm late; a peer alone has term 0.
    async fn run(&self, term: u64, stop: CancellationToken);
}

/// What the leader runs.
pub struct Work {
    pub providers: Vec<Arc<dyn Provider>>,
    pub timing: Timing,
    pub duties: Vec<Arc<dyn Duty>>,
    /// What it needs apart from the sources of the providers.
    pub dependencies: Vec<Arc<dyn Dependencies>>,
}

/// When providers publish.
#[derive(Clone, Copy)]
pub struct Timing {
    /// Shortest time between two publications of a provider.
    pub throttle: Duration,
    /// `providers.deletionGracePeriod`.
    pub grace: Duration,
}

impl Timing {
    fn publisher(self, document: &'static str, term: u64) -> Publisher {
        let grace =
            if document == crate::providers::files::PROVIDER { Duration::ZERO } else { self.grace };
        Publisher { document, term, throttle: self.throttle, grace }
    }
}

/// Does the work while this peer leads; for ever where it is alone.
pub async fn lead(store: Store, mut work: Work, tasks: Group) {
    let stop = tasks.stop_token();
    let Some(cluster) = store.cluster() else {
        work.start(&store, 0, &tasks, &stop);
        return;
    };
    let health = Arc::new(ProviderHealth::new(store.clone(), work.providers.clone()));
    work.dependencies.push(health.clone());
    work.duties.push(Arc::new(Handover::new(
        cluster.clone(),
        work.dependencies.clone(),
        tasks.clone(),
    )));
    let mut leadership = cluster.leadership();
    let mut term: Option<(u64, CancellationToken)> = None;
    loop {
        let now = leadership.borrow_and_update().clone();
        let leads = now.me.then_some(now.term);
        if term.as_ref().map(|(term, _)| *term) != leads {
            if let Some((_, running)) = term.take() {
                running.cancel();
            }
            if let Some(new) = leads {
                let running = stop.child_token();
                for (provider, run) in work.start(&store, new, &tasks, &running) {
                    health.track(provider, run);
                }
                term = Some((new, running));
            }
        }
        match stop.run_until_cancelled(leadership.changed()).await {
            Some(Ok(())) => {}
            _ => return,
        }
    }
}

/// Runs a provider on this peer, whoever leads: its source is this peer's own, and its document has this peer's name.
pub fn run_here(store: &Store, provider: Arc<dyn Provider>, timing: Timing, tasks: &Group) {
    let document: &'static str = match store.cluster() {
        // Once for each provider, and as long as the program runs.
        Some(cluster) => format!("{}-{}", provider.name(), cluster.status().name).leak(),
        None => provider.name(),
    };
    // Nobody else writes this document, so no term is newer.
    let publisher = timing.publisher(document, 0);
    start(store, Job { provider, publisher, is_shared: false }, tasks, &tasks.stop_token());
}

/// A provider to run.
struct Job {
    provider: Arc<dyn Provider>,
    publisher: Publisher,
    /// It runs on the leader, for all peers.
    is_shared: bool,
}

fn start(
    store: &Store,
    Job { provider, publisher, is_shared }: Job,
    tasks: &Group,
    stop: &CancellationToken,
) -> watch::Receiver<Health> {
    let document = publisher.document;
    info!(provider = document, "Starting provider");
    source_errors::start(document);
    let (updates, intake) = Updates::channel();
    let health = intake.health.clone();
    tasks.spawn(publish(store.clone(), publisher, intake, stop.clone()));
    let (store, stop) = (store.clone(), stop.clone());
    tasks.spawn(async move {
        if let Some(cluster) = store.cluster().filter(|_| is_shared) {
            let take_over = async {
                if let Some(in_force) = published(cluster, document).await {
                    provider.resume(&in_force).await;
                }
            };
            if stop.run_until_cancelled(take_over).await.is_none() {
                source_errors::end(document);
                return;
            }
        }
        match provider.run(updates, stop).await {
            Ok(()) => source_errors::end(document),
            Err(error) => {
                error!(%error, provider = document, "provider stopped");
                source_errors::note(document, &[error.to_string()]);
            }
        }
    });
    health
}

/// What earlier leaders have published, to the last: a new leader may not have applied all of it yet.
async fn published(cluster: &Cluster, document: &str) -> Option<Arc<Document>> {
    while let Err(error) = cluster.linearizable().await {
        debug!(%error, provider = document, "the active configuration is not known yet");
        tokio::time::sleep(RETRY_DELAY).await;
    }
    cluster.replica().document(document)
}

impl Work {
    /// Returns the health of each provider.
    fn start(
        &self,
        store: &Store,
        term: u64,
        tasks: &Group,
        stop: &CancellationToken,
    ) -> Vec<(&'static str, watch::Receiver<Health>)> {
        let mut runs = Vec::new();
        for provider in &self.providers {
            let publisher = self.timing.publisher(provider.name(), term);
            let job = Job { provider: provider.clone(), publisher, is_shared: true };
            runs.push((provider.name(), start(store, job, tasks, stop)));
        }
        for duty in &self.duties {
            if store.cluster().is_some() {
                info!(duty = duty.name(), term, "starting the leader's work");
            }
            let (duty, stop) = (duty.clone(), stop.clone());
            tasks.spawn(async move { duty.run(term, stop).await });
        }
        runs
    }
}
