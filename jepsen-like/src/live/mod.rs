//! `live`: injects faults into an operator's running cluster, and reports what its visitors lose.
//!
//! docs/guides/TESTING-YOUR-CLUSTER.md is its manual. All changes go through the commands of `pontoon` on each machine, because
//! the API of a default installation listens only on loopback, and that of the Compose file on no port.

mod cause;
mod cluster;
mod fault;
mod loss;
mod machine;
mod options;
mod plan;
mod site;
mod status;
mod step;
mod summary;
mod web;
mod writer;

use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::history::{Clock, Operation};
use crate::interrupt::Interrupt;
use crate::page::model::Role;
use crate::roles::RoleChange;
use crate::{output, page};
use cluster::{Cluster, Peer, QUERY_TIMEOUT};
pub(crate) use options::Options;
use site::Site;
use step::Stop;
use summary::Summary;
use web::{Target, Web};

const SITES_MAX: usize = 20;
const ROLE_INTERVAL: Duration = Duration::from_secs(1);
const NO_VERDICT: u8 = 2;

/// What all tasks of a run share.
struct Run {
    options: Options,
    /// Tells this run from others.
    id: u64,
    clock: Clock,
    web: Web,
    cluster: Cluster,
    sites: Vec<Site>,
    begun: AtomicUsize,
    operations: Mutex<Vec<Operation>>,
    roles: Mutex<Vec<RoleChange>>,
}

impl Run {
    fn victims(&self) -> impl Iterator<Item = &Peer> {
        let only = &self.options.only;
        self.cluster.peers.iter().filter(|peer| only.is_empty() || only.contains(&peer.name))
    }

    fn steps(&self) -> usize {
        self.options.faults.len() * self.victims().count()
    }

