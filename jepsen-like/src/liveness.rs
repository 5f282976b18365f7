//! Liveness rounds: a fault lasts on a minority while the majority is written to and every peer is watched.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::authority::Authority;
use crate::checker::liveness::{self as checker, FAILOVER_MAX};
use crate::history::Span;
use crate::journal::{FaultPeriod, Probe, Round, StatusSample};
use crate::nemesis::lasting::LastingFault;
use crate::nemesis::names;
use crate::peers::Peers;
use crate::workload::{RunContext, Workload, certificates, limits};
use crate::{calm, output};

const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long peers are observed after recovery, since a returning peer must not depose the leader.
const POST_RECOVERY_PERIOD: Duration = Duration::from_secs(2);

/// Runs the rounds of the plan. The caller holds [`RunContext::quiet`].
pub(crate) async fn run(
    peers: &mut Peers,
    setting: &RunContext,
    authority: Option<&Authority>,
) -> anyhow::Result<()> {
    let plan = setting.journal.open().plan.clone();
    let length = Duration::from_secs(plan.liveness_seconds);
    for (number, &fault) in (1..).zip(&plan.liveness) {
        if setting.enough.is_cancelled() {
            break;
        }
        let title = format!("liveness {number} of {}", plan.liveness.len());
        output::progress(setting.clock.now(), &format!("{title}: {fault} for {length:?}"));
        let round = round(fault, length, peers, setting, authority).await?;
        let mut history = setting.journal.open();
        let held = checker::check_round(&round, &history.stalls).is_empty();
        let verdict = if held { "held" } else { "NOT held" };
        let text = format!("{title}: {verdict}; {}", checker::summary(&round));
        output::progress(setting.clock.now(), &text);
        history.rounds.push(round);
    }
    Ok(())
}

async fn round(
    fault: LastingFault,
    length: Duration,
    peers: &mut Peers,
    setting: &RunContext,
    authority: Option<&Authority>,
) -> anyhow::Result<Round> {
    let clock = setting.clock;
    let sides = fault.roles(leader(peers, setting).await?, peers.count());
    let (writes, looks) = (Arc::default(), Arc::new(Mutex::new(Vec::new())));
    let (mut writers, mut watchers) = (JoinSet::new(), JoinSet::new());
    for peer in 0..peers.count() {
        let first = sample(peer, setting).await;
        looks.lock().push(first);
        watchers.spawn(watch(peer, setting.clone(), looks.clone()));
    }
    let from = clock.now();
    let repairs = fault.begin(&sides, peers).await?;
    for &peer in &sides.majority {
        writers.spawn(write(peer, setting.clone(), Arc::clone(&writes)));
    }
    let order = async {
        let Some(authority) = authority else { return Ok(()) };
        sleep(FAILOVER_MAX).await;
        certificates::order_promptly(&sides.majority, authority, setting).await.map(drop)
    };
    let visit = async {
        let has_limits = setting.journal.open().plan.has(Workload::Limits);
        if has_limits && sides.unreachable == sides.minority {
            limits::offer_to_majority(&sides.majority, setting).await;
        }
        Ok(())
    };
    tokio::try_join!(peers.pause(length), order, visit)?;
    writers.shutdown().await;
    let span = Span { from, to: clock.now() };
    for repair in repairs {
        repair.apply(peers, setting).await?;
    }
    setting.journal.open().troubles.push(FaultPeriod {
        from,
        to: clock.now(),
        fault: fault.harm.kind().name().to_owned(),
        text: format!("{fault} on {}", names(peers, &sides.minority)),
        peers: sides.minority,
        leader_alone: false,
    });
    let recovered = calm::recover(peers, setting).await?;
    peers.pause(POST_RECOVERY_PERIOD).await?;
    watchers.shutdown().await;
    let (writes, looks) = (std::mem::take(&mut *writes.lock()), std::mem::take(&mut *looks.lock()));
    let (majority, unreachable) = (sides.majority, sides.unreachable);
    Ok(Round { fault, span, majority, unreachable, writes, looks, recovered })
}

async fn leader(peers: &mut Peers, setting: &RunContext) -> anyhow::Result<usize> {
    if let Some(leader) = setting.client.leader().await {
        return Ok(leader);
    }
    calm::recover(peers, setting).await?;
    setting.client.leader().await.context("there is no leader, although nothing is broken")
}

async fn sample(peer: usize, setting: &RunContext) -> StatusSample {
    let at = setting.clock.now();
    let (ready, status) = setting.client.sample(peer).await;
    StatusSample { peer, at, ready, status }
}

async fn watch(peer: usize, setting: RunContext, looks: Arc<Mutex<Vec<StatusSample>>>) {
    loop {
        let look = sample(peer, &setting).await;
        looks.lock().push(look);
        sleep(POLL_INTERVAL).await;
    }
}

async fn write(peer: usize, setting: RunContext, writes: Arc<Mutex<Vec<Probe>>>) {
    loop {
        let from = setting.clock.now();
        let revision = setting.client.probe(peer, from.0 / 1000).await;
        writes.lock().push(Probe { peer, span: Span { from, to: setting.clock.now() }, revision });
        sleep(WRITE_INTERVAL).await;
    }
}
