//! Shows the ledgers of this peer to the others, and takes its leases once a majority has seen them.
//!
//! Several rounds are in flight, so that a claim waits for one round trip and not for the rounds before it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Status};
use pontoon_peers::Topic;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::{info, warn};

use super::accounts::{Account, Budgets, Claim, Statement};
use super::leases::Leases;

const TOPIC: Topic<Vec<Statement>, Vec<Statement>> = Topic::json("ai-budgets", ANSWER_TIMEOUT);
/// Between two exchanges while nobody waits for one, and after one that failed.
const INTERVAL: Duration = Duration::from_millis(100);
/// Without a majority for so long, `onNoQuorum` counts.
const ISOLATION_TIMEOUT: Duration = Duration::from_millis(2500);
/// An answer counts until then.
const ANSWER_TIMEOUT: Duration = ISOLATION_TIMEOUT;
/// How long the rest is waited for once a majority has answered: they may have something to give back.
const STRAGGLERS: Duration = Duration::from_millis(20);
/// How long a peer that stops tries to give its leases back.
const CLOSING_TIMEOUT: Duration = Duration::from_secs(2);
/// Ledgers of one question, which has a megabyte at most, and their rows.
const BATCH: usize = 100;
const BATCH_ROWS: usize = 4000;
/// Claims of one round.
const ROUND_CLAIMS_MAX: usize = 400;
/// Rounds in flight of accounts that use the log, and as many of the others: those must not wait for an election.
const ROUNDS_MAX: usize = 4;

pub(super) fn start(budgets: &Arc<Budgets>, cluster: &Cluster, leases: Arc<Leases>, tasks: &Group) {
    let answering = budgets.clone();
    TOPIC.serve(cluster, move |_, statements| Some(merge(&answering, statements)));
    let exchange = Exchange { budgets: budgets.clone(), cluster: cluster.clone(), leases };
    exchange.count_peers();
    let stop = tasks.stop_token();
    tasks.spawn(async move { exchange.run(stop.cancelled_owned()).await });
}

/// Merges the statements of another peer, and returns those of this one.
fn merge(budgets: &Budgets, statements: Vec<Statement>) -> Vec<Statement> {
    statements.into_iter().filter_map(|statement| budgets.merge(statement)).collect()
}

/// Claims that are made together.
struct Round {
    uses_log: bool,
    began: Instant,
    claims: Vec<(Arc<Account>, Claim)>,
}

/// What the loop knows of its rounds.
#[derive(Default)]
struct Progress {
    /// In flight: without the log, and with it.
    plain: usize,
    logged: usize,
    /// Claims wait for a round to end.
    has_backlog: bool,
    /// When the last round began that reached a majority, and the first one since that did not.
    succeeded: Option<Instant>,
    failing_since: Option<Instant>,
}

impl Progress {
    fn in_flight(&mut self, uses_log: bool) -> &mut usize {
        if uses_log { &mut self.logged } else { &mut self.plain }
    }
}

struct Exchange {
    budgets: Arc<Budgets>,
    cluster: Cluster,
    leases: Arc<Leases>,
}

impl Exchange {
    async fn run(&self, stop: impl Future<Output = ()>) {
        let (mut rounds, mut progress) = (FuturesUnordered::new(), Progress::default());
        let (mut due, mut stop) = (Instant::now(), std::pin::pin!(stop));
        let (mut changes, mut is_busy) = (self.cluster.status_changes(), true);
        loop {
            tokio::select! {
                biased;
                () = &mut stop => break,
                Some((round, has_majority)) = rounds.next() => {
                    self.conclude(round, has_majority, &mut progress);
                    if !progress.has_backlog {
                        continue;
                    }
                }
                () = self.budgets.link.wanted.notified() => {}
                Ok(()) = changes.changed() => {}
                () = sleep_until(due), if is_busy => {}
            }
            let (status, busy) = (self.count_peers(), self.budgets.busy());
            (due, is_busy) = (Instant::now() + INTERVAL, !busy.is_empty());
            let begun = self.begin(busy, &mut progress);
            rounds.extend(begun.into_iter().map(|round| self.exchange(round, status.clone())));
        }
        let closing = async {
            while let Some((round, has_majority)) = rounds.next().await {
                self.conclude(round, has_majority, &mut progress);
            }
            let (status, busy) = (self.count_peers(), self.budgets.busy());
            for account in &busy {
                account.release();
            }
            let begun = self.begin(busy, &mut progress);
            join_all(begun.into_iter().map(|round| self.exchange(round, status.clone()))).await;
        };
        drop(timeout(CLOSING_TIMEOUT, closing).await);
    }

