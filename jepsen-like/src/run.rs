//! One test run: starts the peers, runs the workloads and the nemesis, and checks the history.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::authority::Authority;
use crate::checker;
use crate::checker::agreement::{self, FinalState};
use crate::client::{self, Client};
use crate::figures::figures;
use crate::history::{Clock, Condition, Operation, Outcome};
use crate::interrupt::Interrupt;
use crate::journal::{FaultPeriod, History, Journal};
use crate::nemesis::outside::ExternalServices;
use crate::nemesis::{ActiveFault, Kind, Repair, clock, damage};
use crate::peers::{self, Address, Environment, Peers};
use crate::random::Random;
use crate::schedule::{Length, Plan, Step};
use crate::workload::guards::{self, Guard};
use crate::workload::revocations::{self, Revocation};
use crate::workload::{
    RunContext, Workload, budgets, certificates, changes, documents, floating, limits as limited,
    members, protocols, provider, relays, reloads, sessions, sets, slow_limits, steering, traffic,
    watch,
};
use crate::{calm, liveness, output, page, report, roles, server, stalls};

/// How long the peers may take to converge after the last write.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_mins(1);
/// How often convergence is checked.
const CONVERGENCE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the load runs before the first fault.
const WARM_UP: Duration = Duration::from_secs(1);
/// A calm phase follows so many steps, and the last one.
const CALM_EVERY: usize = 30;
/// Violations that are printed for each checker.
const SHOWN_MAX: usize = 10;

/// The users at work.
struct Load {
    tasks: JoinSet<()>,
    /// Those who watch see the end of what the others do.
    watchers: JoinSet<()>,
    watched: CancellationToken,
    setting: RunContext,
}

impl Load {
    /// Starts what the plan names. Changes are watched from `revision` on.
    fn start(plan: &Plan, setting: &RunContext, servers: &[String], revision: u64) -> Self {
        let (mut tasks, mut watchers) = (JoinSet::new(), JoinSet::new());
        let watched = CancellationToken::new();
        for workload in &plan.workloads {
            match workload {
                Workload::Documents => {
                    for number in 0..documents::CLIENTS {
                        tasks.spawn(documents::User::new(number, setting.clone()).run());
                    }
                }
                Workload::Changes => {
                    tasks.spawn(changes::run(setting.clone()));
                }
                Workload::Sets => {
                    for number in 0..sets::CLIENTS {
                        tasks.spawn(sets::run(number, setting.clone()));
                    }
                }
                Workload::Watch => {
                    for watcher in 0..watch::WATCHERS {
                        let stop = watched.clone();
                        watchers.spawn(watch::run(watcher, revision, setting.clone(), stop));
                    }
                }
                Workload::Traffic => {
                    for user in 0..plan.peers * traffic::USERS_PER_PEER {
                        let (peer, number) = (user % plan.peers, user / plan.peers);
                        tasks.spawn(traffic::User::new(peer, number, setting.clone()).run());
                    }
                }
                Workload::Limits => {
                    for peer in 0..plan.peers {
                        tasks.spawn(limited::run(peer, setting.clone()));
                    }
                }
                Workload::SlowLimits => {
                    for peer in 0..plan.peers {
                        tasks.spawn(slow_limits::run(peer, setting.clone()));
                    }
                }
                Workload::Sessions => sessions::start(servers, &mut tasks, setting),
                Workload::Budgets => budgets::start(&mut tasks, setting),
                Workload::Plugin => guards::start(Guard::Plugin, &mut tasks, setting),
                Workload::Firewall => guards::start(Guard::Firewall, &mut tasks, setting),
                Workload::Purges => revocations::start(Revocation::Purge, &mut tasks, setting),
                Workload::Logouts => revocations::start(Revocation::Logout, &mut tasks, setting),
                // Those that need more than a setting are started by `run` or `work`.
                Workload::Certificates
                | Workload::Members
                | Workload::Relays
                | Workload::Reloads
                | Workload::Floating
                | Workload::Protocols
                | Workload::Steering
                | Workload::Records => {}
                Workload::Provider => {
                    for peer in 0..plan.peers {
                        tasks.spawn(provider::run(peer, setting.clone()));
                    }
                }
            }
        }
        Self { tasks, watchers, watched, setting: setting.clone() }
    }

