//! The control loop that keeps a peer's plan, the compiled configuration that handles requests, up to date. Whenever an
//! input changes, the [`PlanUpdater`] compiles a new plan on a blocking thread, swaps it in, and announces its
//! revision.
//!
//! The main input is the `stored` documents: the configuration of each provider, as the Raft log has committed it.
//! Every peer compiles them to the same plan, with three exceptions:
//!
//! - The [`Overlay`] has what this peer has read from the providers' sources while it could not follow the log. It
//!   takes the place of the stored documents of the same names. A *blank* peer, which has never had the cluster's
//!   complete state, serves nothing else.
//! - With `runsOn: eachPeer`, each peer merges the containers of all Docker hosts for itself, into its *Docker view*.
//! - After a crash while compiling, `CrashRecovery` may postpone compiling the stored documents. The last documents
//!   that compiled are then served as a fallback, and the plan is [`Stale`].

mod documents;
mod entrances;
mod last_good;
mod marker;
mod recovery;
mod retry;
mod stale;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Documents, Revision};
use pontoon_compile::{Compiled, HINTS_MAX, Settings, Sources, Status};
use pontoon_config::reason::Reason;
use pontoon_entrypoint::Gate;
use pontoon_http::outcomes;
use pontoon_plan::successors::Successors;
use pontoon_plan::{self as plan, Plan};
use pontoon_service::health::Checker;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use self::documents::{has_same_configuration, provider_documents};
use self::recovery::CrashRecovery;
use super::maintenance;
use super::servers::AppliedOverrides;
use crate::documents::Store;
use crate::monitoring::record_limits;
use crate::overlay::{Overlay, StoredAndOverlay};
use crate::providers::hosts;
use crate::tls::acme::ChallengeResponses;

pub use stale::Stale;

/// The longest wait for the requests that still use a replaced plan. If a request takes longer, the plan is freed when
/// that request ends.
const RETIRE_MAX: Duration = Duration::from_mins(1);
/// The time between two checks whether a replaced plan is still in use.
const RETIRE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two checks whether a static site's missing directory has been created. Only a warning depends on
/// it, because the site is served as soon as the directory exists.
const PATH_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a compilation waits for the overlay to be saved, in case the disk has stalled.
const SAVE_TIMEOUT: Duration = Duration::from_millis(200);

/// The plan that this peer serves, and what it was made from.
#[derive(Clone, Default)]
pub struct ActivePlan {
    /// The newest revision that has been handled. The plan is that of this revision, unless it is `stale`.
    pub revision: Revision,
    pub stale: Option<Stale>,
    pub compiled: Arc<Compiled>,
    pub sources: Arc<Sources>,
    /// Whether the plan contains documents of the cluster, and not only this peer's own containers.
    pub has_documents: bool,
    /// Whether the plan was made while this peer was blank, and so has only what it has read from its own sources.
    pub is_partial: bool,
    /// The overlay that the plan includes, and whether this peer follows the log.
    pub overlay: Overlay,
    /// The Docker view that the plan includes.
    pub hosts: Arc<hosts::View>,
    /// How long the compilation took.
    pub took: Duration,
    /// How many plans this process has activated. It is 0 while only the placeholder is served.
    pub plans: u64,
}

/// A handle for reading the active plan. Clones share it.
#[derive(Clone)]
pub struct PlanView {
    active: Arc<ArcSwap<ActivePlan>>,
    changed: watch::Receiver<Revision>,
}

impl PlanView {
    pub fn load(&self) -> Arc<ActivePlan> {
        self.active.load_full()
    }

    /// Returns a receiver that is notified whenever the active plan is updated.
    pub fn changed(&self) -> watch::Receiver<Revision> {
        self.changed.clone()
    }

    /// Waits for at most `limit` until the active plan includes `revision`, and returns whether it does.
    pub async fn reached(&self, revision: Revision, limit: Duration) -> bool {
        let mut changed = self.changed.clone();
        timeout(limit, changed.wait_for(|active| *active >= revision))
            .await
            .is_ok_and(|result| result.is_ok())
    }
}

/// The writing side of a [`PlanView`].
pub struct ViewWriter {
    active: Arc<ArcSwap<ActivePlan>>,
    changed: watch::Sender<Revision>,
}

