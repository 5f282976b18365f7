//! Compiles the committed documents and activates the plan. It is identical on every peer, apart from its own containers and overlay.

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

use self::documents::{configuration, same};
use self::recovery::Recovery;
use super::maintenance;
use super::servers::AppliedOverrides;
use crate::documents::Store;
use crate::monitoring::record_limits;
use crate::overlay::{Overlay, Served};
use crate::providers::hosts;
use crate::tls::acme::ChallengeResponses;

pub use stale::Stale;

/// Longest wait for requests to end that began under an older plan; those that take longer pay for it themselves.
const RETIRE_MAX: Duration = Duration::from_mins(1);
const RETIRE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a stalled disk may delay a plan with local documents.
const SAVE_TIMEOUT: Duration = Duration::from_millis(200);

/// What is in force on this peer.
#[derive(Clone, Default)]
pub struct ActivePlan {
    /// The newest revision that has been handled. The plan is that of this revision, unless it is `stale`.
    pub revision: Revision,
    pub stale: Option<Stale>,
    pub compiled: Arc<Compiled>,
    pub sources: Arc<Sources>,
    /// It has documents of the cluster, and not only this peer's own containers.
    pub has_documents: bool,
    /// It was made before this peer had the cluster's state.
    pub is_partial: bool,
    pub overlay: Overlay,
    pub hosts: Arc<hosts::View>,
    /// How long the compilation took.
    pub took: Duration,
    /// Plans that have been put in force.
    pub plans: u64,
}

/// Shows what is in force. Clones share it.
#[derive(Clone)]
pub struct View {
    now: Arc<ArcSwap<ActivePlan>>,
    changed: watch::Receiver<Revision>,
}

impl View {
    pub fn load(&self) -> Arc<ActivePlan> {
        self.now.load_full()
    }

    /// Changes when another plan is in force.
    pub fn changed(&self) -> watch::Receiver<Revision> {
        self.changed.clone()
    }

    /// Waits until what `revision` says is in force here, for at most `limit`.
    pub async fn reached(&self, revision: Revision, limit: Duration) -> bool {
        let mut changed = self.changed.clone();
        timeout(limit, changed.wait_for(|now| *now >= revision))
            .await
            .is_ok_and(|result| result.is_ok())
    }
}

/// Where what is in force is written: the other side of a [`View`].
pub struct ViewWriter {
    now: Arc<ArcSwap<ActivePlan>>,
    changed: watch::Sender<Revision>,
}

/// Both sides. Nothing is in force yet.
pub fn view() -> (ViewWriter, View) {
    let (changed, receiver) = watch::channel(Revision(0));
    let now = Arc::new(ArcSwap::from_pointee(ActivePlan::default()));
    (ViewWriter { now: now.clone(), changed }, View { now, changed: receiver })
}

/// Where what is in force is put: for requests, for the API, and for certificate authorities.
pub struct Outputs {
    pub plan: plan::Handle,
    pub gate: Gate,
    pub shown: ViewWriter,
    pub answers: ChallengeResponses,
}

/// Follows the store and puts plans in force.
pub struct Follower {
    store: Store,
    settings: Arc<Settings>,
    reloads: watch::Receiver<Arc<Settings>>,
    plan: plan::Handle,
    gate: Gate,
    shown: ViewWriter,
    answers: ChallengeResponses,
    tasks: Group,
    documents: Arc<Documents>,
    /// These are `documents` with the overlay applied.
    served: Arc<Documents>,
    engines: hosts::Observer,
    obeyed: AppliedOverrides,
    maintenance: maintenance::Applied,
    full_records: record_limits::Warnings,
    checkers: HashMap<usize, (Arc<Checker>, CancellationToken)>,
    /// Lines that were logged last, so that each is logged once.
    told: HashSet<Reason>,
    recovery: Option<Recovery>,
    /// When to compile stored documents that are held back.
    retry_at: Option<Instant>,
    /// The first compilation, if the start has not waited for it.
    unfinished: Option<Compilation>,
}

type Output = (Arc<Sources>, Arc<Compiled>, Arc<hosts::View>);

/// A compilation on a blocking thread.
struct Compilation {
    task: JoinHandle<Output>,
    started: Instant,
    stored: Arc<Documents>,
    /// What is compiled: `stored`, or the last good documents.
    documents: Arc<Documents>,
    /// These are `documents` with the overlay applied.
    served: Arc<Documents>,
    overlay: Overlay,
    stale: Option<Stale>,
}