    fn count_peers(&self) -> Arc<Status> {
        let status = self.cluster.status();
        // A peer that knows no members yet must not assume that it is alone.
        let others = status.peers.len().checked_sub(1).unwrap_or(2);
        self.budgets.link.others.store(others as u64, Relaxed);
        Arc::new(status)
    }

    /// As many rounds as there is room for.
    fn begin(&self, mut busy: Vec<Arc<Account>>, progress: &mut Progress) -> Vec<Round> {
        // With a backlog, no account is always last.
        let first = self.budgets.link.random().checked_rem(busy.len() as u64).unwrap_or(0);
        busy.rotate_left(usize::try_from(first).unwrap_or(0));
        let (logged, plain): (Vec<_>, Vec<_>) = busy.into_iter().partition(|it| it.uses_log());
        let mut rounds = Vec::new();
        progress.has_backlog = false;
        for (uses_log, accounts) in [(false, plain), (true, logged)] {
            let mut accounts = accounts.into_iter();
            while *progress.in_flight(uses_log) < ROUNDS_MAX {
                let claims = accounts.by_ref().filter_map(|it| it.claim().map(|claim| (it, claim)));
                let claims: Vec<_> = claims.take(ROUND_CLAIMS_MAX).collect();
                if claims.is_empty() {
                    break;
                }
                *progress.in_flight(uses_log) += 1;
                rounds.push(Round { uses_log, began: Instant::now(), claims });
            }
            progress.has_backlog |= accounts.next().is_some();
        }
        rounds
    }

    /// Whether a majority has seen the claims. Then those go to the log that have to: a claim that was written without
    /// a majority could be committed after a crash, and count as spent.
    async fn exchange(&self, round: Round, status: Arc<Status>) -> (Round, bool) {
        let unlogged = round.claims.iter().filter(|(_, claim)| claim.needs_log);
        let unlogged: Vec<&Account> = unlogged.map(|(account, _)| &**account).collect();
        let has_majority = self.show(&round, &status).await;
        if has_majority {
            self.leases.write(&unlogged, &status.name).await;
        }
        if !has_majority || unlogged.iter().any(|account| account.awaits_log()) {
            sleep_until(round.began + INTERVAL).await;
        }
        (round, has_majority)
    }

    async fn show(&self, round: &Round, status: &Status) -> bool {
        let statements: Vec<_> = round.claims.iter().map(|(_, claim)| &claim.statement).collect();
        let rows = statements.iter().map(|statement| statement.ledger.rows()).max();
        let size = (BATCH_ROWS / rows.unwrap_or(0).max(1)).clamp(1, BATCH);
        let batches = statements.chunks(size).map(|batch| self.ask(batch, status));
        join_all(batches).await.into_iter().all(|has_majority| has_majority)
    }

    /// Whether a majority has answered.
    async fn ask(&self, statements: &[&Statement], status: &Status) -> bool {
        let request = statements.iter().copied().cloned().collect();
        let mut missing = status.peers.len().checked_sub(1).unwrap_or(2).div_ceil(2);
        let others: Vec<_> = status.peers.iter().filter(|peer| peer.name != status.name).collect();
        let has_enough = others.iter().filter(|peer| peer.reachable).count() >= missing;
        let mut answers: FuturesUnordered<_> = others
            .iter()
            .filter(|peer| peer.reachable || !has_enough)
            .map(|it| TOPIC.call(&self.cluster, it.name.clone(), &request))
            .collect();
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
        while let Ok(Some(response)) = timeout_at(deadline, answers.next()).await {
            let Some(statements) = response else { continue };
            merge(&self.budgets, statements);
            missing = missing.saturating_sub(1);
            if missing == 0 {
                deadline = deadline.min(Instant::now() + STRAGGLERS);
            }
        }
        missing == 0
    }

    /// Notes whether this peer is isolated, and then wakes the requests that wait for the round.
    fn conclude(&self, round: Round, has_majority: bool, progress: &mut Progress) {
        *progress.in_flight(round.uses_log) -= 1;
        if has_majority {
            progress.succeeded = progress.succeeded.max(Some(round.began));
            progress.failing_since.take_if(|since| *since <= round.began);
        } else if progress.succeeded.is_none_or(|succeeded| succeeded < round.began) {
            let since = progress.failing_since.get_or_insert(round.began);
            *since = round.began.min(*since);
        }
        let is_isolated =
            progress.failing_since.is_some_and(|since| since.elapsed() >= ISOLATION_TIMEOUT);
        match (self.budgets.link.is_isolated.swap(is_isolated, Relaxed), is_isolated) {
            (false, true) => warn!("no quorum: AI budgets follow onNoQuorum"),
            (true, false) => info!("AI budgets are shared again"),
            _ => {}
        }
        for (account, _) in round.claims {
            account.conclude(has_majority);
        }
    }
}