/// Creates both sides of a view, with an empty plan.
pub fn view() -> (ViewWriter, PlanView) {
    let (changed, receiver) = watch::channel(Revision(0));
    let active = Arc::new(ArcSwap::from_pointee(ActivePlan::default()));
    (ViewWriter { active: active.clone(), changed }, PlanView { active, changed: receiver })
}

/// The handles through which the [`PlanUpdater`] delivers its results.
pub struct Outputs {
    /// The plan that requests use.
    pub plan: plan::Handle,
    /// The gate keeps entry points closed until this peer has something to serve on them.
    pub gate: Gate,
    /// The description of the active plan, for the API and other control loops.
    pub view_writer: ViewWriter,
    /// The responses to the challenges of certificate authorities.
    pub challenge_responses: ChallengeResponses,
}

/// The loop that follows the store, and activates plans.
pub struct PlanUpdater {
    store: Store,
    settings: Arc<Settings>,
    /// Delivers new settings after each reload of the startup configuration.
    reloads: watch::Receiver<Arc<Settings>>,
    plan: plan::Handle,
    gate: Gate,
    view: ViewWriter,
    challenge_responses: ChallengeResponses,
    tasks: Group,
    /// The documents from which the active plan was compiled: the stored ones, or the fallback after a crash.
    base_documents: Arc<Documents>,
    /// The compiler's input for the active plan: `base_documents`, normally with the overlay applied.
    compiler_input: Arc<Documents>,
    /// Gathers the inputs for the Docker view.
    docker_observer: hosts::Observer,
    /// The states that operators have set for single servers, as last applied to the plan.
    server_overrides: AppliedOverrides,
    /// The routers that operators have put into maintenance, as last passed to the compiler.
    maintenance: maintenance::Applied,
    /// Warns when the replicated records reach their limits.
    record_limit_warnings: record_limits::Warnings,
    /// The running health checks by their memory address, each with the token that stops it.
    checkers: HashMap<usize, (Arc<Checker>, CancellationToken)>,
    /// The problems of the previous plan, so that each is logged only once.
    logged_problems: HashSet<Reason>,
    /// Detects crashes during compilations, and postpones the next attempt after one. It is `None` without a cluster.
    recovery: Option<CrashRecovery>,
    /// When to compile the stored documents, if that is postponed after a crash.
    retry_at: Option<Instant>,
    /// The first compilation, if the start has not waited for it.
    first_compilation: Option<Compilation>,
}

/// The result of a compilation: the decoded sources, the plan with its report, and the merged Docker hosts.
type CompilerOutput = (Arc<Sources>, Arc<Compiled>, Arc<hosts::View>);

/// A compilation on a blocking thread.
struct Compilation {
    task: JoinHandle<CompilerOutput>,
    started: Instant,
    /// The documents that the log had when the compilation began.
    stored: Arc<Documents>,
    /// The documents being compiled: `stored`, or the last good ones.
    base_documents: Arc<Documents>,
    /// The compiler's input: `base_documents`, normally with the overlay applied.
    compiler_input: Arc<Documents>,
    overlay: Overlay,
    stale: Option<Stale>,
}

impl PlanUpdater {
    pub fn new(
        store: Store,
        mut reloads: watch::Receiver<Arc<Settings>>,
        outputs: Outputs,
        tasks: Group,
    ) -> Self {
        let Outputs { plan, gate, view_writer, challenge_responses } = outputs;
        let settings = reloads.borrow_and_update().clone();
        Self {
            store,
            settings,
            reloads,
            plan,
            gate,
            view: view_writer,
            challenge_responses,
            tasks,
            base_documents: Arc::default(),
            compiler_input: Arc::default(),
            docker_observer: hosts::Observer::default(),
            server_overrides: AppliedOverrides::default(),
            maintenance: maintenance::Applied::default(),
            record_limit_warnings: record_limits::Warnings::default(),
            checkers: HashMap::new(),
            logged_problems: HashSet::new(),
            recovery: None,
            retry_at: None,
            first_compilation: None,
        }
    }