    /// Lets what is under way come to its end.
    async fn end(&mut self) -> anyhow::Result<()> {
        self.setting.stop.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            ended.context("a client thread panicked")?;
        }
        Ok(())
    }

    /// Waits until all who watch have been told of the newest write.
    async fn end_watching(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let done = {
                let history = self.setting.journal.open();
                let newest = history.operations.iter().filter_map(Operation::acknowledged).max();
                let told = |watcher| {
                    let own = history.told.iter().rev().find(|told| told.watcher == watcher);
                    own.map_or(0, |told| told.revision)
                };
                let watching = 0..self.watchers.len();
                watching.map(told).all(|told| told >= newest.unwrap_or(0))
            };
            // Who has not heard of it by then is the checker's business.
            if done || Instant::now() > deadline {
                break;
            }
            sleep(CONVERGENCE_POLL_INTERVAL).await;
        }
        self.watched.cancel();
        while let Some(ended) = self.watchers.join_next().await {
            ended.context("a client thread panicked")?;
        }
        Ok(())
    }
}

/// Runs, prints what happens, and says whether all held. The history and its report are put into `folder`.
pub(crate) async fn run(plan: Plan, folder: &Path) -> anyhow::Result<bool> {
    let program = peers::program()?;
    std::fs::create_dir_all(folder)
        .with_context(|| format!("creating the directory {}", folder.display()))?;
    announce(&plan, &program);
    let clock = Clock::start();
    let (mut servers, journal) = (JoinSet::new(), Arc::new(Journal::new(plan.clone())));
    let interrupt = Interrupt::watch(&mut servers);
    servers.spawn(stalls::record(clock, journal.clone()));
    let stop = CancellationToken::new();
    let mut addresses = network(&plan, clock, &journal, &mut servers).await?;
    let guest = addresses.pop();
    let authority = authority(&plan, &addresses).await?;
    let outside = ExternalServices {
        half: Arc::default(),
        authority: authority.as_ref().and_then(|authority| authority.process()),
    };
    let records = plan.has(Workload::Records).then(steering::Provider::new).transpose()?;
    let records = records.as_ref().map(steering::Provider::directory);
    let mut more = authority.as_ref().map_or_default(|authority| authority.resolver());
    if plan.has(Workload::Provider) {
        let source = provider::Source::new(clock, stop.clone(), outside.half.clone());
        let address = server::start(&mut servers, move |_| source.respond()).await?;
        more += &provider::startup(&address);
    }
    if plan.has(Workload::Plugin) {
        more += &guards::startup(folder)?;
    }
    if plan.has(Workload::Sessions) {
        more += sessions::STARTUP;
    }
    let surroundings =
        Environment { more, outside, records: records.clone(), ..environment(&plan) };
    let mut peers = Peers::start(program, clock, &addresses, surroundings).await?;
    let setting = RunContext {
        client: Client::new(peers.addresses(), peers.token()),
        clock,
        seed: plan.seed,
        journal: journal.clone(),
        stop,
        enough: interrupt.enough,
        pages: Arc::default(),
        absence: Arc::default(),
        quiet: Arc::default(),
    };
    let others = Fixtures { servers, authority, guest, records };
    let work = execute(&plan, &mut peers, &setting, others);
    let worked = interrupt.at_once.run_until_cancelled(work).await;
    let result = worked.unwrap_or_else(|| Err(anyhow!("interrupted")));
    let mut history = std::mem::take(&mut *journal.open());
    history.outages = peers.outages().to_vec();
    let mut wrong = result
        .as_ref()
        .err()
        .map_or(Vec::new(), |error| vec![format!("the run was aborted: {error:#}")]);
    // Of a run that broke off before the load began there is nothing more to say.
    if result.is_ok() || history.operations.len() > documents::REGISTERS {
        wrong.extend(checker::check_all(&history));
    }
    if let Some(kept) = peers.end(!wrong.is_empty()).await {
        output::line(&format!("logs and stores of the peers are kept in {}", kept.display()));
    }
    print_verdict(&history, &wrong);
    save(history, &wrong, folder)?;
    Ok(wrong.is_empty())
}

/// The components of a run other than peers and clients.
struct Fixtures {
    /// What is behind the peers; it ends with this.
    servers: JoinSet<()>,
    authority: Option<Arc<Authority>>,
    /// Where the peer is that comes and goes.
    guest: Option<Address>,
    /// The directory of the DNS provider.
    records: Option<PathBuf>,
}

/// The part of the peers' environment that the plan alone decides.
fn environment(plan: &Plan) -> Environment {
    Environment {
        seed: plan.seed,
        links: plan.distance.links(plan.seed),
        clocks: plan.kinds().any(|kind| kind == Kind::Clock).then(clock::library).flatten(),
        disks: plan.disks(),
        floating: plan.has(Workload::Floating),
        http3: plan.has(Workload::Protocols),
        steering: plan.steers(),
        ..Environment::default()
    }
}

