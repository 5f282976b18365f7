//! Budgets outlive a restart of all peers: the leader writes ledgers that have changed into the log.
//!
//! Budgets with `onNoQuorum: deny` need no checkpoint: their leases are in the log (`leases`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_base::log_throttle;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Command, Expected, PatchDocument, Replica, Reply, Revision};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tracing::warn;

use super::accounts::{Budgets, Statement};
use super::ledger::Ledger;

/// A peer's wall clock: the time since the Unix epoch.
pub type WallClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// By the names of accounts.
const DOCUMENT: &str = ".budgets";
const INTERVAL: Duration = Duration::from_secs(5);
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
    let mut known = restore(budgets, &store, clock, Revision(0));
    let (budgets, clock) = (budgets.clone(), clock.clone());
    tasks.spawn_until_stopped(async move {
        while applied.changed().await.is_ok() {
            known = restore(&budgets, &store, &clock, known);
        }
    });
}

/// Merges what was written after `known`, and gives the revision that is known now.
fn restore(budgets: &Budgets, store: &Replica, clock: &WallClock, known: Revision) -> Revision {
    let Some(document) = store.document(DOCUMENT).filter(|document| document.revision != known)
    else {
        return known;
    };
    for (name, entry) in document.entries.iter().filter(|(_, entry)| entry.revision > known) {
        if let Ok(Checkpoint { seconds, mut ledger }) = serde_json::from_slice(&entry.bytes) {
            ledger.is_confirmed = false;
            ledger.advance(clock().as_secs().saturating_sub(seconds).saturating_mul(1000));
            budgets.merge(Statement { account: name.clone(), ledger, recalls: false });
        }
    }
    document.revision
}

async fn write(budgets: Arc<Budgets>, cluster: Cluster, clock: WallClock) {
    let (leadership, mut unwritten) = (cluster.leadership(), BTreeMap::new());
    let store = Replica::from(cluster);
    loop {
        sleep(INTERVAL).await;
        let (leads, term) = (leadership.borrow().me, leadership.borrow().term);
        if !leads {
            unwritten.clear();
            continue;
        }
        let accounts: BTreeMap<_, _> = budgets
            .all()
            .into_iter()
            .filter(|account| !account.is_all_logged())
            .map(|account| (account.name.clone(), account))
            .collect();
        let entries = &store.document(DOCUMENT).unwrap_or_default().entries.clone();
        for (name, account) in &accounts {
            let has_room =
                entries.len() + unwritten.len() < ENTRIES_MAX || entries.contains_key(name);
            if has_room
                && let Some(ledger) =
                    account.unsaved().filter(|ledger| ledger.budget.period_ms > PERIOD_MS_MIN)
            {
                let checkpoint = Checkpoint { seconds: clock().as_secs(), ledger };
                unwritten
                    .insert(name.to_string(), serde_json::to_vec(&checkpoint).unwrap_or_default());
            }
        }
        unwritten.retain(|name, _| accounts.contains_key(name.as_str()));
        let patch = PatchDocument {
            provider: DOCUMENT.to_owned(),
            set: unwritten
                .iter()
                .map(|(name, bytes)| (name.clone(), bytes.clone().into(), Expected::Any))
                .collect(),
            delete: entries
                .keys()
                .filter(|name| !accounts.contains_key(*name))
                .map(|name| (name.to_string(), Expected::Any))
                .collect(),
            expected_document: Expected::Any,
            fence: Some(term),
        };
        drop(accounts);
        if patch.set.is_empty() && patch.delete.is_empty() {
            continue;
        }
        match store.propose(Command::patch(patch, "budgets")).await.map(|applied| applied.reply) {
            Ok(Reply::Stored { .. } | Reply::Unchanged) => unwritten.clear(),
            outcome if log_throttle::due(DOCUMENT, "unwritten").is_some() => {
                warn!(?outcome, "AI budgets are not written to the log");
            }
            _ => {}
        }
    }
}
