//! What becomes of an account when its limit is changed.

use std::sync::Arc;
use std::time::Duration;

use pontoon_limits::quota::{Account, Budgets, Refusal};
use pontoon_replica::limits::OnNoQuorum;

use super::Limit;

impl Limit {
    /// Its amount as users write it, if `account` is one of its accounts.
    pub(crate) fn amount_in(&self, account: &Account) -> Option<f64> {
        account
            .name
            .starts_with(&self.prefix)
            .then(|| self.budget.limit as f64 / self.measure.parts())
    }

    /// Takes over what `source` has spent of the `earlier` limit that differs in its period, and therefore has another account.
    pub(crate) async fn inherit(
        &self,
        earlier: &[Arc<Self>],
        budgets: &Budgets,
        source: &str,
    ) -> Result<(), Refusal> {
        let kind = |it: &Self| (it.measure, it.budget.refills);
        let Some(earlier) =
            earlier.iter().find(|it| kind(it) == kind(self) && it.prefix != self.prefix)
        else {
            return Ok(());
        };
        let account = |it: &Self| {
            budgets.account(&format!("{}{source}", it.prefix), it.budget).ok_or(Refusal::NoQuorum)
        };
        let (spent, own) = (account(earlier)?.standing().1, account(self)?);
        let missing = spent.saturating_sub(own.standing().1);
        let mut reservation =
            own.reserve(self.budget.limit, 0..=0, OnNoQuorum::Share, Duration::ZERO).await?;
        reservation.spent = missing;
        reservation.settle();
        Ok(())
    }
}