fn announce(plan: &Plan, program: &Path) {
    let faults: Vec<&str> = plan.faults.iter().map(|kind| kind.name()).collect();
    let text = format!("{} peers, {:?}, faults: {}", plan.peers, plan.length, faults.join(", "));
    output::line(&format!("seed {}, {text}, {}", plan.seed, program.display()));
}

/// The addresses of the peers and the guest, and their interfaces if they need any.
async fn network(
    plan: &Plan,
    clock: Clock,
    journal: &Arc<Journal>,
    servers: &mut JoinSet<()>,
) -> anyhow::Result<Vec<Address>> {
    if !plan.has(Workload::Floating) {
        return peers::addresses(plan.peers);
    }
    floating::prepare().await?;
    let addresses = peers::addresses(plan.peers)?;
    floating::start(&addresses, clock, journal.clone(), servers).await?;
    Ok(addresses)
}

async fn authority(plan: &Plan, addresses: &[Address]) -> anyhow::Result<Option<Arc<Authority>>> {
    if !plan.has(Workload::Certificates) {
        return Ok(None);
    }
    let secure = addresses.first().and_then(|address| address.secure.rsplit(':').next());
    let port = secure.and_then(|port| port.parse().ok()).context("a peer has no port for TLS")?;
    Ok(Some(Authority::start(port).await?))
}

/// Prints the verdict.
pub(crate) fn print_verdict(history: &History, wrong: &[String]) {
    let checker = |text: &String| text.split(':').next().map(ToOwned::to_owned);
    for own in wrong.chunk_by(|one, other| checker(one) == checker(other)) {
        for text in own.iter().take(SHOWN_MAX) {
            output::line(&format!("VIOLATION {text}"));
        }
        if own.len() > SHOWN_MAX {
            output::line(&format!("… and {} more", own.len() - SHOWN_MAX));
        }
    }
    for text in figures(history) {
        output::line(&text);
    }
    let verdict = if wrong.is_empty() { "all held" } else { "NOT all held" };
    output::line(&format!("seed {}: {verdict}", history.plan.seed));
}

/// Writes the report and the history.
pub(crate) fn save(history: History, wrong: &[String], folder: &Path) -> anyhow::Result<()> {
    let contents = report::page(&history, wrong);
    history.write(&folder.join("history.jsonl"))?;
    page::write(folder, &contents)
        .with_context(|| format!("writing the report into {}", folder.display()))?;
    output::line(&format!(
        "report: {}; history: history.jsonl in the same directory",
        folder.join("report.html").display()
    ));
    Ok(())
}

/// The run itself.
async fn execute(
    plan: &Plan,
    peers: &mut Peers,
    setting: &RunContext,
    mut others: Fixtures,
) -> anyhow::Result<()> {
    let RunContext { client, clock, .. } = setting;
    peers.wait_up().await?;
    wait_leader(client).await?;
    let servers = &mut others.servers;
    for peer in 0..plan.peers {
        servers.spawn(roles::record(peer, setting.clone()));
    }
    let homes = sessions::servers(servers).await?;
    let revision = client.status(0).await?.revision;
    set_up(plan, setting, &homes, servers).await?;
    let owned = if plan.has(Workload::Relays) {
        relays::set_up(servers, setting).await?
    } else {
        Vec::new()
    };
    let identity = if plan.has(Workload::Protocols) {
        Some(protocols::set_up(servers, setting).await?)
    } else {
        None
    };
    output::progress(clock.now(), "all peers follow one leader; the load begins");
    let mut load = Load::start(plan, setting, &homes, revision);
    relays::start(&owned, peers.network().processes(), &mut load.tasks, setting);
    if let Some(identity) = &identity {
        protocols::start(identity, &mut load.tasks, setting)?;
    }
    if plan.steers() {
        let guest = others.guest.clone().filter(|_| plan.has(Workload::Members));
        let all = peers.addresses().into_iter().chain(guest).collect();
        servers.spawn(steering::observe(all, others.records, setting.clone()));
        load.tasks.spawn(steering::operate(setting.clone()));
    }
    if plan.has(Workload::Reloads) {
        reloads::start(peers, &mut load.tasks, setting)?;
    }
    if let Some(authority) = &others.authority {
        load.tasks.spawn(certificates::run(authority.clone(), setting.clone()));
        load.tasks.spawn(certificates::watch(setting.clone()));
    }
    if plan.has(Workload::Members)
        && let Some(guest) = others.guest
    {
        load.tasks.spawn(members::run(peers.guest(guest)?, setting.clone()));
    }
    let authority = others.authority.as_deref();
    peers.pause(WARM_UP).await?;
    nemesis(plan, peers, setting, authority).await?;
    peers.wait_up().await?;
    let _quiet = setting.quiet.write().await;
    calm::run(peers, setting, authority).await?;
    if let Some(authority) = authority {
        output::progress(clock.now(), "waiting for certificate orders that a fault has delayed");
        certificates::await_orders(authority, setting).await?;
    }
    liveness::run(peers, setting, authority).await?;
    finish(plan, peers, &mut load, setting, authority).await
}

