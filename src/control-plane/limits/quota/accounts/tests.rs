//! Leases among three peers whose messages the tests deliver.

use proptest::prelude::*;

use super::*;

const BUDGET: Budget = Budget { limit: 900, period_ms: 3_600_000, refills: false };

impl Account {
    pub(crate) fn grow_older(&self, time: Duration) {
        let State { at, drawn_at, told_at, shared_at, log, .. } = &mut *self.state.lock();
        let renewed = log.as_mut().and_then(|log| log.renewed.as_mut());
        for moment in [at, drawn_at, told_at].into_iter().chain(shared_at).chain(renewed) {
            *moment -= time;
        }
    }
}

fn peer() -> (Budgets, Arc<Account>) {
    let budgets = Budgets::default();
    budgets.link.others.store(2, Relaxed);
    let account = budgets.account("a", BUDGET).unwrap();
    (budgets, account)
}

#[test]
fn without_a_majority_the_policy_decides() {
    for (policy, expected) in
        [(OnNoQuorum::Deny, 0), (OnNoQuorum::Share, 300), (OnNoQuorum::Allow, 900)]
    {
        let (budgets, account) = peer();
        budgets.link.is_isolated.store(true, Relaxed);
        let drawn =
            (0..20).filter_map(|_| account.draw(900, &(100..=100), policy, 0).ok().flatten());
        assert_eq!(drawn.sum::<u64>(), expected, "{policy:?}");
    }
}

#[test]
fn an_unanswered_claim_keeps_nothing_from_an_isolated_peer_that_allows() {
    let (budgets, account) = peer();
    let draw = || account.draw(900, &(450..=450), OnNoQuorum::Allow, 0);
    assert_eq!(draw(), Ok(None));
    assert!(account.claim().is_some());
    budgets.link.is_isolated.store(true, Relaxed);
    assert_eq!([draw(), draw()], [Ok(Some(450)); 2]);
}

#[test]
fn one_of_the_peers_that_claim_the_same_tokens_in_lockstep_gets_them() {
    let peers = [peer(), peer(), peer()];
    let is_drawn = |(_, account): &(Budgets, Arc<Account>)| {
        account.draw(900, &(900..=900), OnNoQuorum::Share, 0) == Ok(Some(900))
    };
    for _ in 0..200 {
        if peers.iter().any(is_drawn) {
            return;
        }
        let claims = peers.each_ref().map(|(_, account)| account.claim().unwrap().statement);
        for (who, claim) in claims.into_iter().enumerate() {
            let answer = peers[(who + 1) % 3].0.merge(claim).unwrap();
            peers[who].0.merge(answer);
        }
        for (_, account) in &peers {
            account.conclude(true);
        }
    }
    panic!("the peers block each other");
}

proptest! {
    /// Each step is one of: a request, a claim, one other peer hears it, its answer arrives.
    #[test]
    fn leases_never_add_up_to_more_than_the_limit(steps in prop::collection::vec((0..3_usize, 1..3_usize, 1..500_u64), 1..120)) {
        let peers = [peer(), peer(), peer()];
        let (mut asked, mut answered, mut spent) = ([None, None, None], [None, None, None], 0);
        for (who, other, amount) in steps {
            let (budgets, account) = &peers[who];
            if let Some(answer) = answered[who].take() {
                budgets.merge(answer);
                account.conclude(true);
            } else if let Some(question) = asked[who].take() {
                answered[who] = peers[(who + other) % 3].0.merge(question);
            } else if let Ok(Some(amount)) = account.draw(900, &(1..=amount), OnNoQuorum::Deny, 2) {
                spent += amount;
                drop(Reservation { account: account.clone(), amount, spent: amount, settled: 0, waited: Duration::ZERO });
            } else {
                asked[who] = account.claim().map(|claim| claim.statement);
            }
            let leased: u64 = peers.iter().map(|(_, account)| account.state().credit).sum();
            prop_assert!(spent + leased <= BUDGET.limit, "{spent} + {leased}");
        }
    }
}

#[test]
fn a_peer_that_cannot_write_to_the_log_holds_no_claim() {
    let (budgets, account) = peer();
    budgets.link.use_log();
    let round = |is_committed| {
        assert_eq!(account.draw(900, &(900..=900), OnNoQuorum::Deny, 0), Ok(None));
        let (other, others_account) = peer();
        other.merge(account.claim().unwrap().statement);
        account.stage();
        if is_committed {
            account.commit();
        }
        account.conclude(true);
        others_account.state().free()
    };
    assert_eq!([false, false, true, true].map(round), [0, 900, 900, 0], "free for the others");
    assert_eq!(account.draw(900, &(900..=900), OnNoQuorum::Deny, 0), Ok(Some(900)));
}

#[tokio::test]
async fn a_request_that_has_waited_long_enough_tries_only_once() {
    let (budgets, account) = peer();
    let (_other, holder) = peer();
    assert_eq!(holder.draw(900, &(900..=900), OnNoQuorum::Share, 0), Ok(None));
    budgets.merge(holder.claim().unwrap().statement);
    let reserving = account.clone().reserve(900, 100..=100, OnNoQuorum::Share, Duration::ZERO);
    let one_round = async {
        account.claim().unwrap();
        account.conclude(true);
    };
    let (refused, ()) = tokio::join!(biased; reserving, one_round);
    assert_eq!(refused.err(), Some(Refusal::Reserved));
}
