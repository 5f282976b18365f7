//! Deletes orphaned documents: those of a removed peer's local providers, and of providers that no peer has configured.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_cluster::PeerStatus;
use pontoon_provider::{Entries, Provider};
use pontoon_startup::PRECEDENCE;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::documents::Store;
use crate::leadership::leader::Duty;

/// Between two looks.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

/// How long [`release`] waits for the reports of peers that were reloaded just before.
const RELEASE_POLLS: usize = 20;
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Whose documents the API writes, at every peer.
const WRITTEN_BY_API: [&str; 2] = ["cluster", "rest"];

/// Empties documents whose peer is no member any more, or whose provider no peer runs.
pub struct OrphanCollector {
    store: Store,
    /// Providers that run on each peer.
    providers: Vec<&'static str>,
}

impl OrphanCollector {
    pub fn new(store: Store, providers: impl Iterator<Item = &'static str>) -> Self {
        Self { store, providers: providers.collect() }
    }

    /// `unwritten`: documents that no provider was left for at the last look.
    async fn sweep(&self, unwritten: &mut BTreeSet<String>) {
        let Some(cluster) = self.store.cluster() else { return };
        let peers = cluster.status().peers;
        let members: Vec<String> = peers.iter().map(|peer| peer.name.clone()).collect();
        let providers: Vec<_> = peers.iter().map(providers_of).collect();
        let before = std::mem::take(unwritten);
        for (name, document) in &self.store.documents().documents {
            if document.entries.is_empty() {
                continue;
            }
            let reason = if has_left(name, &self.providers, &members) {
                "its peer has left the cluster"
            } else if is_unwritten(name, &providers) {
                unwritten.insert(name.clone());
                if !before.contains(name) {
                    continue;
                }
                "no peer has its provider in its configuration"
            } else {
                continue;
            };
            match self.store.replace(name, &Entries::new()).await {
                Ok(_revision) => info!(document = %name, reason, "document emptied"),
                Err(error) => {
                    warn!(%error, document = %name, "cannot empty the document; retrying");
                }
            }
        }
    }
}

/// Empties the document of a provider that a reload has removed, unless another peer may still have that provider.
pub async fn release(store: Store, document: &'static str) {
    for _ in 0..RELEASE_POLLS {
        let is_orphaned = store.cluster().is_none_or(|cluster| {
            is_unwritten(
                document,
                &cluster.status().peers.iter().map(providers_of).collect::<Vec<_>>(),
            )
        });
        if is_orphaned && store.replace(document, &Entries::new()).await.is_ok() {
            info!(document, reason = "its provider was removed", "document emptied");
            return;
        }
        tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
    }
}

/// What a peer with these providers tells the others. Never nothing: that is what comes from a peer that does not tell.
pub fn reported_names(providers: &[Arc<dyn Provider>]) -> BTreeSet<String> {
    let names = providers.iter().filter_map(|provider| provider_of(provider.name()));
    names.chain(WRITTEN_BY_API).map(str::to_owned).collect()
}

/// The kind of provider that writes a document by itself, whether there is one now or not.
pub fn provider_of(document: &str) -> Option<&'static str> {
    // A certificate resolver may have any name.
    if document.rsplit_once('.').is_some_and(|(_, end)| end == "acme") {
        return None;
    }
    let mut all = PRECEDENCE.into_iter().filter(|name| !WRITTEN_BY_API.contains(name));
    all.find(|name| {
        // Behind it may stand a namespace, or a peer.
        let rest = document.strip_prefix(name);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
    })
}

/// What a peer has told; `None` while it is down, and of an older release.
fn providers_of(peer: &PeerStatus) -> Option<BTreeSet<String>> {
    (peer.reachable && !peer.providers.is_empty()).then(|| peer.providers.clone())
}

/// True for the document of a provider that no peer has. One that has not told may have it.
fn is_unwritten(document: &str, peers: &[Option<BTreeSet<String>>]) -> bool {
    let Some(provider) = provider_of(document) else { return false };
    let has_not = |reported_names: &Option<BTreeSet<String>>| {
        reported_names.as_ref().is_some_and(|providers| !providers.contains(provider))
    };
    !peers.is_empty() && peers.iter().all(has_not)
}

/// True for `PROVIDER-PEER` where there is no such peer.
fn has_left(document: &str, providers: &[&str], members: &[String]) -> bool {
    let peer =
        providers.iter().find_map(|provider| document.strip_prefix(provider)?.strip_prefix('-'));
    // Without any member, the cluster is not known yet.
    peer.is_some_and(|peer| !members.is_empty() && members.iter().all(|member| member != peer))
}

#[async_methods]
impl Duty for OrphanCollector {
    fn name(&self) -> &'static str {
        "cleanup of orphaned documents"
    }

    async fn run(&self, _: u64, stop: CancellationToken) {
        let mut unwritten = BTreeSet::new();
        while stop.run_until_cancelled(tokio::time::sleep(SWEEP_INTERVAL)).await.is_some() {
            self.sweep(&mut unwritten).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Routes of a provider that was taken out of the configuration answered for ever.
    #[test]
    fn a_provider_is_gone_once_no_peer_has_it_and_all_have_said_so() {
        let reported_names = |names: &[&str]| Some(names.iter().map(ToString::to_string).collect());
        let without: Option<BTreeSet<String>> =
            reported_names(&["cluster", "rest", "http", "docker"]);
        let with = reported_names(&["cluster", "rest", "file"]);
        assert!(is_unwritten("file", &[without.clone(), without.clone()]));
        assert!(!is_unwritten("file", &[without.clone(), with]), "its restart is still to come");
        assert!(!is_unwritten("file", &[without.clone(), None]), "it may come back with it");
        assert!(!is_unwritten("file", &[]));
        for (document, expected) in [
            ("consulcatalog-team", true),
            ("http", false),
            // It may be about to run on the leader alone.
            ("docker-edge-1", false),
            ("cluster", false),
            ("rest", false),
            (".servers", false),
            ("file.acme", false),
            ("file-01.acme", false),
            ("somebody", false),
        ] {
            assert_eq!(
                is_unwritten(document, std::slice::from_ref(&without)),
                expected,
                "{document}"
            );
        }
    }

    #[test]
    fn only_documents_of_former_peers_are_left_over() {
        let members = ["edge-1".to_owned(), "edge-2".to_owned()];
        for (document, expected) in [
            ("docker-edge-1", false),
            ("docker-edge-3", true),
            ("docker", false),
            ("file", false),
            ("swarm-edge-3", false),
        ] {
            assert_eq!(has_left(document, &["docker"], &members), expected, "{document}");
        }
        assert!(!has_left("docker-edge-3", &["docker"], &[]));
    }
}
