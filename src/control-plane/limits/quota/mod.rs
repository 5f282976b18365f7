//! Quotas: limits on amounts, such as tokens or money, that hold across peers and restarts.

mod accounts;
mod checkpoints;
mod leases;
mod ledger;
mod rounds;

use std::sync::Arc;
use std::time::Duration;

use pontoon_base::clock::milliseconds;
use pontoon_base::task::Group;
use pontoon_cluster::Cluster;
use pontoon_cluster::known_fault::{self, KnownFault};
use pontoon_replica::limits::OnNoQuorum;

pub use self::accounts::{Account, Budgets, RESERVED_WAIT, Refusal, Reservation};
use self::leases::Leases;
pub use self::ledger::Budget;
pub use crate::checkpoint::WallClock;

/// A sliding window of one source.
#[derive(Debug, Clone, Copy)]
pub struct Quota<'a> {
    /// The name by which all peers know it.
    pub account: &'a str,
    pub limit: u64,
    pub period: Duration,
    pub on_no_quorum: OnNoQuorum,
}

/// The budgets of one peer, without the rest of the gateway.
#[derive(Clone)]
pub struct Quotas(Arc<Budgets>);

impl Quotas {
    /// `seed` is random, and different at each start.
    pub fn start(cluster: &Cluster, clock: &WallClock, seed: u64, tasks: &Group) -> Self {
        let budgets = Arc::new(Budgets::new(seed));
        start(&budgets, cluster, clock, tasks);
        Self(budgets)
    }

    /// Reserves `tokens` as a request does, and spends them all.
    pub async fn spend(&self, quota: &Quota<'_>, tokens: u64) -> Result<(), Refusal> {
        let period_ms = milliseconds(quota.period);
        let budget = Budget { limit: quota.limit, period_ms, refills: false };
        let account = self.0.account(quota.account, budget).ok_or(Refusal::NoQuorum)?;
        let mut reservation = account
            .reserve(quota.limit, tokens..=tokens, quota.on_no_quorum, RESERVED_WAIT)
            .await?;
        reservation.spent = tokens;
        Ok(())
    }
}

/// Keeps `budgets` synchronized with the other peers, in `tasks`.
pub fn start(budgets: &Arc<Budgets>, cluster: &Cluster, clock: &WallClock, tasks: &Group) {
    if !known_fault::has(KnownFault::ForgetfulQuota) {
        budgets.link.use_log();
    }
    let leases = Arc::new(Leases::new(cluster.clone(), budgets.clone()));
    checkpoints::start(budgets, cluster, clock, tasks);
    rounds::start(budgets, cluster, leases.clone(), tasks);
    tasks.spawn_until_stopped(leases.clone().follow());
    tasks.spawn_until_stopped(leases.sweep());
}
