//! Shows the ledgers of this peer to the others, and takes its leases once a majority has seen them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use pontoon_cluster::{Cluster, Status};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use crate::accounts::{Account, Statement};
use crate::gateway::Gateway;

/// Of questions to other peers. It never changes: releases differ.
pub(super) const TOPIC: &str = "ai-budgets";
/// Between two exchanges while nobody waits for one.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often the peers are counted while no budget is in use.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the rest is waited for once a majority has answered: they may have something to give back.
const STRAGGLERS: Duration = Duration::from_millis(20);
/// Without a majority for so long, `onNoQuorum` counts.
const PATIENCE: Duration = Duration::from_millis(2500);
/// Ledgers of one question, which has a megabyte at most.
const BATCH: usize = 100;
const BATCHES_AT_ONCE: usize = 8;

pub(super) fn answer(gateway: &Gateway, statements: Vec<Statement>) -> Vec<Statement> {
    statements.into_iter().filter_map(|statement| gateway.budgets.merge(statement)).collect()
}

pub(super) fn count_peers(gateway: &Gateway, status: &Status) {
    // Who knows no members yet has others to wait for.
    gateway
        .budgets
        .link
        .others
        .store(status.peers.len().checked_sub(1).unwrap_or(2) as u64, Relaxed);
}

pub(super) async fn run(gateway: Arc<Gateway>, cluster: Cluster) {
    let (link, mut failing_since) = (&gateway.budgets.link, None);
    loop {
        let (status, busy) = (cluster.status(), gateway.budgets.busy());
        count_peers(&gateway, &status);
        let (began, mut has_quorum) = (Instant::now(), None);
        for accounts in busy.chunks(BATCH * BATCHES_AT_ONCE) {
            let batches: Vec<_> = accounts
                .chunks(BATCH)
                .map(|batch| exchange(&gateway, &cluster, &status, batch))
                .collect();
            has_quorum = futures_util::future::join_all(batches)
                .await
                .into_iter()
                .fold(has_quorum, Ord::max);
        }
        let pause = if busy.is_empty() { IDLE_INTERVAL } else { INTERVAL };
        drop(busy);
        failing_since = has_quorum.map_or(failing_since, |has_quorum| {
            (!has_quorum).then(|| failing_since.unwrap_or(began))
        });
        let is_isolated = failing_since.is_some_and(|since| since.elapsed() > PATIENCE);
        match (link.is_isolated.swap(is_isolated, Relaxed), is_isolated) {
            (false, true) => warn!("no majority answers: AI budgets go by onNoQuorum"),
            (true, false) => info!("AI budgets are shared again"),
            _ => {}
        }
        if failing_since.is_some() {
            sleep(INTERVAL).await;
        } else {
            drop(timeout(pause, link.wanted.notified()).await);
        }
    }
}

/// Whether a majority has answered; `None` where there was nothing to ask.
async fn exchange(
    gateway: &Gateway,
    cluster: &Cluster,
    status: &Status,
    accounts: &[Arc<Account>],
) -> Option<bool> {
    let (accounts, statements): (Vec<_>, Vec<_>) =
        accounts.iter().filter_map(|account| Some((account, account.claim()?))).unzip();
    if accounts.is_empty() {
        return None;
    }
    let question = serde_json::to_vec(&statements).unwrap_or_default();
    let mut missing = gateway.budgets.link.others.load(Relaxed).div_ceil(2);
    let others: Vec<_> = status.peers.iter().filter(|peer| peer.name != status.name).collect();
    let has_enough = others.iter().filter(|peer| peer.reachable).count() as u64 >= missing;
    let mut answers: FuturesUnordered<_> = others
        .iter()
        .filter(|peer| peer.reachable || !has_enough)
        .map(|peer| cluster.ask_peer(peer.name.clone(), TOPIC, question.clone(), ANSWER_TIMEOUT))
        .collect();
    let mut deadline = Instant::now() + ANSWER_TIMEOUT;
    while let Ok(Some(told)) = timeout_at(deadline, answers.next()).await {
        let Some(told) = told.and_then(|told| serde_json::from_slice(&told).ok()) else { continue };
        answer(gateway, told);
        missing = missing.saturating_sub(1);
        if missing == 0 {
            deadline = deadline.min(Instant::now() + STRAGGLERS);
        }
    }
    for account in accounts {
        account.conclude(missing == 0);
    }
    Some(missing == 0)
}