impl Follower {
    pub fn new(
        store: Store,
        mut reloads: watch::Receiver<Arc<Settings>>,
        outputs: Outputs,
        tasks: Group,
    ) -> Self {
        let Outputs { plan, gate, shown, answers } = outputs;
        let settings = reloads.borrow_and_update().clone();
        Self {
            store,
            settings,
            reloads,
            plan,
            gate,
            shown,
            answers,
            tasks,
            documents: Arc::default(),
            served: Arc::default(),
            engines: hosts::Observer::default(),
            obeyed: AppliedOverrides::default(),
            maintenance: maintenance::Applied::default(),
            full_records: record_limits::Warnings::default(),
            checkers: HashMap::new(),
            told: HashSet::new(),
            recovery: None,
            retry_at: None,
            unfinished: None,
        }
    }

    /// Compiles what the store holds now, before anything is served, for at most `plan.startupTimeout`.
    pub async fn first(&mut self) {
        maintenance::pending::start(&self.store, &self.tasks).await;
        self.engines = hosts::Observer::open(&self.store, &self.tasks).await;
        self.recovery = Recovery::open(self.store.replica(), &self.tasks).await;
        if let Some(mut compilation) = self.begin().await {
            match timeout_at(self.slow_from(&compilation), &mut compilation.task).await {
                Ok(result) => self.activate(compilation, result),
                Err(_) => self.unfinished = Some(compilation),
            }
        }
        let now = self.shown.now.load_full();
        if now.plans == 0 {
            let compiled = Arc::new(stale::placeholder(&self.settings));
            self.plan.store(compiled.plan.clone());
            let stale = self.unfinished.as_ref().map(|_| Stale::Compiling).or(now.stale);
            let is_partial = self.store.overlay().borrow().is_blank;
            self.publish(ActivePlan { stale, compiled, is_partial, ..ActivePlan::default() });
        }
    }

    /// Follows until the group ends.
    pub async fn run(mut self) {
        let stop = self.tasks.stop_token();
        let (mut watch, mut plugins) = (self.store.watch(), self.settings.plugins.watch());
        let mut switches = self.store.pending_maintenance().subscribe();
        let mut containers = self.store.own_engine().subscribe();
        let mut overlay = self.store.overlay().subscribe();
        let mut peers = self.store.cluster().map(Cluster::status_changes);
        if let Some(compilation) = self.unfinished.take() {
            self.finish(compilation).await;
        }
        while !stop.is_cancelled() {
            watch.borrow_and_update();
            let mut has_compiled = false;
            if let Some(compilation) = self.begin().await {
                self.finish(compilation).await;
                has_compiled = true;
            }
            let view = self.shown.now.load().hosts.clone();
            let has_hosts = view.conflicts().is_some();
            // Maintenance follows the names of the active view, so a new one needs another round.
            let needs_timer = has_hosts && (has_compiled || self.engines.has_deadline(&view));
            let peers_changed = async { peers.as_mut()?.changed().await.ok() };
            tokio::select! {
                () = stop.cancelled() => return,
                Ok(()) = containers.changed() => {}
                Ok(()) = overlay.changed() => {}
                () = sleep(hosts::POLL_INTERVAL), if needs_timer => {}
                Some(()) = peers_changed, if has_hosts => {}
                changed = watch.changed() => if changed.is_err() { return },
                Ok(()) = switches.changed() => {}
                Ok(()) = plugins.changed() => {}
                Ok(()) = self.reloads.changed() => {}
                () = sleep_until(self.retry_at.unwrap_or_else(Instant::now)), if self.retry_at.is_some() => {}
            }
        }
    }

