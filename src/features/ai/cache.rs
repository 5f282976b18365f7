//! The answer cache of all peers: consistent hashing says which of them holds a scope. One that does not answer costs a miss.

pub(crate) mod breaker;
pub(crate) mod remote_model;
pub(crate) mod shadow;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::Cluster;
use pontoon_peers::ring::Ring;
use pontoon_peers::{Gathered, Topic};

use self::breaker::ModelFailure;
use self::remote_model::RemoteModel;
use super::cache_shard::{Question, Reply, Shard};
use crate::gateway::Gateway;

const FAILURES: Topic<(), Vec<ModelFailure>> =
    Topic::query("ai-cache-failures", Duration::from_secs(1));
const TOPIC: Topic<Question, Reply> = Topic::json("ai-cache", Duration::from_millis(500));
/// No client of the gateway waits for these calls.
const GATHER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct Cache {
    pub(crate) shard: Mutex<Shard>,
    pub cluster: OnceLock<Cluster>,
    ring: Ring,
    tasks: OnceLock<Group>,
    /// The models that have failed, each with a task that probes it.
    probed: Mutex<Vec<Weak<RemoteModel>>>,
}

pub(crate) fn start(gateway: &Arc<Gateway>, cluster: Option<&Cluster>, tasks: &Group) {
    gateway.cache.tasks.get_or_init(|| tasks.clone());
    let Some(cluster) = cluster else { return };
    gateway.cache.cluster.get_or_init(|| cluster.clone());
    TOPIC.serve_with(cluster, gateway, |gateway, _, question| {
        gateway.cache.shard.lock().answer(question)
    });
    FAILURES.serve_with(cluster, gateway, |gateway, _, ()| gateway.cache.local_failures());
    shadow::TOPIC.serve_with(cluster, gateway, |gateway, _, filter| {
        gateway.cache.shard.lock().shadow.list(&filter)
    });
}

impl Cache {
    /// The failing models of all peers that respond. Peers of 0.2.0 track none.
    pub(crate) async fn failures(&self, own_name: &str) -> Vec<ModelFailure> {
        let others = FAILURES.gather(self.cluster.get(), &()).await;
        let mut all = Vec::new();
        for (peer, failures) in others.with_local(own_name, self.local_failures()).value {
            for mut failure in failures {
                failure.peer.clone_from(&peer);
                all.push(failure);
            }
        }
        all
    }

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
