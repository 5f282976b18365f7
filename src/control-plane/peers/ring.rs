//! Consistent hashing over the reachable peers: all of them name the same owner for a key.

use std::time::Duration;

use hashring::HashRing;
use parking_lot::Mutex;
use pontoon_cluster::Cluster;
use tokio::time::Instant;

/// How long a ring is used before the peers are looked at again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const VIRTUAL_NODES: u32 = 64;

struct Members {
    built: Instant,
    own: String,
    nodes: HashRing<(String, u32)>,
}

#[derive(Default)]
pub struct Ring(Mutex<Option<Members>>);

impl Ring {
    /// The name of the peer that owns `key`; `None` for this peer.
    pub fn owner(&self, cluster: &Cluster, key: &str) -> Option<String> {
        let mut ring = self.0.lock();
        ring.take_if(|ring| ring.built.elapsed() > REFRESH_INTERVAL);
        let ring = ring.get_or_insert_with(|| {
            let (status, mut nodes) = (cluster.status(), HashRing::new());
            let reachable = status.peers.iter().filter(|peer| peer.reachable);
            nodes.batch_add(
                reachable
                    .flat_map(|peer| (0..VIRTUAL_NODES).map(|node| (peer.name.clone(), node)))
                    .collect(),
            );
            Members { built: Instant::now(), own: status.name, nodes }
        });
        let (owner, _) = ring.nodes.get(&key)?;
        (*owner != ring.own).then(|| owner.clone())
    }
}