    /// Returns the number of the step that begins, from 1.
    fn count_step(&self) -> usize {
        self.begun.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn forget_visits(&self) {
        self.sites.iter().flat_map(|site| &site.routes).for_each(site::Route::forget);
    }

    fn budget(&self) -> String {
        let failed = self.options.max_failed.map(|max| format!(", and {max} failed requests"));
        let gap = self.options.max_gap.as_secs();
        format!("a gap of {gap} s{} for each fault and site", failed.unwrap_or_default())
    }

    /// Names each machine that has a fault of another run, or cannot tell.
    async fn foreign_faults(&self) -> Vec<String> {
        let asked = self.cluster.peers.iter().map(async |peer| {
            let result = peer.machine.run("require_no_fault", QUERY_TIMEOUT).await;
            result.err().map(|error| format!("{}: {error:#}", peer.name))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn progress(&self, text: &str) {
        output::progress(self.clock.now(), &printable(text));
    }
}

pub(crate) fn main(options: Options, id: u64) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(Box::pin(test(options, id))).unwrap_or_else(|error| {
        drop(writeln!(std::io::stderr(), "pontoon-jepsen: {}", printable(&format!("{error:#}"))));
        NO_VERDICT
    });
    // A lookup of a name cannot be cancelled.
    runtime.shutdown_timeout(Duration::from_secs(1));
    Ok(ExitCode::from(status))
}

async fn test(options: Options, id: u64) -> anyhow::Result<u8> {
    ensure!(options.sites.len() <= SITES_MAX, "a run visits at most {SITES_MAX} sites");
    let targets = options.sites.iter().map(|text| Target::parse(text).context("--site"));
    let targets = targets.collect::<anyhow::Result<Vec<Target>>>()?;
    let web = Web::new(options.cacert.as_deref())?;
    say("Connecting to the peers");
    let cluster = Cluster::connect(&options, &web).await?;
    if options.cleanup {
        writer::remove(&cluster).await?;
        say("The harness's objects are removed, if there were any.");
        return Ok(0);
    }
    say("Checking the cluster and the sites");
    let mut sites = Vec::new();
    for target in targets {
        sites.push(Site::new(target, &cluster).await);
    }
    let (clock, begun, operations, roles) =
        (Clock::start(), AtomicUsize::new(0), Mutex::default(), Mutex::default());
    // A middleware rejects the value 0.
    let run = Run { options, id: id + 1, clock, web, cluster, sites, begun, operations, roles };
    let mut run = Arc::new(run);
    plan::check(&run).await?;
    plan::print(&run);
    if run.options.dry_run {
        return Ok(0);
    }
    if !run.options.yes {
        plan::ask()?;
    }
    let folder = run.options.folder.clone();
    std::fs::create_dir_all(&folder).with_context(|| format!("creating {}", folder.display()))?;
    restart_clock(&mut run).await;
    let mut signals = JoinSet::new();
    let interrupt = watch_signals(&mut signals)?;
    let summary = interrupt.at_once.run_until_cancelled(Box::pin(execute(&run, &interrupt.enough)));
    let Some(summary) = summary.await else {
        bail!("aborted: a fault ends by itself, and --cleanup removes the harness's objects");
    };
    let summary = summary?;
    summary.print();
    page::write(&folder, &summary.page).context("writing the report")?;
    say(&format!("Report: {}", folder.join("report.html").display()));
    Ok(summary.exit_status)
}

/// The report begins after the operator's consent.
async fn restart_clock(run: &mut Arc<Run>) {
    // The aborted visits of the survey drop their references when the runtime next polls them.
    while Arc::strong_count(run) > 1 {
        tokio::task::yield_now().await;
    }
    let run = Arc::get_mut(run).expect("there is no other reference");
    run.clock = Clock::start();
    run.forget_visits();
}

async fn execute(run: &Arc<Run>, interrupt: &CancellationToken) -> anyhow::Result<Summary> {
    let (mut observers, mut writers) = (JoinSet::new(), JoinSet::new());
    let (writes, stop_writing) = (!run.options.no_writes, CancellationToken::new());
    say("");
    if writes && let Err(error) = writer::begin(run).await {
        drop(writer::remove(&run.cluster).await);
        return Err(error.context("the configuration cannot be written; --no-writes skips that"));
    }
    site::start_visitors(run, &mut observers);
    for peer in 0..run.cluster.peers.len() {
        observers.spawn(record_roles(run.clone(), peer));
        if writes {
            writers.spawn(writer::keep_writing(run.clone(), peer, stop_writing.clone()));
        }
    }
    let mut steps = Vec::new();
    let mut stop = Box::pin(step::perform_all(run, &mut steps, interrupt)).await.err();
    observers.shutdown().await;
    stop_writing.cancel();
    writers.join_all().await;
    let mut findings = Vec::new();
    if writes && writer::is_displaced(run).await.unwrap_or(false) {
        // The other run writes the register too, so the history is incomplete.
        stop.get_or_insert(Stop::Displaced);
    } else if writes {
        if stop.is_none() {
            findings = writer::read_everywhere(run).await;
        }
        findings.extend(writer::check(&run.operations.lock()));
        if let Err(error) = writer::remove(&run.cluster).await {
            findings.push(format!("cleanup: {error:#}"));
        }
    }
    Ok(Summary::new(run, &steps, stop.as_ref(), &findings))
}

async fn record_roles(run: Arc<Run>, peer: usize) {
    let Some(observed) = run.cluster.peers.get(peer) else { return };
    loop {
        // A frozen peer responds late, so a role counts from the response, and a failure from the request.
        let asked = run.clock.now();
        let status = observed.status().await;
        let (at, role) = status.map_or((asked, Role::Down), |it| (run.clock.now(), it.role()));
        run.roles.lock().push(RoleChange { peer, at, role });
        sleep(ROLE_INTERVAL).await;
    }
}

/// A closed terminal or a cancelled job ends the run as Ctrl-C does.
fn watch_signals(tasks: &mut JoinSet<()>) -> anyhow::Result<Interrupt> {
    let mut ctrl_c = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let interrupt = Interrupt::default();
    let told = interrupt.clone();
    tasks.spawn(async move {
        tokio::select! {
            _ = ctrl_c.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
        }
        say("Interrupted: undoing the fault and cleaning up. Ctrl-C again exits without waiting.");
        told.enough.cancel();
        ctrl_c.recv().await;
        told.at_once.cancel();
    });
    Ok(interrupt)
}

fn say(text: &str) {
    output::line(&printable(text));
}

/// Text of a machine or a site must not control the terminal.
fn printable(text: &str) -> String {
    text.chars().map(|it| if it.is_control() && it != '\n' { ' ' } else { it }).collect()
}
