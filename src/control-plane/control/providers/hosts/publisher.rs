//! Publishes this peer's containers: as an inventory, or below feature level 5 as the document that older peers expect.

use std::time::Duration;

use pontoon_cluster::Cluster;
use pontoon_provider::docker::RunsOn;
use pontoon_provider::replicas::inventory::Engine;
use pontoon_provider::{Entries, Health, Intake, Update, Updates, source_errors};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{INVENTORY_PREFIX, LEVEL, PROVIDER, legacy};
use crate::documents::Store;
use crate::leadership::leader::Timing;
use crate::providers::publish::{self, Publisher};

/// Between two checks of the feature level and the leadership, while the level is too low for inventories.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn publish(store: Store, timing: Timing, intake: Intake, stop: CancellationToken) {
    let Some(cluster) = store.cluster().cloned() else { return };
    let peer = cluster.status().name;
    // Once for each start of the provider.
    let inventory: &'static str = format!("{INVENTORY_PREFIX}{peer}").leak();
    let mut own = OwnEngine { store, cluster, peer, inventory, timing, intake };
    let run = async {
        while own.cluster.level() < LEVEL {
            own.publish_legacy(&stop).await;
            sleep(POLL_INTERVAL).await;
        }
        own.publish_inventory(&stop).await;
    };
    stop.run_until_cancelled(Box::pin(run)).await;
}

struct OwnEngine {
    store: Store,
    cluster: Cluster,
    peer: String,
    /// The name of its document.
    inventory: &'static str,
    timing: Timing,
    intake: Intake,
}

impl OwnEngine {
    fn newest(&self) -> Option<Update> {
        self.intake.newest.borrow().clone().inspect(|_| source_errors::spoke(PROVIDER))
    }

    async fn publish_inventory(&mut self, stop: &CancellationToken) {
        let (document, throttle) = (self.inventory, self.timing.throttle);
        // The merger retains routes instead.
        let publisher = Publisher { document, term: 0, throttle, grace: Duration::ZERO };
        let (updates, intake) = Updates::channel();
        let publishing = publish::publish(self.store.clone(), publisher, intake, stop.clone());
        let run = rand::random();
        let forwarding = async {
            let mut sent = None;
            loop {
                if let Some(entries) = self.inventory(run).filter(|it| sent.as_ref() != Some(it)) {
                    drop(updates.send(entries.clone()));
                    sent = Some(entries);
                }
                tokio::select! {
                    Ok(()) = self.intake.newest.changed() => {}
                    Ok(()) = self.intake.health.changed() => {}
                    else => return,
                }
            }
        };
        tokio::join!(publishing, forwarding);
    }

    /// A provider that has never read its engine can only mark the inventory of its previous run as failing.
    fn inventory(&self, run: u64) -> Option<Entries> {
        let is_failing = matches!(*self.intake.health.borrow(), Health::Failing(_));
        if let Some(Update { mut entries, epoch }) = self.newest() {
            Engine { is_failing, run, epoch, ..Engine::read(&entries)? }.write(&mut entries);
            return Some(entries);
        }
        let stored = self.store.document(self.inventory).filter(|_| is_failing)?;
        let mut entries: Entries =
            stored.entries.iter().map(|(key, entry)| (key.clone(), entry.bytes.clone())).collect();
        Engine { is_failing, ..Engine::stored(&stored)? }.write(&mut entries);
        Some(entries)
    }

    /// The document that this peer writes below feature level 5, and its fence.
    fn legacy_target(&self) -> Option<(&'static str, u64)> {
        let engine =
            Engine::read(&self.newest()?.entries).filter(|_| self.cluster.level() < LEVEL)?;
        let leadership = self.cluster.leadership().borrow().clone();
        match engine.runs_on {
            RunsOn::EachPeer => Some((self.inventory.trim_start_matches('.'), 0)),
            RunsOn::Leader => leadership.me.then_some((PROVIDER, leadership.term)),
        }
    }

    /// Returns when the target changes.
    async fn publish_legacy(&self, stop: &CancellationToken) {
        let target = self.legacy_target();
        let Some((document, term)) = target else { return };
        // A peer that has just joined knows neither the level nor the document yet.
        if self.cluster.linearizable().await.is_err() {
            return;
        }
        let (throttle, grace) = (self.timing.throttle, self.timing.grace);
        let publisher = Publisher { document, term, throttle, grace };
        let (updates, intake) = Updates::channel();
        let forwarding = async {
            let mut last: Option<Update> = None;
            while let Some(update) = self.newest().filter(|_| self.legacy_target() == target) {
                if last.as_ref().is_some_and(|last| last.epoch != update.epoch) {
                    updates.begin_epoch();
                    last = None;
                }
                if last.as_ref().is_none_or(|last| !last.entries.is_copy_of(&update.entries)) {
                    let stored = self.store.document(document).unwrap_or_default();
                    let is_shared =
                        legacy::is_shared(&update.entries, &self.cluster.status().peers);
                    drop(updates.send(legacy::entries(
                        &update.entries,
                        &self.peer,
                        &stored,
                        is_shared,
                    )));
                }
                last = Some(update);
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = publish::publish(self.store.clone(), publisher, intake, stop.clone()) => {}
            () = forwarding => {}
        }
    }
}