/// Ends the load, and records what the peers have before and after all of them are killed.
async fn finish(
    plan: &Plan,
    peers: &mut Peers,
    load: &mut Load,
    setting: &RunContext,
    authority: Option<&Authority>,
) -> anyhow::Result<()> {
    let RunContext { client, clock, journal, .. } = setting;
    load.end().await?;
    let before_restart = await_convergence(peers, client).await?;
    journal.open().before_restart = before_restart;
    if plan.has(Workload::SlowLimits) {
        slow_limits::crash_one(peers, setting).await?;
    }
    if plan.has(Workload::Budgets) {
        output::progress(clock.now(), "the last quotas are spent");
        budgets::spend_last(peers, setting).await?;
    }

    output::progress(clock.now(), "the load has ended; all peers are killed and started again");
    peers.kill(&(0..plan.peers).collect::<Vec<_>>()).await?;
    for peer in 0..plan.peers {
        peers.spawn(peer).await?;
    }
    peers.wait_up().await?;
    let ends = await_convergence(peers, client).await?;
    journal.open().ends = ends;
    load.end_watching().await?;
    last_reads(plan, setting).await?;
    if plan.has(Workload::Budgets) {
        budgets::spend_rest(setting).await?;
    }
    if let Some(authority) = authority {
        certificates::record_final_state(authority, setting).await?;
    }
    if plan.has(Workload::SlowLimits) {
        slow_limits::return_after_all(setting).await;
    }
    if plan.steers() {
        Box::pin(steering::force_takeovers(peers, setting)).await?;
    }
    output::progress(clock.now(), &journal.progress());
    damage::ensure_none_found(peers)
}

/// Stores what the load works on: the server, a router that stays, and each register, once.
async fn set_up(
    plan: &Plan,
    setting: &RunContext,
    homes: &[String],
    servers: &mut JoinSet<()>,
) -> anyhow::Result<()> {
    let client = &setting.client;
    let origin = server::start(servers, traffic::respond).await?;
    let service = json!({ "loadBalancer": { "servers": [{ "url": format!("http://{origin}") }] } });
    client.put(0, &format!("http/services/{}", client::SERVICE), &service).await?;
    client.put(1, "http/routers/traffic", &client::router(traffic::HOST, 1)).await?;
    let mut user = documents::User::new(documents::CLIENTS, setting.clone());
    for register in 0..documents::REGISTERS {
        let operation = user.write(register % plan.peers, register, Condition::Absent, true).await;
        if !matches!(operation.outcome, Outcome::Ok { .. }) {
            bail!("the first write to a register failed: {operation}");
        }
        setting.journal.open().operations.push(operation);
    }
    if plan.has(Workload::Limits) {
        limited::set_up(setting).await?;
    }
    if plan.has(Workload::SlowLimits) {
        slow_limits::set_up(setting).await?;
    }
    if plan.has(Workload::Sessions) {
        sessions::set_up(homes, setting).await?;
    }
    if plan.has(Workload::Budgets) {
        budgets::set_up(servers, setting).await?;
    }
    if plan.has(Workload::Reloads) {
        reloads::set_up(servers, setting).await?;
    }
    for guard in plan.workloads.iter().filter_map(|workload| workload.guard()) {
        guards::set_up(guard, servers, setting).await?;
    }
    for kind in plan.workloads.iter().filter_map(|workload| workload.revocation()) {
        revocations::set_up(kind, servers, setting).await?;
    }
    // Every peer answers requests to all of them before any are made.
    client.put(2, "http/routers/traffic", &client::router(traffic::HOST, 2)).await
}