    /// Applies what needs no new plan, and starts a compilation if one is due.
    async fn begin(&mut self) -> Option<Compilation> {
        // Its files belong to the next process.
        self.recovery.take_if(|_| self.store.replica().is_released());
        let settings = self.reloads.borrow_and_update().clone();
        settings.maintenance.store(self.settings.maintenance.load_full());
        self.settings = settings;
        let Served { stored, overlay } = self.store.served();
        // Before the revision is told: whoever waits for it wants these to be there.
        if !self.store.index().is_current(self.store.replica()) {
            let store = self.store.clone();
            drop(tokio::task::spawn_blocking(move || store.inventory()).await);
        }
        self.answers.follow(self.store.inventory().state());
        self.settings.plugins.catch_up();
        self.full_records.follow(&self.store.replica().records());
        let hold = match &mut self.recovery {
            Some(recovery) => recovery.hold(&stored, &self.settings).await,
            None => None,
        };
        self.retry_at = hold.as_ref().and_then(|hold| hold.until);
        let stale = hold.as_ref().map(|hold| hold.stale);
        let current = overlay.applied_to(&stored);
        let wanted = match hold {
            None => Some((stored.clone(), current.clone())),
            Some(hold) => hold.fallback.map(|fallback| (fallback.clone(), fallback)),
        };
        let before = self.shown.now.load_full();
        let grace = self.settings.deletion_grace_period;
        let engines = self.engines.inputs(&self.store, &current, grace).filter(|_| stale.is_none());
        let Some((documents, served)) = wanted.filter(|(documents, served)| {
            self.maintenance.follow(&self.store, &self.settings, &before.hosts)
                || before.plans == 0
                || !before.hosts.is_current(engines.as_ref())
                || before.is_partial != overlay.is_blank
                || !same(documents, &self.documents)
                || !same(served, &self.served)
                || !before.compiled.has_plugins_of(&self.settings)
                || !before.compiled.has_generation_of(&self.settings)
        }) else {
            self.keep_plan(&stored, overlay, stale);
            return None;
        };
        if !overlay.is_empty() {
            drop(timeout(SAVE_TIMEOUT, self.store.await_saved(&overlay)).await);
        }
        if let Some(recovery) = &mut self.recovery {
            recovery.mark_compiling(&documents, false).await;
        }
        let (settings, old, new) = (self.settings.clone(), self.served.clone(), served.clone());
        let started = Instant::now();
        let task = tokio::task::spawn_blocking(move || {
            documents::compiled(&before, [&old, &new], engines, &settings)
        });
        Some(Compilation { task, started, stored, documents, served, overlay, stale })
    }

    fn keep_plan(&mut self, stored: &Arc<Documents>, overlay: Overlay, stale: Option<Stale>) {
        let before = self.shown.now.load_full();
        if self.obeyed.differs(stored) {
            self.obeyed.enforce(stored, &before.compiled.report, &before.hosts);
        }
        if stale.is_none()
            && let Some(recovery) = self.recovery.as_mut().filter(|it| it.is_recovering())
        {
            recovery.mark_good(stored);
        }
        let revision = stored.revision.max(before.revision);
        // What a blank peer reports depends on how much of the log it has.
        if (revision, stale) != (before.revision, before.stale)
            || overlay != before.overlay
            || overlay.is_blank
        {
            self.publish(ActivePlan { revision, stale, overlay, ..ActivePlan::clone(&before) });
        }
    }

    fn slow_from(&self, compilation: &Compilation) -> Instant {
        compilation.started + self.settings.startup_timeout
    }

    async fn finish(&mut self, mut compilation: Compilation) {
        let (stop, slow_from, mut is_slow) =
            (self.tasks.stop_token(), self.slow_from(&compilation), false);
        loop {
            tokio::select! {
                result = &mut compilation.task => return self.activate(compilation, result),
                () = sleep_until(slow_from), if !is_slow => is_slow = true,
                () = stop.cancelled() => break,
            }
            if let Some(recovery) = &mut self.recovery {
                recovery.mark_compiling(&compilation.documents, is_slow).await;
            }
        }
        if let Some(recovery) = &self.recovery {
            recovery.mark_interrupted(&compilation.documents, is_slow);
        }
    }