    /// Compiles the first plan, before anything is served. It waits for at most `plan.startupTimeout`.
    pub async fn compile_first_plan(&mut self) {
        // Restore what the previous process has left in `dataDir`.
        maintenance::pending::start(&self.store, &self.tasks).await;
        self.docker_observer = hosts::Observer::open(&self.store, &self.tasks).await;
        self.recovery = CrashRecovery::open(self.store.replica(), &self.tasks).await;

        if let Some(mut compilation) = self.begin_compilation().await {
            match timeout_at(self.slow_deadline(&compilation), &mut compilation.task).await {
                Ok(result) => self.activate(compilation, result),
                // The process continues to start without the plan, and `run` waits for it.
                Err(_) => self.first_compilation = Some(compilation),
            }
        }

        // If there is no plan yet, serve a placeholder that responds with 503.
        let active = self.view.active.load_full();
        if active.plans == 0 {
            let compiled = Arc::new(stale::placeholder(&self.settings));
            self.plan.store(compiled.plan.clone());
            let stale = self.first_compilation.as_ref().map(|_| Stale::Compiling).or(active.stale);
            let is_partial = self.store.overlay().borrow().is_blank;
            self.announce(ActivePlan { stale, compiled, is_partial, ..ActivePlan::default() });
        }
    }

    /// Compiles and activates a plan after each relevant change, until the task group stops.
    pub async fn run(mut self) {
        let stop = self.tasks.stop_token();
        let mut revisions = self.store.watch();
        let mut plugins = self.settings.plugins.watch();
        let mut pending_maintenance = self.store.pending_maintenance().subscribe();
        let mut containers = self.store.own_containers().subscribe();
        let mut overlay = self.store.overlay().subscribe();
        let mut peers = self.store.cluster().map(Cluster::status_changes);
        if let Some(compilation) = self.first_compilation.take() {
            self.finish_compilation(compilation).await;
        }

        while !stop.is_cancelled() {
            revisions.borrow_and_update();
            let mut has_compiled = false;
            if let Some(compilation) = self.begin_compilation().await {
                self.finish_compilation(compilation).await;
                has_compiled = true;
            }

            // Wait for anything that may call for a new plan.
            let docker_view = self.view.active.load().hosts.clone();
            // `conflicts` is `None` unless this peer merges the Docker hosts for itself.
            let has_docker_view = docker_view.conflicts().is_some();
            // The Docker view needs polling in two cases. The first is after a compilation: the routers in maintenance
            // were looked up in the previous view, so the new view may require a second compilation. The second is
            // while a host is unreachable or an object's name is reserved, because the view then changes with time
            // alone.
            let needs_timer = has_docker_view
                && (has_compiled || self.docker_observer.may_change_with_time(&docker_view));
            let peers_changed = async { peers.as_mut()?.changed().await.ok() };
            let has_missing_paths = self.view.active.load().compiled.report.has_missing_paths();
            tokio::select! {
                () = stop.cancelled() => return,
                () = sleep(PATH_POLL_INTERVAL), if has_missing_paths => {}
                Ok(()) = containers.changed() => {}
                Ok(()) = overlay.changed() => {}
                () = sleep(hosts::POLL_INTERVAL), if needs_timer => {}
                Some(()) = peers_changed, if has_docker_view => {}
                changed = revisions.changed() => if changed.is_err() { return },
                Ok(()) = pending_maintenance.changed() => {}
                Ok(()) = plugins.changed() => {}
                Ok(()) = self.reloads.changed() => {}
                () = sleep_until(self.retry_at.unwrap_or_else(Instant::now)), if self.retry_at.is_some() => {}
            }
        }
    }

