//! Wiring: builds each part, hands out handles, start and shutdown order.

pub(crate) mod address_records;
pub(crate) mod allocator;
mod causes;
mod certificate_files;
mod components;
mod control_plane;
#[cfg(feature = "adapters")]
mod crowdsec;
mod features;
pub(crate) mod handover;
mod leader_work;
mod limits;
pub(crate) mod liveness;
mod local_ca;
mod noop;
pub(crate) mod omitted;
mod ports;
mod presence;
mod quic_forwarding;
mod quic_resets;
mod relay;
mod running;
mod services;
mod settings;
mod shutdown;
pub(crate) mod socket;
mod sources;
pub(crate) mod startup_file;
pub(crate) mod systemd;
pub(crate) mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use pontoon_api::ping::Draining;
use pontoon_api::{Reloader, calls};
use pontoon_base::cores::Cores;
use pontoon_base::task::Group;
use pontoon_compile::{Compiled, Settings};
use pontoon_control as control;
use pontoon_control::documents::Store;
use pontoon_control::monitoring::metrics::MetricsSource;
use pontoon_control::overlay::{self, Overlay};
use pontoon_control::plan::follow::{self, PlanUpdater};
use pontoon_control::tls::acme::ChallengeResponses;
use pontoon_control::tls::{ocsp, tickets};
use pontoon_entrypoint::{self as entrypoint, EntryPoints};
use pontoon_observe::{self as observe, Observers};
use pontoon_presence::helper::Helper;
use pontoon_provider::Entries;
use pontoon_provider::file::FileProvider;
use pontoon_replica::sessions::Sessions;
use pontoon_startup::{self as startup, Loaded, Startup};
use pontoon_upstream as upstream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::app::systemd::Manager;
use components::{Base, Components};
use features::Features;
use handover::{Handover, Inherited, MainRole, Predecessor};
use ports::Ports;
use running::Running;
use shutdown::{ShutdownTriggers, leave, serve_until, watch_signals};
use startup_file::Source;

pub(crate) use causes::with_causes;
pub(crate) use services::names_of_internal_services;

pub(crate) use settings::{settings, unread_authorities};

pub(crate) use sources::providers;

/// Threads of the control plane: Raft has its own, requests never run here.
const CONTROL_THREADS: usize = 2;
/// Longest wait for the control plane's tasks at the end.
const CONTROL_GRACE: Duration = Duration::from_secs(5);

/// Longest wait for a provider's first document before a peer that is alone, or cannot use its store, begins to accept.
const FIRST_DOCUMENT_MAX: Duration = Duration::from_secs(2);
/// For at least this long, a peer without the cluster's state ignores visitors instead of refusing them.
const JOIN_TIME: Duration = Duration::from_secs(5);

/// What is run.
pub(crate) struct Start<'a> {
    pub(crate) loaded: Loaded,
    /// Present if an upgrade has started this process.
    pub(crate) inherited: Option<Inherited>,
    /// The flags from which a reload loads it again; `None` where a command has generated it.
    pub(crate) arguments: Option<&'a [String]>,
    /// Dynamic configuration that came with the command, in the place of files.
    pub(crate) routes: Option<Entries>,
    /// Called once all is served.
    pub(crate) started: &'a dyn Fn(&Started<'_>),
}

/// What is served from now on.
pub(crate) struct Started<'a> {
    pub(crate) startup: &'a Startup,
    /// Name and bound address of each entry point.
    pub(crate) addresses: &'a [(String, String)],
    pub(crate) compiled: &'a Compiled,
}

/// Runs the proxy until it is told to end.
pub(crate) fn run(mut start: Start<'_>) -> Result<()> {
    let helper = match &mut start.inherited {
        Some(inherited) => inherited.adopt_helper(&start.loaded.startup)?,
        None => presence::spawn_helper(&start.loaded.startup)?,
    };
    allocator::keep();
    let options = start.loaded.startup.log.clone().unwrap_or_default();
    let log = observe::log::init(&options, upstream::collector)?;
    let result = run_logged(start, log.clone(), helper);
    log.flush();
    result
}

