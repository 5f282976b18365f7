//! Consistent hashing over the reachable peers: all of them name the same owner for a key.

use std::time::Duration;

use hashring::HashRing;
use parking_lot::Mutex;
use pontoon_cluster::Cluster;
use tokio::time::Instant;

/// How long a ring is used before the peers are looked at again.
const KEPT: Duration = Duration::from_secs(1);
const PLACES: u32 = 64;

struct Members {
    made: Instant,
    own: String,
    places: HashRing<(String, u32)>,
}

#[derive(Default)]
pub struct Ring(Mutex<Option<Members>>);

impl Ring {
    /// The name of the peer that owns `key`; `None` for this peer.
    pub fn owner(&self, cluster: &Cluster, key: &str) -> Option<String> {
        let mut ring = self.0.lock();
        ring.take_if(|ring| ring.made.elapsed() > KEPT);
        let ring = ring.get_or_insert_with(|| {
            let (status, mut places) = (cluster.status(), HashRing::new());
            let living = status.peers.iter().filter(|peer| peer.reachable);
            places.batch_add(
                living
                    .flat_map(|peer| (0..PLACES).map(|place| (peer.name.clone(), place)))
                    .collect(),
            );
            Members { made: Instant::now(), own: status.name, places }
        });
        let (owner, _) = ring.places.get(&key)?;
        (*owner != ring.own).then(|| owner.clone())
    }
}
