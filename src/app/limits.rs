//! Starts the exchange of rate limits between peers, as the startup configuration says.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use pontoon_base::task::Group;
use pontoon_cluster::Cluster;
use pontoon_control::documents::Store;
use pontoon_limits::rate::{self, Checkpoints, Settings};
use pontoon_replica::limits::Timing;
use pontoon_startup::{self as startup, Startup};

/// Starts the limits that limiters count by, and their checkpoints. They are shared with the other peers, if there are any.
pub(super) fn start(startup: &Startup, store: &Store, tasks: &Group) -> Result<Arc<Checkpoints>> {
    let (replica, clock) = (store.replica().clone(), Arc::new(pontoon_base::clock::now));
    let (Some(cluster), Some(options)) = (store.cluster(), &startup.cluster) else {
        return Ok(Checkpoints::start_alone(replica, clock, tasks));
    };
    let interval = options.sync_interval.positive().unwrap_or(Duration::from_millis(50));
    // Peers before level 4 share limits only if they agree on this value, so it is their default and does not adapt.
    let election = options.election_timeout.map_or(Duration::from_millis(500), Into::into);
    let timing = Timing::new(interval, election);
    let settings = Settings {
        timing,
        peers: expected_peers(cluster, options),
        is_joining: !options.join.is_empty() && cluster.status().peers.is_empty(),
        seed: rand::random(),
    };
    let limits = rate::start(cluster, settings, tasks)?;
    Ok(Checkpoints::start(limits, replica, clock, settings.seed, tasks))
}

/// How many peers there are, or will be: a new peer learns it from the log only after its limiters have started.
fn expected_peers(cluster: &Cluster, options: &startup::Cluster) -> u32 {
    let known = cluster.status().peers.len().max(options.initial_peers.len());
    // A peer that joins is never alone.
    let least = if options.join.is_empty() { 1 } else { 2 };
    u32::try_from(known.max(least)).unwrap_or(u32::MAX)
}