    /// Applies the changes that need no new plan, and starts a compilation if an input of the plan has changed. Returns
    /// `None` if the active plan stays.
    async fn begin_compilation(&mut self) -> Option<Compilation> {
        // During an upgrade, the recovery files belong to the next process once the data directory is released.
        self.recovery.take_if(|_| self.store.replica().is_released());

        // Take the newest settings, and carry over which routers are in maintenance.
        let settings = self.reloads.borrow_and_update().clone();
        settings.maintenance.store(self.settings.maintenance.load_full());
        self.settings = settings;
        let StoredAndOverlay { stored, overlay } = self.store.stored_and_overlay();

        // Update certificates, challenges and plugins before the revision is announced, because callers that wait for
        // the revision rely on them.
        if !self.store.index().is_current(self.store.replica()) {
            // `inventory` brings the index of the stored certificates up to date. That may take long, so it first runs
            // on a blocking thread. The call below is then quick.
            let store = self.store.clone();
            drop(tokio::task::spawn_blocking(move || store.inventory()).await);
        }
        self.challenge_responses.update_from(self.store.inventory().state());
        self.settings.plugins.catch_up();
        self.record_limit_warnings.warn_if_full(&self.store.replica().records());

        // After a crash, compiling the stored documents may be postponed. The last good ones are then compiled instead,
        // if any.
        let postponement = match &mut self.recovery {
            Some(recovery) => recovery.decide_postponement(&stored, &self.settings).await,
            None => None,
        };
        self.retry_at = postponement.as_ref().and_then(|postponement| postponement.retry_at);
        let stale = postponement.as_ref().map(|postponement| postponement.stale);
        let stored_with_overlay = overlay.applied_to(&stored);
        // The pair is `base_documents` and `compiler_input`. It is `None` if compiling is postponed and there is no
        // fallback.
        let to_compile = match postponement {
            None => Some((stored.clone(), stored_with_overlay.clone())),
            Some(postponement) => {
                postponement.fallback.map(|fallback| (fallback.clone(), fallback))
            }
        };

        // Keep the active plan unless one of its inputs has changed.
        let previous = self.view.active.load_full();
        let grace = self.settings.deletion_grace_period;
        let docker_inputs = self.docker_observer.inputs(&self.store, &stored_with_overlay, grace);
        // A fallback gets no Docker view, because the current containers may have caused the crash.
        let docker_inputs = if stale.is_none() { docker_inputs } else { None };
        let has_new_path = has_missing_path_appeared(&previous.compiled).await;
        let Some((base_documents, compiler_input)) =
            to_compile.filter(|(base_documents, compiler_input)| {
                // This call also passes the routers in maintenance to the settings, so it must come first. It returns
                // whether they may have changed.
                self.maintenance.apply_to_settings(&self.store, &self.settings, &previous.hosts)
                // No plan has been compiled yet.
                || previous.plans == 0
                || has_new_path
                // The Docker view is outdated.
                || !previous.hosts.is_current(docker_inputs.as_ref())
                // This peer has received the cluster's state since.
                || previous.is_partial != overlay.is_blank
                || !has_same_configuration(base_documents, &self.base_documents)
                || !has_same_configuration(compiler_input, &self.compiler_input)
                // A plugin has been loaded, or the startup configuration has been reloaded.
                || !previous.compiled.has_current_plugins(&self.settings)
                || !previous.compiled.has_current_settings(&self.settings)
            })
        else {
            self.keep_plan(&stored, overlay, stale);
            return None;
        };

        // Prepare for a crash: the overlay must be saved, and the next process must know what was being compiled.
        if !overlay.is_empty() {
            drop(timeout(SAVE_TIMEOUT, self.store.await_saved(&overlay)).await);
        }
        if let Some(recovery) = &mut self.recovery {
            let is_slow = false;
            recovery.mark_compiling(&base_documents, is_slow).await;
        }

        let settings = self.settings.clone();
        let old = self.compiler_input.clone();
        let new = compiler_input.clone();
        let started = Instant::now();
        let task = tokio::task::spawn_blocking(move || {
            documents::compile_documents(&previous, [&old, &new], docker_inputs, &settings)
        });
        Some(Compilation { task, started, stored, base_documents, compiler_input, overlay, stale })
    }

    /// Keeps the active plan, but applies new server states to it and announces the new revision.
    fn keep_plan(&mut self, stored: &Arc<Documents>, overlay: Overlay, stale: Option<Stale>) {
        let previous = self.view.active.load_full();
        if self.server_overrides.differs(stored) {
            self.server_overrides.enforce(stored, &previous.compiled.report, &previous.hosts);
        }

        // If the stored documents match the active plan again, for example because the fatal change was undone, that
        // may end the recovery from a crash.
        if stale.is_none()
            && let Some(recovery) =
                self.recovery.as_mut().filter(|recovery| recovery.is_recovering())
        {
            recovery.mark_compiled(stored);
        }
        let revision = stored.revision.max(previous.revision);

        // Announce if anything has changed. A blank peer always announces: its `stored` documents are empty, so
        // `revision` does not show that it has applied more of the log, which `announce` must report.
        if (revision, stale) != (previous.revision, previous.stale)
            || overlay != previous.overlay
            || overlay.is_blank
        {
            self.announce(ActivePlan { revision, stale, overlay, ..ActivePlan::clone(&previous) });
        }
    }

    /// Returns the time from which on `compilation` counts as slow.
    fn slow_deadline(&self, compilation: &Compilation) -> Instant {
        compilation.started + self.settings.startup_timeout
    }