    fn activate(&mut self, compilation: Compilation, result: Result<Output, JoinError>) {
        let Compilation { started, stored, documents, served, overlay, stale, .. } = compilation;
        let (sources, compiled, hosts) = match result {
            Ok(done) => done,
            Err(error) => {
                error!(%error, "compiling the configuration failed; the last plan stays active");
                return;
            }
        };
        let (took, before) = (started.elapsed(), self.shown.now.load_full());
        self.obeyed.enforce(&stored, &compiled.report, &hosts);
        self.engines.remember(&hosts);
        // This comes first, because the new objects report under the same names once they get requests.
        outcomes::forget(|subject| before.compiled.is_replaced_in(&compiled, subject));
        if let Some(limits) = self.settings.successors {
            let (plan, sites) = (&compiled.plan, compiled.container_sites());
            plan.successors.get_or_init(|| {
                Successors::new(limits, sites, plan, &before.compiled.plan, Instant::now())
            });
        }
        self.plan.store(compiled.plan.clone());
        self.tasks.spawn(retire(before.compiled.plan.clone()));
        self.watch_health(&compiled.checkers);
        self.log_activation(&compiled, documents.revision, took);
        if let Some(recovery) = &mut self.recovery {
            recovery.mark_good(&documents);
        }
        let has_documents = configuration(&documents).next().is_some();
        self.documents = documents;
        self.served = served;
        let (revision, plans) = (stored.revision, before.plans + 1);
        self.publish(ActivePlan {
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

    /// Shows it here, and tells the other peers: revision and digest are always told together.
    fn publish(&self, mut now: ActivePlan) {
        // A peer is ready once it has handled the newest revision, which one with nothing to serve must not be.
        if now.stale.is_some() && !now.has_documents {
            now.revision = self.documents.revision;
        }
        match now.stale {
            unchanged if unchanged == self.shown.now.load().stale => {}
            Some(stale) => {
                error!(reason = %stale, remedy = stale.remedy(), "this peer does not serve the current configuration");
            }
            None => info!("this peer serves the current configuration again"),
        }
        // Whoever waits for a revision must not be told that a stale plan has it. To peers, 0 would mean the applied revision.
        let revision = if now.stale.is_some() {
            self.documents.revision.max(Revision(1))
        } else if now.is_partial {
            self.store.documents().revision.min(Revision(1))
        } else {
            now.revision
        };
        let is_recovering = self.recovery.as_ref().is_some_and(Recovery::is_recovering);
        // A first compilation that is merely slow has no fallback: its routes are about to be served.
        let has_fallback = is_recovering && now.stale != Some(Stale::Compiling);
        self.store.set_fallback(has_fallback.then(|| self.documents.clone()));
        // Peers compare only plans that follow from the log alone.
        let is_comparable = !now.is_partial && now.overlay.providers().next().is_none();
        let digest = if is_comparable {
            documents::digest(&now.compiled, &self.documents)
        } else {
            String::new()
        };
        // Whoever sees that this peer is ready finds its ports open.
        if !now.is_partial {
            self.gate.open_all();
        } else if !Arc::ptr_eq(&now.compiled, &self.shown.now.load().compiled) {
            self.gate.open(entrances::usable(&now.compiled, &self.settings));
        }
        self.shown.now.store(Arc::new(now));
        if let Some(cluster) = self.store.cluster() {
            cluster.report(|report| {
                report.plan_revision = revision;
                report.plan_digest = digest;
            });
        }
        self.shown.changed.send_replace(revision);
    }

    /// Starts the health checks that are new and ends those that are gone.
    fn watch_health(&mut self, checkers: &[Arc<Checker>]) {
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

    /// One line a plan, and one for each mistake that is new.
    fn log_activation(&mut self, compiled: &Compiled, revision: Revision, took: Duration) {
        let report = &compiled.report;
        info!(
            revision = revision.0,
            objects = report.objects(),
            disabled = report.disabled(),
            ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
            "plan applied"
        );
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
        let faults = faults.map(|(status, it)| it.reworded(format!("{it} ({})", status.as_str())));
        lines.extend(faults);
        for (place, line) in lines.difference(&self.told).enumerate() {
            let hint = if place < HINTS_MAX { compiled.hint(line) } else { None };
            let hint = hint.map(|known| format!("; did you mean `{known}`?")).unwrap_or_default();
            error!("{line}{hint}");
        }
        self.told = lines;
    }
}

/// Holds a plan until no request does, so that none of them has to take it apart on its core.
async fn retire(plan: Arc<Plan>) {
    let end = Instant::now() + RETIRE_MAX;
    // The report of what is in force held it, too, until a moment ago.
    while Arc::strong_count(&plan) > 1 && Instant::now() < end {
        sleep(RETIRE_POLL_INTERVAL).await;
    }
    drop(tokio::task::spawn_blocking(move || drop(plan)).await);
}
