//! Keeps the AI gateway of this peer in line with the others: keys by the log; budgets, rests and the cache between peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Revision};
use pontoon_control::documents::Store;
use pontoon_limits::quota::{self, WallClock};
use pontoon_startup::Startup;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use crate::gateway::Gateway;
use crate::keys::KeyOptions;
use crate::statistics::Summary;
use crate::{body, cache, usage};

/// The document of keys that were made through the API, by their names.
pub const KEYS: &str = pontoon_cluster::CLIENT_KEYS;
/// Whose budgets those keys have.
pub const KEY_OWNER: &str = "key";
/// Topics of questions to other peers. They never change: releases differ.
const RESTS: &str = "ai-rests";
const SUMMARY: &str = "ai-summary";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two sweeps of accounts and cache.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Takes keys and budgets from the store, and goes on in `tasks`.
pub fn start(gateway: &Arc<Gateway>, startup: &Startup, store: &Store, tasks: &Group) {
    let hub = startup.hub.clone().unwrap_or_default();
    for (limit, options) in
        [(&body::AI_BYTES_MAX, hub.aigateway), (&body::MCP_BYTES_MAX, hub.mcpgateway)]
    {
        limit.store(
            options
                .map(|it| it.max_request_body_size)
                .filter(|bytes| *bytes > 0)
                .unwrap_or(body::REQUEST_BYTES),
            Relaxed,
        );
    }
    let mut follower = Follower { gateway: gateway.clone(), store: store.clone(), keys: None };
    follower.catch_up();
    tasks.spawn_until_stopped(follower.run());
    tasks.spawn_until_stopped(sweep(gateway.clone()));
    tasks.spawn(usage::keep_stored(
        gateway.clone(),
        store.clone(),
        tasks.stop_token().cancelled_owned(),
    ));
    let Some(cluster) = store.cluster() else { return };
    gateway.cache.cluster.get_or_init(|| cluster.clone());
    answer(cluster, gateway, cache::TOPIC, |gateway, question| {
        gateway.cache.shard.lock().answer(question)
    });
    answer(cluster, gateway, SUMMARY, |gateway, ()| gateway.statistics.summary());
    answer(cluster, gateway, RESTS, |gateway, rests: BTreeMap<Arc<str>, Duration>| {
        for (id, time) in rests {
            gateway.targets.rest(id, time);
        }
    });
    let clock: WallClock = Arc::new(pontoon_base::clock::now);
    quota::start(&gateway.budgets, cluster, &clock, tasks);
    tasks.spawn_until_stopped(tell_rests(gateway.clone(), cluster.clone()));
}

fn answer<Q, A>(
    cluster: &Cluster,
    gateway: &Arc<Gateway>,
    topic: &'static str,
    work: fn(&Gateway, Q) -> A,
) where
    Q: DeserializeOwned + 'static,
    A: Serialize + 'static,
{
    // The gateway holds the cluster.
    let gateway = Arc::downgrade(gateway);
    cluster.answer_others(
        topic,
        Arc::new(move |question| {
            serde_json::to_vec(&work(
                &*gateway.upgrade()?,
                serde_json::from_slice(question.bytes).ok()?,
            ))
            .ok()
        }),
    );
}

/// The keys in the log, as applied here.
pub fn keys(store: &Store) -> Vec<KeyOptions> {
    let document = store.document(KEYS).unwrap_or_default();
    document
        .entries
        .iter()
        .filter_map(|(_, entry)| serde_json::from_slice(&entry.bytes).ok())
        .collect()
}

/// Sums over all peers in reach.
pub async fn summary(gateway: &Gateway, store: &Store) -> Summary {
    let mut summary = gateway.statistics.summary();
    if let Some(cluster) = store.cluster() {
        for (_, told) in cluster.ask_others(SUMMARY, b"null".to_vec(), ANSWER_TIMEOUT).await {
            summary.merge(&serde_json::from_slice(&told).unwrap_or_default());
        }
    }
    summary.0.extend(usage::recent_days(store).await.map(|days| ("days".to_owned(), days)));
    summary
}

struct Follower {
    gateway: Arc<Gateway>,
    store: Store,
    /// Revision of the document that is in force.
    keys: Option<Revision>,
}

impl Follower {
    async fn run(mut self) {
        let mut applied = self.store.watch();
        applied.mark_changed();
        while applied.changed().await.is_ok() {
            self.catch_up();
        }
    }

    fn catch_up(&mut self) {
        let revision = self.store.document(KEYS).map(|document| document.revision);
        if std::mem::replace(&mut self.keys, revision) != revision {
            self.gateway.keys.store(Arc::new(
                keys(&self.store).iter().filter_map(|key| key.build(KEY_OWNER).ok()).collect(),
            ));
        }
    }
}

async fn sweep(gateway: Arc<Gateway>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        gateway.budgets.sweep();
        // Drops cooldowns that have ended.
        gateway.targets.resting();
        gateway.cache.shard.lock().expire();
    }
}

/// A peer that misses it finds out with its own next request.
async fn tell_rests(gateway: Arc<Gateway>, cluster: Cluster) {
    loop {
        gateway.targets.news.notified().await;
        cluster
            .ask_others(
                RESTS,
                serde_json::to_vec(&gateway.targets.resting()).unwrap_or_default(),
                ANSWER_TIMEOUT,
            )
            .await;
    }
}
