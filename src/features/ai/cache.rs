//! The answer cache of all peers: consistent hashing says which of them holds a scope. One that does not answer costs a miss.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::Cluster;
use pontoon_peers::ring::Ring;

use super::cache_shard::{Question, Reply, Shard};

/// Of questions to other peers. It never changes: releases differ.
pub(crate) const TOPIC: &str = "ai-cache";
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct Cache {
    pub(crate) shard: Mutex<Shard>,
    pub cluster: OnceLock<Cluster>,
    ring: Ring,
}

impl Cache {
    /// `None` for this peer.
    fn owner(&self, scope: &str) -> Option<(&Cluster, String)> {
        let cluster = self.cluster.get()?;
        Some((cluster, self.ring.owner(cluster, scope)?))
    }

    /// Asks who holds `scope`. The question is on its way whether or not the reply is waited for.
    pub(crate) fn ask(
        &self,
        scope: &str,
        question: Question,
    ) -> impl Future<Output = Reply> + Send + use<> {
        let asked = match self.owner(scope) {
            Some((cluster, peer)) => Ok(cluster.ask_peer(
                peer,
                TOPIC,
                serde_json::to_vec(&question).unwrap_or_default(),
                ANSWER_TIMEOUT,
            )),
            None => Err(self.shard.lock().answer(question)),
        };
        async move {
            match asked {
                Ok(remote) => remote
                    .await
                    .and_then(|reply| serde_json::from_slice(&reply).ok())
                    .unwrap_or_default(),
                Err(own) => own,
            }
        }
    }

    /// The replies of all peers in reach, by their names.
    pub async fn ask_all(&self, own_name: &str, question: Question) -> Vec<(String, Reply)> {
        let bytes = serde_json::to_vec(&question).unwrap_or_default();
        let mut replies = vec![(own_name.to_owned(), self.shard.lock().answer(question))];
        if let Some(cluster) = self.cluster.get() {
            let told = cluster.ask_others(TOPIC, bytes, 4 * ANSWER_TIMEOUT).await;
            replies
                .extend(told.into_iter().filter_map(|(peer, reply)| {
                    Some((peer, serde_json::from_slice(&reply).ok()?))
                }));
        }
        replies
    }
}
