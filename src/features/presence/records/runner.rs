//! Carries out the decisions of `keeper.rs`: calls to the provider, messages to the other peers, and the file of addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::MutexGuard;
use pontoon_base::log_throttle;
use pontoon_cluster::Cluster;
use pontoon_peers::Topic;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tracing::{info, warn};

use super::keeper::{Keeper, Reading};
use super::provider::Published;
use super::status::Outcome;
use super::{Records, owners, status};
use crate::Shared;

const TOPIC: Topic<Reading, ()> = Topic::json("address-records", Duration::from_secs(2));
const TICK: Duration = Duration::from_millis(250);
/// Providers limit the calls in one second too.
const CALLS_MAX: usize = 4;
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Runner {
    pub(crate) records: Arc<Records>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) cluster: Cluster,
}

impl Runner {
    /// Calls the provider whenever that is due. Only one process of a peer may run it.
    pub(crate) async fn run(self) {
        TOPIC.serve_with(&self.cluster, &self.records, |records, _, reading| {
            records.keeper.lock().hear(reading);
        });
        tokio::join!(self.keep(), self.save_owners());
    }

    async fn keep(&self) {
        let (mut calls, mut running) = (FuturesUnordered::new(), BTreeSet::new());
        let mut told = BTreeMap::new();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                Some(name) = calls.next() => {
                    running.remove(&name);
                }
            }
            for name in self.begin_due(&running) {
                running.insert(name.clone());
                calls.push(self.call(name));
            }
            self.tell_changes(&mut told);
        }
    }

    fn observe(&self) -> MutexGuard<'_, Keeper> {
        let leadership = self.cluster.leadership().borrow().clone();
        let state = self.shared.state.lock();
        let mut keeper = self.records.keeper.lock();
        keeper.observe(&state.peers, &leadership, Instant::now());
        keeper
    }

    fn begin_due(&self, running: &BTreeSet<String>) -> Vec<String> {
        let (mut keeper, now) = (self.observe(), Instant::now());
        let idle = keeper.names.iter().filter(|(name, _)| !running.contains(*name));
        let mut due: Vec<_> = idle.filter(|(_, state)| keeper.is_due(state, now)).collect();
        // Names whose calls hang must not keep the others waiting.
        due.sort_by_key(|(_, state)| state.error().is_some());
        let room = CALLS_MAX.saturating_sub(running.len());
        let due: Vec<String> = due.into_iter().take(room).map(|(name, _)| name.clone()).collect();
        for name in &due {
            keeper.begin(name, now);
        }
        due
    }

    async fn call(&self, name: String) -> String {
        let decide =
            |published: &Published| self.observe().decide(&name, published, Instant::now());
        let result = self.records.provider.update(&name, &decide).await;
        let published = result.as_ref().ok().cloned();
        let mut keeper = self.records.keeper.lock();
        let has_changed = keeper.finish(&name, result, Instant::now());
        let reading = keeper.reading(&name);
        drop(keeper);
        let (Some(published), Some(reading)) = (published, reading) else {
            self.records.counts.add(Outcome::Failed);
            return name;
        };
        self.records.counts.add(if has_changed { Outcome::Changed } else { Outcome::Read });
        if has_changed {
            info!(name, addresses = status::list(&published.addresses), "changed address records");
        }
        self.tell(&Reading { published: Some(published), ..reading });
        name
    }

    /// Tells the other peers what the leader wants, also while its calls fail.
    fn tell_changes(&self, told: &mut BTreeMap<String, Reading>) {
        let keeper = self.records.keeper.lock();
        let readings: Vec<_> = keeper.names.keys().filter_map(|it| keeper.reading(it)).collect();
        drop(keeper);
        for reading in readings {
            let earlier = told.insert(reading.name.clone(), reading.clone());
            if reading.wanted.is_some() && earlier.as_ref() != Some(&reading) {
                self.tell(&reading);
            }
        }
    }

    fn tell(&self, reading: &Reading) {
        let status = self.cluster.status();
        let names = status.peers.into_iter().map(|peer| peer.name);
        TOPIC.notify(&self.cluster, names.filter(|name| *name != status.name), reading);
    }

    /// It has a loop of its own, because a failing disk must not delay a withdrawal.
    async fn save_owners(&self) {
        let mut saved = self.records.keeper.lock().owners.clone();
        loop {
            sleep(SAVE_INTERVAL).await;
            let owners = self.records.keeper.lock().owners.clone();
            if owners == saved {
                continue;
            }
            let (copy, path) = (owners.clone(), self.records.owners_path.clone());
            let written = tokio::task::spawn_blocking(move || copy.save(&path)).await;
            match written.unwrap_or_else(|error| Err(error.into())) {
                Ok(()) => saved = owners,
                Err(error) if log_throttle::due(owners::FILE, "save").is_some() => {
                    let path = self.records.owners_path.display().to_string();
                    warn!(%error, path, "cannot save the peers' addresses; retrying");
                }
                Err(_) => {}
            }
        }
    }
}