fn run_logged(start: Start<'_>, log: observe::log::Handle, helper: Option<Helper>) -> Result<()> {
    let observers = Arc::new(Observers::new(upstream::collector)?);
    let control = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CONTROL_THREADS)
        .thread_name("control")
        .on_thread_park(allocator::release_thread_cache)
        .enable_all()
        .build()
        .context("starting the control plane's runtime")?;
    let cores = Cores::start().context("starting the data plane's runtimes")?;
    for core in cores.handles() {
        // It ends with its core, after the last connection.
        Group::new(core.clone()).spawn(pontoon_http::batch::run());
    }
    let result = control.block_on(Box::pin(serve(start, &cores, log, observers.clone(), helper)));
    cores.end();
    observers.shutdown();
    control.shutdown_timeout(CONTROL_GRACE);
    result
}

async fn serve(
    Start { loaded, inherited, arguments, routes, started }: Start<'_>,
    cores: &Cores,
    log: observe::log::Handle,
    observers: Arc<Observers>,
    helper: Option<Helper>,
) -> Result<()> {
    let ends = watch_signals(&loaded.startup)?;
    let tasks = Group::new(tokio::runtime::Handle::current());
    log_startup(&loaded);
    let (startup, origin) = (Arc::new(loaded.startup.clone()), loaded.origin.clone());
    let source = arguments.map(|it| Source { arguments: it.to_vec(), origin: origin.clone() });
    let (applied, current) = watch::channel(startup.clone());
    let (draining, entry_points) = (Draining::default(), EntryPoints::default());
    let (store, mut predecessor) =
        Box::pin(store(&startup, routes.as_ref(), inherited, &tasks)).await?;
    let (view_writer, view) = follow::view();
    relay::start(&startup, &store, cores);
    let readiness = control_plane::readiness(&store, &draining, &view);
    let (presence, mut steering) = presence::start(&startup, &store, &readiness, helper)?;
    let features = Features::new(&startup, presence.clone());
    let (reloader, reloads) = Reloader::channel();
    let inputs = control_plane::Inputs {
        startup: &current,
        origin,
        reloader,
        listening: entry_points.listening(),
        observers: &observers,
        features: &features,
    };
    let plane = Box::pin(control_plane::start(inputs, &store, readiness, &tasks)).await?;
    if let Some(source) = &source {
        source.watch(&plane, &tasks);
    }
    let base = Base { startup: applied, plane, features, observers, log, tasks: tasks.clone() };
    let mut components = Components::new(base)?;
    let takeover = predecessor.as_mut().map(|it| (it, &loaded));
    let ports = start_serving(&mut components, entry_points, view_writer, cores, takeover);
    let ports = Box::pin(ports).await;
    if ports.is_err() && predecessor.is_some() {
        // Peers retry their waiting connections when the workers end, and those must reach the old process.
        Box::pin(store.replica().release()).await;
    }
    let ports = ports?;
    handover::start_steering(steering.as_mut(), predecessor.as_mut()).await;
    let (main_tasks, (upgrades, requests)) =
        (Group::new(tokio::runtime::Handle::current()), tokio::sync::mpsc::channel(1));
    socket::serve(components.commands.subscribe(), upgrades, &main_tasks, &tasks);
    let addresses = addresses(&ports);
    write_ready_file(&addresses)?;
    started(&Started { startup: &startup, addresses: &addresses, compiled: &view.load().compiled });
    let manager = announce(cores, &main_tasks, &draining);
    if let Some(predecessor) = &mut predecessor {
        predecessor.finish(&startup, routes.is_some(), &store, &tasks).await;
    }
    let role = MainRole {
        manager: manager.clone(),
        tasks: main_tasks,
        presence: presence.clone(),
        steering,
    };
    let handover = Handover::new(role, predecessor, requests);
    let leaving = components.leaving.clone();
    let running = Running { components, ports, source, reloads };
    let told =
        ShutdownTriggers { ends, leaving, cluster: startup.cluster.clone(), presence, handover };
    Box::pin(serve_until(told, running, || leave(&manager, &draining, &store), &tasks, &store))
        .await
}