    /// Waits for `compilation` and activates its plan. If it is slow, or interrupted by a shutdown, that is recorded
    /// for the next process.
    async fn finish_compilation(&mut self, mut compilation: Compilation) {
        let stop = self.tasks.stop_token();
        let slow_deadline = self.slow_deadline(&compilation);
        let mut is_slow = false;
        loop {
            tokio::select! {
                result = &mut compilation.task => return self.activate(compilation, result),
                () = sleep_until(slow_deadline), if !is_slow => is_slow = true,
                () = stop.cancelled() => break,
            }
            if let Some(recovery) = &mut self.recovery {
                recovery.mark_compiling(&compilation.base_documents, is_slow).await;
            }
        }
        if let Some(recovery) = &self.recovery {
            recovery.mark_interrupted(&compilation.base_documents, is_slow);
        }
    }

    /// Makes the result of a compilation the active plan.
    fn activate(&mut self, compilation: Compilation, result: Result<CompilerOutput, JoinError>) {
        let Compilation { started, stored, base_documents, compiler_input, overlay, stale, .. } =
            compilation;
        let (sources, compiled, hosts) = match result {
            Ok(done) => done,
            Err(error) => {
                error!(%error, "compiling the configuration failed; the last plan stays active");
                return;
            }
        };

        // Prepare the new plan before it gets requests.
        let took = started.elapsed();
        let previous = self.view.active.load_full();
        self.server_overrides.enforce(&stored, &compiled.report, &hosts);
        // Save which Docker routers have lost their rule to another application, so that a restart keeps that.
        self.docker_observer.save_displaced_routers(&hosts);
        // `outcomes` records how requests to each object have ended. Forget the records of replaced objects before the
        // swap, because the new objects report under the same names once they get requests.
        outcomes::forget(|subject| previous.compiled.is_replaced_in(&compiled, subject));
        // With `successorTimeout`, requests wait for a container that is being recreated. For that, the new plan must
        // know which containers' routers the previous plan had.
        if let Some(limits) = self.settings.successors {
            let plan = &compiled.plan;
            let sites = compiled.container_sites();
            plan.successors.get_or_init(|| {
                Successors::new(limits, sites, plan, &previous.compiled.plan, Instant::now())
            });
        }

        // Swap the plans. From here on, new requests use the new one.
        self.plan.store(compiled.plan.clone());
        self.tasks.spawn(free_when_unused(previous.compiled.plan.clone()));
        self.update_health_checks(&compiled.checkers);
        self.log_activation(&compiled, base_documents.revision, took);
        if let Some(recovery) = &mut self.recovery {
            recovery.mark_compiled(&base_documents);
        }

        let has_documents = provider_documents(&base_documents).next().is_some();
        self.base_documents = base_documents;
        self.compiler_input = compiler_input;
        let revision = stored.revision;
        let plans = previous.plans + 1;
        self.announce(ActivePlan {
            revision,
            stale,
            compiled,
            sources,
            has_documents,
            is_partial: overlay.is_blank,
            overlay,
            hosts,
            took,
            plans,
        });
    }

    /// Stores `active` in the view, opens the entry points, and reports the plan to the other peers. Its revision and
    /// digest are always reported together.
    fn announce(&self, mut active: ActivePlan) {
        // A peer counts as ready once `active.revision` is the newest revision. A stale peer without any documents to
        // serve must not count as ready, so its revision is set back to that of the last compiled documents.
        if active.stale.is_some() && !active.has_documents {
            active.revision = self.base_documents.revision;
        }

        // Log when the plan becomes stale, or current again.
        match active.stale {
            unchanged if unchanged == self.view.active.load().stale => {}
            Some(stale) => {
                error!(reason = %stale, remedy = stale.remedy(), "this peer does not serve the current configuration");
            }
            None => info!("this peer serves the current configuration again"),
        }

        // Choose the revision to announce. Callers wait for it to know that their write is served, so it must not claim
        // too much. Other peers read the value 0 as the revision that this peer has applied from the log. So a plan
        // that has nothing from the log announces 1, the lowest value that they take literally.
        let revision = if active.stale.is_some() {
            // A stale plan has only the revision of the documents from which it was compiled.
            self.base_documents.revision.max(Revision(1))
        } else if active.is_partial {
            // A partial plan has nothing from the log. The value is 0 only while nothing is applied either.
            self.store.documents().revision.min(Revision(1))
        } else {
            active.revision
        };

        // Let the providers know whether the last good documents are served. A first compilation that is merely slow
        // does not count, because its routes are about to be served.
        let is_recovering = self.recovery.as_ref().is_some_and(CrashRecovery::is_recovering);
        let has_fallback = is_recovering && active.stale != Some(Stale::Compiling);
        self.store.set_fallback(has_fallback.then(|| self.base_documents.clone()));

        // Peers compare digests to detect that their plans differ. A partial plan, or one with documents from the
        // overlay, differs on purpose, and so has an empty digest.
        let is_comparable = !active.is_partial && active.overlay.providers().next().is_none();
        let digest = if is_comparable {
            documents::digest(&active.compiled, &self.base_documents)
        } else {
            String::new()
        };

        // Open the ports first, so that a client that sees this peer ready can connect. A new partial plan opens only
        // the entry points on which it has something to serve.
        if !active.is_partial {
            self.gate.open_all();
        } else if !Arc::ptr_eq(&active.compiled, &self.view.active.load().compiled) {
            self.gate.open(entrances::usable_entry_points(&active.compiled, &self.settings));
        }
        self.view.active.store(Arc::new(active));
        if let Some(cluster) = self.store.cluster() {
            cluster.update_own_report(|report| {
                report.plan_revision = revision;
                report.plan_digest = digest;
            });
        }
        self.view.changed.send_replace(revision);
    }

