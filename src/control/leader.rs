//! What only the leader runs: it starts and stops with leadership, and what it proposes carries its term.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Document};
use pontoon_provider::{Provider, Updates, source_errors};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info};

use super::documents::Store;
use super::publish::{Publisher, publish};
use super::stale_files::FileVersions;

/// Between two questions for what is in force.
const AGAIN: Duration = Duration::from_secs(1);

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
    /// Shortest time between two publications of a provider.
    pub throttle: Duration,
    pub duties: Vec<Arc<dyn Duty>>,
    pub file_versions: Arc<FileVersions>,
}

/// Does the work while this peer leads; for ever where it is alone.
pub async fn lead(store: Store, work: Work, tasks: Group) {
    let stop = tasks.stop_token();
    let Some(cluster) = store.cluster() else {
        work.start(&store, 0, &tasks, &stop);
        return;
    };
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
                work.start(&store, new, &tasks, &running);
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
pub fn run_here(store: &Store, provider: Arc<dyn Provider>, throttle: Duration, tasks: &Group) {
    let document: &'static str = match store.cluster() {
        // Once for each provider, and as long as the program runs.
        Some(cluster) => format!("{}-{}", provider.name(), cluster.status().name).leak(),
        None => provider.name(),
    };
    // Nobody else writes this document, so no term is newer.
    let publisher = Publisher { document, term: 0, throttle };
    start(store, Job { provider, publisher, versions: None }, tasks, &tasks.stop_token());
}

/// A provider to run.
struct Job {
    provider: Arc<dyn Provider>,
    publisher: Publisher,
    /// Present if it runs on the leader.
    versions: Option<Arc<FileVersions>>,
}

fn start(
    store: &Store,
    Job { provider, publisher, versions }: Job,
    tasks: &Group,
    stop: &CancellationToken,
) {
    let document = publisher.document;
    info!(provider = document, "Starting provider");
    source_errors::start(document);
    let (updates, intake) = Updates::channel();
    tasks.spawn(publish(store.clone(), publisher, intake, stop.clone()));
    let (store, stop) = (store.clone(), stop.clone());
    tasks.spawn(async move {
        if let (Some(cluster), Some(versions)) = (store.cluster(), versions) {
            let take_over = async {
                if let Some(in_force) = published(cluster, document).await {
                    versions.wait_until_current(cluster, &*provider, &in_force).await;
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
}

/// What earlier leaders have published, to the last: a new leader may not have applied all of it yet.
async fn published(cluster: &Cluster, document: &str) -> Option<Arc<Document>> {
    while let Err(error) = cluster.linearizable().await {
        debug!(%error, provider = document, "the active configuration is not known yet");
        tokio::time::sleep(AGAIN).await;
    }
    cluster.replica().document(document)
}

impl Work {
    fn start(&self, store: &Store, term: u64, tasks: &Group, stop: &CancellationToken) {
        for provider in &self.providers {
            let publisher = Publisher { document: provider.name(), term, throttle: self.throttle };
            let versions = Some(self.file_versions.clone());
            start(store, Job { provider: provider.clone(), publisher, versions }, tasks, stop);
        }
        for duty in &self.duties {
            if store.cluster().is_some() {
                info!(duty = duty.name(), term, "starting the leader's work");
            }
            let (duty, stop) = (duty.clone(), stop.clone());
            tasks.spawn(async move { duty.run(term, stop).await });
        }
    }
}
