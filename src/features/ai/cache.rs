//! The answer cache of all peers: consistent hashing says which of them holds a scope. One that does not answer costs a miss.

use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::Cluster;
use pontoon_peers::ring::Ring;
use pontoon_peers::{Gathered, Topic};

use super::cache_shard::{Question, Reply, Shard};

pub(crate) const TOPIC: Topic<Question, Reply> =
    Topic::json("ai-cache", Duration::from_millis(500));
/// No client of the gateway waits for these calls.
const GATHER_TIMEOUT: Duration = Duration::from_secs(2);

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
            Some((cluster, peer)) => Ok(TOPIC.call(cluster, peer, &question)),
            None => Err(self.shard.lock().answer(question)),
        };
        async move {
            match asked {
                Ok(remote) => remote.await.unwrap_or_default(),
                Err(own) => own,
            }
        }
    }

    /// The replies of all peers, by their names.
    pub(crate) async fn gather(
        &self,
        own_name: &str,
        request: Question,
    ) -> Gathered<Vec<(String, Reply)>> {
        let topic = Topic { timeout: GATHER_TIMEOUT, ..TOPIC };
        let others = topic.gather(self.cluster.get(), &request).await;
        others.with_local(own_name, self.shard.lock().answer(request))
    }
}
