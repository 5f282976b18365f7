//! Budgets outlive a restart of all peers: the leader writes ledgers that have changed into the log.
//!
//! Budgets with `onNoQuorum: deny` need no checkpoint: their leases are in the log (`leases`).

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Document, Expected, PatchDocument, Replica};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::accounts::{Budgets, Statement};
use super::ledger::Ledger;
use crate::checkpoint::{INTERVAL, WallClock, commit, written};

/// By the names of accounts.
const DOCUMENT: &str = ".budgets";
/// What is back within this time is not worth a write.
const PERIOD_MS_MIN: u64 = 60_000;
/// All documents share one limit, and configuration must find room.
const ENTRIES_MAX: usize = 10_000;

#[derive(Serialize, Deserialize)]
struct Checkpoint {
    /// Since the Unix epoch.
    seconds: u64,
    ledger: Ledger,
}

/// Takes in the checkpoints that this peer has, and goes on in `tasks`.
pub(super) fn start(budgets: &Arc<Budgets>, cluster: &Cluster, clock: &WallClock, tasks: &Group) {
    let store = Replica::from(cluster.clone());
    tasks.spawn_until_stopped(write(budgets.clone(), cluster.clone(), clock.clone()));
    let mut applied = store.watch();
    let mut known = restore(budgets, &store, clock, &Document::default());
    let (budgets, clock) = (budgets.clone(), clock.clone());
    tasks.spawn_until_stopped(async move {
        while applied.changed().await.is_ok() {
            known = restore(&budgets, &store, &clock, &known);
        }
    });
}

/// Merges what was written after `known`, and gives the document that is known now.
fn restore(
    budgets: &Budgets,
    store: &Replica,
    clock: &WallClock,
    known: &Document,
) -> Arc<Document> {
    let document = store.document(DOCUMENT).unwrap_or_default();
    for (name, entry) in written(known, &document) {
        if let Ok(Checkpoint { seconds, mut ledger }) = serde_json::from_slice(&entry.bytes) {
            ledger.is_confirmed = false;
            ledger.advance(clock().as_secs().saturating_sub(seconds).saturating_mul(1000));
            budgets.merge(Statement { account: name.clone(), ledger, recalls: false });
        }
    }
    document
}

async fn write(budgets: Arc<Budgets>, cluster: Cluster, clock: WallClock) {
    let (leadership, store) = (cluster.leadership(), Replica::from(cluster));
    // `None` deletes a checkpoint.
    let mut unwritten: BTreeMap<Arc<str>, Option<Vec<u8>>> = BTreeMap::new();
    let (mut compared_in, mut has_skipped) = (None, false);
    loop {
        sleep(INTERVAL).await;
        let mut names = budgets.link.take_changed();
        let (leads, term) = (leadership.borrow().me, leadership.borrow().term);
        if !leads {
            unwritten.clear();
            compared_in = None;
            continue;
        }
        let entries = &store.document(DOCUMENT).unwrap_or_default().entries.clone();
        if compared_in.replace(term) != Some(term) || (has_skipped && entries.len() < ENTRIES_MAX) {
            names.extend(entries.keys().cloned());
            names.extend(budgets.all().iter().map(|account| account.name.clone()));
            has_skipped = false;
        }
        for name in names {
            let is_stored = entries.contains_key(&name) || unwritten.contains_key(&name);
            let Some(account) = budgets.find(&name).filter(|it| !it.is_all_logged()) else {
                unwritten.extend(is_stored.then_some((name, None)));
                continue;
            };
            if !is_stored && entries.len() + unwritten.len() >= ENTRIES_MAX {
                has_skipped = true;
            } else if let Some(ledger) =
                account.unsaved().filter(|it| it.budget.period_ms > PERIOD_MS_MIN)
            {
                let checkpoint = Checkpoint { seconds: clock().as_secs(), ledger };
                unwritten.insert(name, serde_json::to_vec(&checkpoint).ok());
            }
        }
        let mut patch = PatchDocument {
            provider: DOCUMENT.to_owned(),
            fence: Some(term),
            ..PatchDocument::default()
        };
        for (name, bytes) in &unwritten {
            match bytes {
                Some(bytes) => {
                    patch.set.push((name.to_string(), bytes.clone().into(), Expected::Any));
                }
                None => patch.delete.push((name.to_string(), Expected::Any)),
            }
        }
        if commit(&store, patch, "budgets").await {
            unwritten.clear();
        }
    }
}
