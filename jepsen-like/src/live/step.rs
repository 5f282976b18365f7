//! Takes the peers through the faults, one at a time, and only while the cluster is healthy.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::fault::{self, Kind, Reaction};
use super::loss::{Loss, streak};
use super::machine::Word;
use super::{Run, cause, writer};
use crate::history::{Span, Timestamp};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// One fault at one peer.
pub(super) struct Step {
    pub(super) kind: Kind,
    pub(super) peer: usize,
    pub(super) victim: Word,
    pub(super) was_leader: bool,
    /// Until it was undone.
    pub(super) span: Span,
    pub(super) reaction: Reaction,
    /// For each site, Pontoon's reason for a failed response.
    pub(super) reasons: Vec<Option<String>>,
}

/// Why a run has ended before its last step.
pub(super) enum Stop {
    Interrupted,
    /// A fault has left the cluster unhealthy.
    NoRecovery(String),
    /// Another run now owns the objects.
    Displaced,
    Error(String),
}

impl Step {
    pub(super) fn target(&self) -> String {
        format!("{}{}", self.victim, if self.was_leader { " (leader)" } else { "" })
    }
}

/// Adds each step that has begun to `steps`.
pub(super) async fn perform_all(
    run: &Run,
    steps: &mut Vec<Step>,
    interrupt: &CancellationToken,
) -> Result<(), Stop> {
    let mut leader = recover(run, run.clock.now(), interrupt).await.map_err(|stop| match stop {
        Stop::NoRecovery(text) => Stop::Error(format!("the cluster is no longer healthy: {text}")),
        Stop::Interrupted | Stop::Displaced | Stop::Error(_) => stop,
    })?;
    for &kind in &run.options.faults {
        let mut waiting: Vec<&Word> = run.victims().map(|peer| &peer.name).collect();
        while !waiting.is_empty() {
            // Whoever leads goes first, so that every kind of fault hits a leader.
            let victim = waiting.remove(waiting.iter().position(|it| **it == leader).unwrap_or(0));
            require_alone(run).await?;
            if interrupt.is_cancelled() {
                return Err(Stop::Interrupted);
            }
            let (mut step, injected) =
                perform(run, kind, victim, *victim == leader, interrupt).await;
            let recovered = match injected {
                Ok(()) => recover(run, step.span.to, interrupt).await,
                Err(stop) => Err(stop),
            };
            review(run, &mut step).await;
            steps.push(step);
            leader = recovered?;
        }
    }
    Ok(())
}

async fn require_alone(run: &Run) -> Result<(), Stop> {
    if !run.options.no_writes {
        match writer::is_displaced(run).await {
            Ok(false) => {}
            Ok(true) => return Err(Stop::Displaced),
            Err(error) => return Err(Stop::Error(format!("{error:#}"))),
        }
    }
    let faults = run.foreign_faults().await;
    if faults.is_empty() { Ok(()) } else { Err(Stop::Error(faults.join("; "))) }
}

async fn perform(
    run: &Run,
    kind: Kind,
    victim: &Word,
    was_leader: bool,
    interrupt: &CancellationToken,
) -> (Step, Result<(), Stop>) {
    let mut peers = run.cluster.peers.iter().enumerate();
    let (number, peer) = peers.find(|(_, peer)| peer.name == *victim).expect("it is a peer");
    let from = run.clock.now();
    let mut step = Step {
        kind,
        peer: number,
        victim: victim.clone(),
        was_leader,
        span: Span { from, to: from },
        reaction: Reaction::default(),
        reasons: Vec::new(),
    };
    run.progress(&format!("[{}/{}] {kind} {}", run.count_step(), run.steps(), step.target()));
    let result = fault::inject(kind, peer, run.options.fault_seconds, interrupt).await;
    step.span.to = run.clock.now();
    let result = result.map_err(|error| Stop::Error(format!("{kind} of {victim}: {error:#}")));
    let result = result.map(|reaction| {
        run.progress(if reaction.was_replaced { "  ended by the watchdog" } else { "  undone" });
        step.reaction = reaction;
    });
    (step, result)
}

/// Waits until the cluster is healthy and every route of every site has worked since `since`. Returns the leader.
async fn recover(run: &Run, since: Timestamp, interrupt: &CancellationToken) -> Result<Word, Stop> {
    let limit = run.options.recovery_seconds;
    let (deadline, mut told) = (Instant::now() + limit, Instant::now());
    loop {
        let health = interrupt.run_until_cancelled(run.cluster.health()).await;
        let found = match (health.ok_or(Stop::Interrupted)?, failing_site(run, since)) {
            (Ok(leader), None) => return Ok(leader),
            (health, site) => health.err().into_iter().flatten().chain(site).collect::<Vec<_>>(),
        };
        let found = found.join("; ");
        if Instant::now() > deadline {
            return Err(Stop::NoRecovery(format!("after {} s, {found}", limit.as_secs())));
        }
        if told.elapsed() > PROGRESS_INTERVAL {
            told = Instant::now();
            run.progress(&format!("  waiting: {found}"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn failing_site(run: &Run, since: Timestamp) -> Option<String> {
    run.sites.iter().find_map(|site| {
        let name = site.target.shown();
        site.routes.iter().find_map(|route| {
            let Some(visits) = route.latest(streak(site, route), since) else {
                return Some(format!("{name} has had too few visits"));
            };
            let failed = visits.iter().find(|visit| site.has_failed(visit))?;
            let peer = route.peer.and_then(|peer| run.cluster.peers.get(peer));
            let place =
                peer.map_or_else(|| "by its name".to_owned(), |it| format!("at {}", it.name));
            Some(format!("{name} fails {place} ({})", failed.describe()))
        })
    })
}

/// Prints the losses so far, and asks for their reasons while Pontoon still remembers them.
async fn review(run: &Run, step: &mut Step) {
    let window = Span { from: step.span.from, to: run.clock.now() };
    let mut lines = Vec::new();
    for site in &run.sites {
        let loss = Loss::measure(site, step.peer, window);
        let failed = [loss.by_name.failed.as_slice(), &loss.at_others.failed].concat();
        step.reasons.push(cause::ask_proxy(&run.cluster, site, &failed).await);
        if !failed.is_empty() {
            let (name, count, gap) = (site.target.shown(), failed.len(), loss.gap.as_secs_f64());
            lines.push(format!("  {name}: {count} failed, longest gap {gap:.1} s"));
        }
    }
    if lines.is_empty() {
        run.progress("  no request has failed");
    }
    for line in lines {
        run.progress(&line);
    }
}