async fn wait_leader(client: &Client) -> anyhow::Result<()> {
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    for peer in 0..client.peers.len() {
        loop {
            let status = client.status(peer).await;
            if status.as_ref().is_ok_and(|status| status.leader.is_some()) {
                break;
            }
            if Instant::now() > deadline {
                bail!(
                    "peer {} knows no leader after {CONVERGENCE_TIMEOUT:?}: {status:?}",
                    peer + 1
                );
            }
            sleep(CONVERGENCE_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Carries out the schedule until the length is reached.
async fn nemesis(
    plan: &Plan,
    peers: &mut Peers,
    setting: &RunContext,
    authority: Option<&Authority>,
) -> anyhow::Result<()> {
    let mut random = Random::new(plan.seed);
    let begin = Instant::now();
    for number in 1_usize.. {
        let goes_on = match plan.length {
            Length::Steps(steps) => number <= steps,
            Length::Minutes(minutes) => begin.elapsed() < Duration::from_mins(minutes),
        };
        if !goes_on || plan.faults.is_empty() || setting.enough.is_cancelled() {
            break;
        }
        if number > 1 && (number - 1).is_multiple_of(CALM_EVERY) {
            peers.wait_up().await?;
            let _quiet = setting.quiet.write().await;
            calm::run(peers, setting, authority).await?;
        }
        let step = Step::next(&mut random, &plan.faults, plan.peers);
        Box::pin(run_step(&step, number, peers, setting)).await?;
    }
    Ok(())
}

/// Injects and heals the faults of one step. Afterwards all peers run, but may not listen yet.
async fn run_step(
    step: &Step,
    number: usize,
    peers: &mut Peers,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let clock = setting.clock;
    // A peer that starts for the first time needs a disk that works.
    if !step.haste || step.has(Kind::Full) || step.has(Kind::IoError) {
        peers.wait_up().await?;
    }
    // A damaged peer and a dead guest are two of four voters, which only an operator can repair.
    let _guest_stays =
        if step.has(Kind::Damage) { Some(setting.absence.lock().await) } else { None };
    damage::ensure_none_found(peers)?;
    peers.pause(step.wait).await?;
    let leader = setting.client.leader().await;
    let mut lasting = Vec::new();
    for fault in &step.faults {
        let (from, calm) = (clock.now(), lasting.is_empty() && peers.all_up());
        let ActiveFault { peers: about, text, repair } =
            fault.begin(peers, &setting.client).await?;
        output::progress(clock.now(), &format!("{number}: {text}"));
        let leader_alone = fault.kind() == Kind::Kill
            && calm
            && step.faults.len() == 1
            && leader.is_some_and(|leader| about == [leader]);
        let fault = fault.kind().name().to_owned();
        let trouble = FaultPeriod { from, to: from, fault, peers: about, leader_alone, text };
        lasting.push((trouble, repair));
    }
    peers.pause(step.lasts).await?;
    lasting.sort_by_key(|(_, repair)| repair.awaits_recovery());
    for (mut trouble, repair) in lasting {
        let forgets = matches!(repair, Repair::PutBack(_));
        let _absent = if forgets { Some(setting.absence.lock().await) } else { None };
        repair.apply(peers, setting).await?;
        trouble.to = clock.now();
        setting.journal.open().troubles.push(trouble);
    }
    if number.is_multiple_of(10) {
        output::progress(clock.now(), &setting.journal.progress());
    }
    Ok(())
}

/// Waits until all peers report the same state, and returns their states even on timeout.
async fn await_convergence(peers: &mut Peers, client: &Client) -> anyhow::Result<Vec<FinalState>> {
    wait_leader(client).await?;
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        peers.poll()?;
        let mut ends = Vec::new();
        for peer in 0..peers.count() {
            let status = client.status(peer).await?;
            ends.push(FinalState { status, document: client.document(peer).await? });
        }
        if agreement::check(&ends).is_empty() || Instant::now() > deadline {
            return Ok(ends);
        }
        sleep(CONVERGENCE_POLL_INTERVAL).await;
    }
}

/// Reads everything once more through every peer.
async fn last_reads(plan: &Plan, setting: &RunContext) -> anyhow::Result<()> {
    let mut user = documents::User::new(documents::CLIENTS + 1, setting.clone());
    for register in 0..documents::REGISTERS {
        for peer in 0..plan.peers {
            let operation = user.read(peer, register).await;
            if operation.seen().is_none() {
                bail!("a register cannot be read at the end: {operation}");
            }
            setting.journal.open().operations.push(operation);
        }
    }
    for peer in 0..plan.peers {
        if plan.has(Workload::Sets) && !sets::read(peer, setting).await {
            bail!("the set cannot be read at the end through peer {}", peer + 1);
        }
        if plan.has(Workload::Changes) {
            let told = setting.client.changes(peer).await?;
            setting.journal.open().changes.add(peer, &told);
        }
    }
    Ok(())
}