/// Applies the first configuration: binds all ports, compiles what the store holds, starts the providers, and then accepts.
async fn start_serving<'a>(
    components: &mut Components,
    entry_points: EntryPoints,
    view_writer: follow::ViewWriter,
    cores: &'a Cores,
    mut takeover: Option<(&mut Predecessor, &Loaded)>,
) -> Result<Ports<'a>> {
    let startup = components.startup();
    let prepared = components.prepare(startup.clone())?;
    close_gate_if_blank(components);
    let bound = entry_points.prepare(&startup.entry_points, &prepared.shared)?;
    entrypoint::warn_unused_sockets();
    let resolvers = components.commit(prepared);
    components.resolvers.commit(resolvers).await;
    let Base { plane, tasks, .. } = &components.base;
    let (store, view) = (&plane.store, &plane.readiness.view);
    control::plan::own_ports::start(&startup, store.cluster(), view, tasks);
    let settings = components.settings.borrow().clone();
    start_observers(components, &settings);
    follow_identity(&startup, &settings, tasks);
    share_sessions(&startup, store, &settings.sessions, tasks).await;
    let challenge_responses = ChallengeResponses::new(components.challenges.clone());
    let gate = components.gate().clone();
    let outputs =
        follow::Outputs { plan: components.plan.clone(), gate, view_writer, challenge_responses };
    let settings = components.settings.subscribe();
    tasks.spawn(control::plan::advice::log(view.clone(), settings.clone(), tasks.stop_token()));
    let mut plan_updater = PlanUpdater::new(store.clone(), settings, outputs, tasks.clone());
    // What the store holds is served before a leader is known.
    plan_updater.compile_first_plan().await;
    tasks.spawn(plan_updater.run());
    if let Some((predecessor, loaded)) = &mut takeover {
        predecessor.compare_routes(components, loaded).await?;
    }
    relay::serve(view, tasks);
    let providers = start_control_loops(components);
    if view.load().overlay.is_detached() {
        wait_for_own_sources(view, &providers).await;
    } else if startup.cluster.as_ref().is_none_or(startup::Cluster::is_alone) {
        wait_for_providers(store, view, &providers).await;
        components.resolvers.await_local_certificates().await;
    }
    let mut ports =
        Ports::new(cores, bound.shared().clone(), view.clone(), tasks.clone(), entry_points);
    if let Some((predecessor, _)) = takeover {
        predecessor.await_turn(&plane.readiness).await?;
    }
    ports.commit(bound).await?;
    Ok(ports)
}

/// Keeps visitors from a peer that has never had the cluster's state. Its plans open the gate again.
fn close_gate_if_blank(components: &Components) {
    let mut overlay = components.base.plane.store.overlay().subscribe();
    if !overlay.borrow().is_blank {
        return;
    }
    let gate = components.gate().clone();
    gate.close_and_drop_syns();
    components.base.tasks.spawn_until_stopped(async move {
        tokio::time::sleep(JOIN_TIME).await;
        drop(overlay.wait_for(Overlay::is_detached).await);
        gate.refuse_connections();
    });
}

/// Starts what looks after logs, metrics, problems and free memory.
fn start_observers(components: &Components, settings: &Settings) {
    let Base { plane, observers, log, tasks, .. } = &components.base;
    local_ca::add_problems(plane, &components.resolvers);
    plane.diagnosis.start(plane, components.api_settings.clone(), tasks);
    let (features, diagnosis) = (plane.features.all.clone(), plane.diagnosis.clone());
    let families = move || {
        features
            .iter()
            .flat_map(|feature| feature.metrics())
            .chain(diagnosis.metrics())
            .chain(entrypoint::dropped_datagrams())
            .collect()
    };
    let (view, weak) = (&plane.readiness.view, Arc::downgrade(observers));
    observers.connect(Arc::new(MetricsSource {
        view: view.clone(),
        store: plane.store.clone(),
        limits: settings.limits.clone(),
        peer_problems: plane.peer_problems.clone(),
        families: Box::new(families),
        sessions: settings.sessions.clone(),
        resolvers: components.resolvers.clone(),
        dropped_lines: Box::new(move || weak.upgrade()?.dropped_lines()),
    }));
    observers.start(log, tasks);
    tasks.spawn(allocator::run(tasks.stop_token()));
    tasks.spawn(report_plans(observers.clone(), view.clone(), tasks.stop_token()));
}

