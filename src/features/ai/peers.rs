//! Keeps the AI gateway of this peer in line with the others: keys by the log; budgets, rests and the cache between peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Entry, Map, Replica};
use pontoon_limits::quota::{self, WallClock};
use pontoon_peers::{Gathered, Topic};
use pontoon_settings::Settings;
use tokio::time::{Instant, sleep};

use crate::gateway::Gateway;
use crate::keys::{KeyOptions, StoredKeys};
use crate::statistics::Summary;
use crate::{body, cache, usage};

/// The document of keys that were made through the API, by their names.
pub(crate) const KEYS: &str = pontoon_cluster::CLIENT_KEYS;
/// Whose budgets those keys have.
pub(crate) const KEY_OWNER: &str = "key";
const RESTS: Topic<BTreeMap<Arc<str>, Duration>, ()> = Topic::json("ai-rests", TIMEOUT);
const SUMMARY: Topic<(), Summary> = Topic::json("ai-summary", TIMEOUT);
const TIMEOUT: Duration = Duration::from_secs(1);
/// Between two sweeps of accounts and cache.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Applies `hub`.
pub(crate) fn set_limits(settings: &Settings) {
    let hub = settings.hub.clone().unwrap_or_default();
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
}

/// Takes keys and budgets from the store, and goes on in `tasks`.
pub(crate) fn start(gateway: &Arc<Gateway>, settings: &Settings, replica: &Replica, tasks: &Group) {
    set_limits(settings);
    *gateway.key_source.lock() = Some(KeySource { replica: replica.clone(), entries: Map::new() });
    refresh_keys(gateway);
    tasks.spawn_until_stopped(follow_keys(gateway.clone(), replica.clone()));
    tasks.spawn_until_stopped(sweep(gateway.clone()));
    tasks.spawn(usage::keep_stored(
        gateway.clone(),
        replica.clone(),
        tasks.stop_token().cancelled_owned(),
    ));
    cache::start(gateway, replica.cluster(), tasks);
    gateway.objects.replica.get_or_init(|| replica.clone());
    let Some(cluster) = replica.cluster() else { return };
    let shared = gateway.clone();
    tasks.spawn_until_stopped(async move { shared.objects.keep_secret().await });
    SUMMARY.serve_with(cluster, gateway, |gateway, _, ()| gateway.statistics.summary());
    RESTS.serve_with(cluster, gateway, |gateway, _, rests| {
        for (id, time) in rests {
            gateway.targets.rest(id, time);
        }
    });
    let clock: WallClock = Arc::new(pontoon_base::clock::now);
    quota::start(&gateway.budgets, cluster, &clock, tasks);
    tasks.spawn_until_stopped(tell_rests(gateway.clone(), cluster.clone()));
}

/// The keys in the log, as applied here.
pub(crate) fn keys(replica: &Replica) -> Vec<KeyOptions> {
    let document = replica.document(KEYS).unwrap_or_default();
    document
        .entries
        .iter()
        .filter_map(|(_, entry)| serde_json::from_slice(&entry.bytes).ok())
        .collect()
}

/// Sums over all peers in reach.
pub(crate) async fn summary(gateway: &Gateway, replica: &Replica) -> Gathered<Summary> {
    let mut summary = gateway.statistics.summary();
    let Gathered { value: others, missing } = SUMMARY.gather(replica.cluster(), &()).await;
    for (_, other) in &others {
        summary.merge(other);
    }
    summary.0.extend(usage::recent_days(replica).await.map(|days| ("days".to_owned(), days)));
    Gathered { value: summary, missing }
}

/// Where [`Gateway::keys`] comes from.
pub(crate) struct KeySource {
    replica: Replica,
    /// Of the document that is in force.
    entries: Map<Arc<str>, Entry>,
}

/// When it returns, requests see every change of a key that this peer had applied.
pub(crate) fn refresh_keys(gateway: &Gateway) {
    let mut source = gateway.key_source.lock();
    let Some(KeySource { replica, entries }) = &mut *source else { return };
    let current = replica.document(KEYS).map_or_default(|it| it.entries.clone());
    if let Some(keys) = updated(&gateway.keys.load(), entries, &current) {
        gateway.keys.store(Arc::new(keys));
    }
    *entries = current;
}

/// The `keys` of the entries `old`, changed into those of `new`. `None` if nothing differs.
fn updated(
    keys: &StoredKeys,
    old: &Map<Arc<str>, Entry>,
    new: &Map<Arc<str>, Entry>,
) -> Option<StoredKeys> {
    let build = |entry: &Entry| {
        serde_json::from_slice::<KeyOptions>(&entry.bytes).ok()?.build(KEY_OWNER).ok()
    };
    let (mut keys, changes) = (keys.clone(), old.differences(new, PartialEq::eq));
    for (sha256, _) in changes.iter().filter_map(|change| build(change.old?)) {
        keys.remove(sha256.as_str());
    }
    for (sha256, key) in changes.iter().filter_map(|change| build(change.new?)) {
        keys.insert(sha256.into(), key);
    }
    (!changes.is_empty()).then_some(keys)
}

/// `Builder::catch_up` is not called during a compilation, and a revocation must not wait for one.
async fn follow_keys(gateway: Arc<Gateway>, replica: Replica) {
    let mut applied = replica.watch();
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        refresh_keys(&gateway);
    }
}

async fn sweep(gateway: Arc<Gateway>) {
    loop {
        sleep(SWEEP_INTERVAL).await;
        gateway.budgets.sweep();
        gateway.targets.expire();
        gateway.cache.shard.lock().expire(Instant::now());
    }
}

/// A peer that misses it finds out with its own next request.
async fn tell_rests(gateway: Arc<Gateway>, cluster: Cluster) {
    loop {
        gateway.targets.news.notified().await;
        RESTS.gather(Some(&cluster), &gateway.targets.resting()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each key has a name, and the digit that its hash repeats.
    fn entries(keys: &[(&str, &str)]) -> Map<Arc<str>, Entry> {
        let entries = keys.iter().map(|&(name, digit)| {
            let options = serde_json::json!({"name": name, "sha256": digit.repeat(64)});
            (
                Arc::from(name),
                Entry { revision: Default::default(), bytes: options.to_string().into() },
            )
        });
        entries.collect()
    }

    #[test]
    fn only_changed_keys_are_built_and_a_replaced_hash_is_revoked() {
        let old = entries(&[("kept", "1"), ("revoked", "2"), ("replaced", "3")]);
        let new = entries(&[("kept", "1"), ("replaced", "4")]);
        let before = updated(&Map::new(), &Map::new(), &old).unwrap();
        let after = updated(&before, &old, &new).unwrap();
        let hashes = ["1", "4"].map(|digit| digit.repeat(64));
        assert_eq!(after.keys().map(ToString::to_string).collect::<Vec<_>>(), hashes);
        assert!(Arc::ptr_eq(&before[hashes[0].as_str()], &after[hashes[0].as_str()]));
        assert!(updated(&after, &new, &new).is_none());
    }
}
