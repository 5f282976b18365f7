//! Calm phases: periods without faults or membership changes, in which the cluster must not reject or delay anything.

use std::time::Duration;

use anyhow::ensure;
use tokio::time::{sleep, timeout};

use crate::authority::Authority;
use crate::checker::liveness::RECOVERY_MAX;
use crate::history::Span;
use crate::journal::Calm;
use crate::output;
use crate::peers::Peers;
use crate::workload::{RunContext, Workload, certificates, limits, slow_limits};

const LENGTH_MIN: Duration = Duration::from_secs(10);
/// The interval between two attempts, or two polls of a peer.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs one phase. The caller holds [`RunContext::quiet`].
pub(crate) async fn run(
    peers: &mut Peers,
    setting: &RunContext,
    authority: Option<&Authority>,
) -> anyhow::Result<()> {
    let clock = setting.clock;
    output::progress(clock.now(), "a calm phase begins");
    let recovered = recover(peers, setting).await?;
    let from = clock.now();
    let limited = setting.journal.open().plan.has(Workload::Limits);
    let offer = async {
        if limited {
            tokio::join!(limits::offer(LENGTH_MIN, setting), limits::offer_sparse(setting));
        }
    };
    let order = async {
        match authority {
            Some(authority) => certificates::calm(authority, setting).await,
            None => Ok(()),
        }
    };
    let measure = async {
        let ((), ordered, waited) = tokio::join!(offer, order, peers.pause(LENGTH_MIN));
        setting.journal.open().calms.push(Calm { span: Span { from, to: clock.now() }, recovered });
        waited.and(ordered)
    };
    // This takes longer, which must not give the other workloads more time to make progress.
    let spends = setting.journal.open().plan.has(Workload::SlowLimits);
    let spend = async { if spends { slow_limits::spend(setting).await } else { Ok(()) } };
    let (measured, spent) = tokio::join!(Box::pin(measure), Box::pin(spend));
    measured.and(spent)
}

/// Like [`recover`], but fails if that takes too long.
pub(crate) async fn require_recovery(
    peers: &mut Peers,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let has_recovered = recover(peers, setting).await?;
    peers.poll()?;
    ensure!(
        has_recovered,
        "no write has reached all peers, or one is not ready, within {RECOVERY_MAX:?}"
    );
    Ok(())
}

/// Waits until a write succeeds and every peer is ready and has applied it; false if that takes too long.
pub(crate) async fn recover(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<bool> {
    peers.wait_up().await?;
    let client = &setting.client;
    let recovery = async {
        let written = loop {
            match client.probe(0, setting.clock.now().0 / 1000).await {
                Some(revision) => break revision,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        for peer in 0..setting.peers() {
            while !matches!(client.sample(peer).await, (Some(200), Some(status)) if status.revision >= written)
            {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    Ok(timeout(RECOVERY_MAX, recovery).await.is_ok())
}