/// Starts certificates, providers, the leader's duties and the reports to other peers. Returns the names of the providers.
fn start_control_loops(components: &Components) -> Vec<&'static str> {
    let Base { startup, plane, features, tasks, .. } = &components.base;
    let (store, view) = (&plane.store, &plane.readiness.view);
    tasks.spawn(ocsp::staple(startup.subscribe(), store.clone(), view.clone(), tasks.stop_token()));
    tasks.spawn(tickets::follow(store.clone(), tasks.stop_token()));
    if let Some(cluster) = store.cluster().cloned() {
        let readiness = plane.readiness.clone();
        let ready = move || readiness.check().is_ok();
        tasks.spawn(control::membership::cluster::report(
            cluster,
            view.clone(),
            ready,
            tasks.clone(),
        ));
    }
    certificate_files::start(components);
    let mut dependencies = features.dependencies.clone();
    dependencies.push(components.resolvers.clone());
    components.work.start(dependencies, tasks)
}

/// Where documents are kept: with `routes`, where those came with the command.
async fn store(
    startup: &Startup,
    routes: Option<&Entries>,
    inherited: Option<Inherited>,
    tasks: &Group,
) -> Result<(Store, Option<Predecessor>)> {
    let (store, predecessor) = match (inherited, &startup.cluster) {
        (Some(inherited), _) => {
            let (store, predecessor) = inherited.open_store(startup, tasks).await?;
            (store, Some(predecessor))
        }
        (None, Some(options)) => {
            (control::membership::cluster::start(options, None).await?.into(), None)
        }
        (None, None) => (Store::alone(), None),
    };
    if let Some(options) = &startup.cluster {
        overlay::open(&store, options, tasks).await;
    }
    if let Some(routes) = routes {
        store.replace("file", routes).await?;
    }
    Ok((store, predecessor))
}

/// Tells the service manager that all is ready, and from then on that all cores go on; health checks, too, if they ask.
fn announce(cores: &Cores, tasks: &Group, draining: &Draining) -> Arc<Manager> {
    let manager = Arc::new(Manager::from_environment());
    manager.ready();
    let told = manager.clone();
    let (handles, stop) = (cores.handles().cloned().collect(), tasks.stop_token());
    tasks.spawn(async move { told.keep_alive(handles, stop).await });
    let draining = draining.clone();
    let answers = liveness::serve(
        cores.handles().cloned().collect(),
        move || draining.has_begun(),
        tasks.stop_token(),
    );
    tasks.spawn(answers);
    manager
}

/// Says where the startup configuration comes from and what of it is wrong or not built; the rest of it is followed.
fn log_startup(loaded: &Loaded) {
    info!(from = %loaded.origin, "startup configuration loaded");
    for line in &loaded.deprecated {
        warn!("{line}");
    }
    // An operator must know that an option does nothing, whatever the level of the log.
    for found in loaded.warnings.iter().chain(&loaded.unserved) {
        error!("{}", found.line());
    }
    for line in startup::not_built(&loaded.startup) {
        error!("unsupported option, ignored: {line}");
    }
}

/// Name and bound address of each.
fn addresses(ports: &Ports<'_>) -> Vec<(String, String)> {
    let listening = ports.configured.listening();
    listening.borrow().iter().map(|(name, address)| (name.clone(), address.to_string())).collect()
}

/// With `spiffe`: learns who we are.
fn follow_identity(startup: &Startup, settings: &Settings, tasks: &Group) {
    if let (Some(identity), Some(spiffe)) = (&settings.identity, &startup.spiffe) {
        let address = spiffe.workload_api_addr.clone();
        tasks.spawn(identity.clone().run(address, tasks.stop_token()));
    }
}

/// Entry points on which authorities look for answers to HTTP-01.
fn http_challenges(startup: &Startup) -> BTreeSet<String> {
    let acme = startup.certificates_resolvers.values().filter_map(|one| one.acme.as_ref());
    let challenges = acme.filter_map(|acme| acme.http_challenge.as_ref());
    let names = challenges.map(|challenge| challenge.entry_point.clone());
    names.filter(|name| !name.is_empty()).collect()
}