    /// Starts the health checks that are new in `checkers`, and stops those that it no longer has.
    fn update_health_checks(&mut self, checkers: &[Arc<Checker>]) {
        let mut running = std::mem::take(&mut self.checkers);
        for checker in checkers {
            let address = Arc::as_ptr(checker) as usize;
            let entry = running.remove(&address).unwrap_or_else(|| {
                let stop = self.tasks.stop_token().child_token();
                self.tasks.spawn(checker.clone().run(stop.clone()));
                (checker.clone(), stop)
            });
            self.checkers.insert(address, entry);
        }
        for (_, stop) in running.into_values() {
            stop.cancel();
        }
    }

    /// Logs one line for the plan, and one for each configuration problem that the previous plan did not have.
    fn log_activation(&mut self, compiled: &Compiled, revision: Revision, took: Duration) {
        let report = &compiled.report;
        info!(
            revision = revision.0,
            objects = report.objects(),
            disabled = report.disabled(),
            ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            "plan applied"
        );

        // Collect all problems: general ones, those of HTTP routers, and those of TCP and UDP objects (`streams`).
        // `reworded` gives a `Reason` a new text.
        let mut lines: HashSet<Reason> =
            report.problems.iter().map(|line| line.as_str().into()).collect();
        for (name, router) in report.faulty.iter() {
            let errors = Reason::all(&router.errors);
            lines.insert(errors.reworded(match router.status {
                Status::Disabled => format!("router {name} is disabled: {errors}"),
                Status::Warning | Status::Enabled => {
                    format!("router {name} has a warning: {errors}")
                }
            }));
        }
        let faults = report.streams.faults();
        let faults =
            faults.map(|(status, fault)| fault.reworded(format!("{fault} ({})", status.as_str())));
        lines.extend(faults);

        // Log the new problems. Finding a similar name is expensive, so only the first ones get such a hint.
        for (index, line) in lines.difference(&self.logged_problems).enumerate() {
            let hint = if index < HINTS_MAX { compiled.hint(line) } else { None };
            let hint = hint.map_or_default(|known| format!("; did you mean `{known}`?"));
            error!("{line}{hint}");
        }
        self.logged_problems = lines;
    }
}

/// Whether a file or directory has appeared that a service of `compiled` warns about as missing.
async fn has_missing_path_appeared(compiled: &Arc<Compiled>) -> bool {
    if !compiled.report.has_missing_paths() {
        return false;
    }
    let report = compiled.report.clone();
    let check =
        tokio::task::spawn_blocking(move || report.services_with_new_paths().next().is_some());
    check.await.unwrap_or(false)
}

/// Holds a replaced plan until no request uses it, and then frees it on a blocking thread. Otherwise the last request
/// would have to free it, which would delay the other requests on its thread.
async fn free_when_unused(plan: Arc<Plan>) {
    let end = Instant::now() + RETIRE_MAX;
    // Besides requests, the previous `ActivePlan` held the plan until a moment ago.
    while Arc::strong_count(&plan) > 1 && Instant::now() < end {
        sleep(RETIRE_POLL_INTERVAL).await;
    }
    drop(tokio::task::spawn_blocking(move || drop(plan)).await);
}