/// A peer alone has nothing before its providers have spoken: clients would get 404 for a moment.
async fn wait_for_providers(store: &Store, view: &follow::PlanView, providers: &[&str]) {
    let all_in_force = async {
        let mut applied = store.watch();
        loop {
            applied.borrow_and_update();
            let now = store.documents();
            if providers.iter().all(|name| now.documents.contains_key(*name)) {
                view.reached(now.revision, FIRST_DOCUMENT_MAX).await;
                return;
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    };
    // One that hears nothing of its source must not keep the others waiting.
    drop(tokio::time::timeout(FIRST_DOCUMENT_MAX, all_in_force).await);
}

/// A peer that cannot write to its disk may have served guards that only its sources still have.
async fn wait_for_own_sources(view: &follow::PlanView, providers: &[&str]) {
    let mut plans = view.changed();
    let has_read_all = plans.wait_for(|_| {
        let overlay = &view.load().overlay;
        !overlay.is_detached() || providers.iter().all(|name| overlay.has_read(name))
    });
    drop(tokio::time::timeout(FIRST_DOCUMENT_MAX, has_read_all).await);
}

/// Tells metrics of each plan, so that series of vanished objects end.
async fn report_plans(observers: Arc<Observers>, view: follow::PlanView, stop: CancellationToken) {
    let mut changed = view.changed();
    let mut plans = 0;
    loop {
        changed.borrow_and_update();
        let now = view.load();
        if now.plans != plans {
            plans = now.plans;
            observers.plan_applied();
        }
        match stop.run_until_cancelled(changed.changed()).await {
            Some(Ok(())) => {}
            _ => return,
        }
    }
}

/// The files that the file provider would read, and what it cannot read.
pub(crate) fn files_of(
    options: &pontoon_provider::file::options::File,
) -> (Vec<std::path::PathBuf>, Vec<String>) {
    let found = FileProvider::new(options, startup::unknown).and_then(|provider| provider.files());
    let (files, problems) = found.unwrap_or_else(|error| (Vec::new(), vec![error.to_string()]));
    (files, problems.iter().map(|problem| format!("providers.file: {problem}")).collect())
}

/// What a start would be refused for, although the configuration can be read: addresses that are none, and files for
/// the API and the cluster that cannot be used. A line of the token file with a mistake is among them, although a start
/// goes on without it. Takes no port.
pub(crate) fn startup_errors(startup: &Startup) -> Vec<String> {
    let entry_points = startup.entry_points.iter();
    let wrong = entry_points.filter_map(|(name, options)| entrypoint::check(name, options).err());
    let mut found: Vec<String> = wrong.map(|error| error.to_string()).collect();
    let tokens = startup.api.as_ref().map_or_default(|api| api.token_file.as_str());
    if !tokens.is_empty()
        && let Err(error) = calls::check_tokens(tokens.as_ref())
    {
        found.push(format!("{:#}", anyhow::Error::from(error)));
    }
    if let Some(cluster) = &startup.cluster
        && let Err(error) = control::membership::cluster::secrets(cluster)
    {
        found.push(error.to_string());
    }
    found.extend(Features::new(startup, None).check(startup));
    found.extend(services::login_roles(startup).err().map(|error| error.to_string()));
    found
}

/// True for a file that holds startup configuration, not only dynamic.
pub(crate) fn has_startup_options(startup: &Startup) -> bool {
    let mut nothing = Startup::default();
    nothing.entry_points.clone_from(&startup.entry_points);
    startup.entry_points.keys().any(|name| name != "http") || *startup != nothing
}

/// `api.basePath`; empty without an API.
fn api_base_path(startup: &Startup) -> String {
    startup.api.as_ref().map_or_default(|api| base_path(&api.base_path))
}

/// Without a slash at its end.
fn base_path(path: &str) -> String {
    path.trim_end_matches('/').to_owned()
}

/// Learned sessions, between requests and the other peers.
async fn share_sessions(startup: &Startup, store: &Store, sessions: &Sessions, tasks: &Group) {
    let interval = startup.cluster.clone().unwrap_or_default().sync_interval.into();
    control::sessions::start(store, sessions, interval, tasks).await;
}

/// Writes the bound addresses, `NAME ADDRESS` a line, to the file that the environment names.
fn write_ready_file(addresses: &[(String, String)]) -> Result<()> {
    let Some(path) = std::env::var_os("PONTOON_READY_FILE") else { return Ok(()) };
    let lines: Vec<String> =
        addresses.iter().map(|(name, address)| format!("{name} {address}")).collect();
    // A reader never sees half of it.
    let path = std::path::PathBuf::from(path);
    let new = path.with_extension("new");
    std::fs::write(&new, lines.join("\n") + "\n")
        .and_then(|()| std::fs::rename(&new, &path))
        .with_context(|| format!("writing {}", path.display()))
}
