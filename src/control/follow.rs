//! The log to the plan: compiles what is in force and swaps it in, on every peer alike.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use pontoon_base::task::Group;
use pontoon_cluster::{Document, Documents, Revision, is_internal};
use pontoon_compile::{Compiled, HINTS_MAX, Settings, Source, Sources, Status, compile};
use pontoon_config::reason::Reason;
use pontoon_plan::{self as plan, Plan};
use pontoon_service::health::Checker;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use super::acme::Answers;
use super::documents::Store;
use super::servers::Obeyed;
use super::{maintenance, record_limits};

/// Longest wait for requests to end that began under an older plan; those that take longer pay for it themselves.
const RETIRE_MAX: Duration = Duration::from_mins(1);
const RETIRE_LOOK: Duration = Duration::from_millis(100);

/// What is in force on this peer.
#[derive(Clone, Default)]
pub struct InForce {
    pub revision: Revision,
    pub compiled: Arc<Compiled>,
    pub sources: Arc<Sources>,
    /// How long the compilation took.
    pub took: Duration,
    /// Plans that have been put in force.
    pub plans: u64,
}

/// Shows what is in force. Clones share it.
#[derive(Clone)]
pub struct View {
    now: Arc<ArcSwap<InForce>>,
    changed: watch::Receiver<Revision>,
}

impl View {
    pub fn load(&self) -> Arc<InForce> {
        self.now.load_full()
    }

    /// Changes when another plan is in force.
    pub fn changed(&self) -> watch::Receiver<Revision> {
        self.changed.clone()
    }

    /// Waits until what `revision` says is in force here, for at most `limit`.
    pub async fn reached(&self, revision: Revision, limit: Duration) -> bool {
        let mut changed = self.changed.clone();
        tokio::time::timeout(limit, changed.wait_for(|now| *now >= revision))
            .await
            .is_ok_and(|result| result.is_ok())
    }
}

/// Where what is in force is written: the other side of a [`View`].
pub struct Shown {
    now: Arc<ArcSwap<InForce>>,
    changed: watch::Sender<Revision>,
}

/// Both sides. Nothing is in force yet.
pub fn view() -> (Shown, View) {
    let (changed, receiver) = watch::channel(Revision(0));
    let now = Arc::new(ArcSwap::from_pointee(InForce::default()));
    (Shown { now: now.clone(), changed }, View { now, changed: receiver })
}

/// Where what is in force is put: for requests, for the API, and for certificate authorities.
pub struct Outputs {
    pub plan: plan::Handle,
    pub shown: Shown,
    pub answers: Answers,
}

/// Follows the store and puts plans in force.
pub struct Follower {
    store: Store,
    settings: Arc<Settings>,
    plan: plan::Handle,
    shown: Shown,
    answers: Answers,
    tasks: Group,
    documents: Arc<Documents>,
    obeyed: Obeyed,
    maintenance: maintenance::Applied,
    full_records: record_limits::Warnings,
    checkers: HashMap<usize, (Arc<Checker>, CancellationToken)>,
    /// Lines that were logged last, so that each is logged once.
    told: HashSet<Reason>,
}

impl Follower {
    pub fn new(store: Store, settings: Arc<Settings>, outputs: Outputs, tasks: Group) -> Self {
        let Outputs { plan, shown, answers } = outputs;
        Self {
            store,
            settings,
            plan,
            shown,
            answers,
            tasks,
            documents: Arc::default(),
            obeyed: Obeyed::default(),
            maintenance: maintenance::Applied::default(),
            full_records: record_limits::Warnings::default(),
            checkers: HashMap::new(),
            told: HashSet::new(),
        }
    }

    /// Compiles what the store holds now, before anything is served.
    pub async fn first(&mut self) {
        self.apply().await;
    }

    /// Follows until the group ends.
    pub async fn run(mut self) {
        let stop = self.tasks.stop_token();
        let (mut watch, mut plugins) = (self.store.watch(), self.settings.plugins.watch());
        loop {
            watch.borrow_and_update();
            self.apply().await;
            tokio::select! {
                () = stop.cancelled() => return,
                changed = watch.changed() => if changed.is_err() { return },
                Ok(()) = plugins.changed() => {}
            }
        }
    }

    async fn apply(&mut self) {
        let documents = self.store.documents();
        // Before the revision is told: whoever waits for it wants these to be there.
        if !self.store.index().is_current(self.store.replica()) {
            let store = self.store.clone();
            drop(tokio::task::spawn_blocking(move || store.inventory()).await);
        }
        self.answers.follow(self.store.inventory().state());
        self.full_records.follow(&self.store.replica().records());
        let before = self.shown.now.load_full();
        if !self.maintenance.follow(&documents, &self.settings)
            && before.plans > 0
            && same(&documents, &self.documents)
            && before.compiled.has_plugins_of(&self.settings)
        {
            if self.obeyed.differs(&documents) {
                self.obeyed.enforce(&documents, &before.compiled.report);
            }
            // A revision without a change of a document: what is in force is in force at that revision, too.
            if documents.revision > before.revision {
                let now = InForce { revision: documents.revision, ..InForce::clone(&before) };
                self.publish(now);
            }
            return;
        }
        let (settings, previous) = (self.settings.clone(), before.clone());
        let (old, new) = (self.documents.clone(), documents.clone());
        let started = Instant::now();
        let work = move || {
            let sources = Arc::new(updated(&previous.sources, &old, &new));
            let compiled = Arc::new(compile(&sources, &settings, &previous.compiled));
            (sources, compiled)
        };
        let (sources, compiled) = match tokio::task::spawn_blocking(work).await {
            Ok(done) => done,
            Err(error) => {
                error!(%error, "compiling the configuration failed; the last plan stays active");
                return;
            }
        };
        let took = started.elapsed();
        self.obeyed.enforce(&documents, &compiled.report);
        self.plan.store(compiled.plan.clone());
        self.tasks.spawn(retire(before.compiled.plan.clone()));
        self.watch_health(&compiled.checkers);
        self.tell(&compiled, documents.revision, took);
        self.documents = documents.clone();
        let now = InForce {
            revision: documents.revision,
            compiled,
            sources,
            took,
            plans: before.plans + 1,
        };
        self.publish(now);
    }

    /// Shows it here, and tells the other peers: revision and digest are always told together.
    fn publish(&self, now: InForce) {
        let revision = now.revision;
        let digest = now.compiled.digest.to_string();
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
    fn tell(&mut self, compiled: &Compiled, revision: Revision, took: Duration) {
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
        tokio::time::sleep(RETIRE_LOOK).await;
    }
    drop(tokio::task::spawn_blocking(move || drop(plan)).await);
}

/// The documents that hold configuration.
fn configuration(documents: &Documents) -> impl Iterator<Item = (&String, &Arc<Document>)> {
    documents.documents.iter().filter(|(name, _)| !is_internal(name))
}

fn same(a: &Documents, b: &Documents) -> bool {
    let (mut one, mut other) = (configuration(a), configuration(b));
    loop {
        match (one.next(), other.next()) {
            (None, None) => return true,
            (Some((name, one)), Some((other_name, other)))
                if name == other_name
                    && (Arc::ptr_eq(one, other) || one.revision == other.revision) => {}
            _ => return false,
        }
    }
}

/// The sources with what has changed between two states of the documents.
fn updated(sources: &Sources, before: &Documents, now: &Documents) -> Sources {
    let empty = Document::default();
    let mut next = Sources::new();
    for (provider, document) in configuration(now) {
        let old = before.documents.get(provider);
        let source = sources.get(provider.as_str());
        let source = match (old, source) {
            (Some(old), Some(source)) if Arc::ptr_eq(old, document) => source.clone(),
            (old, source) => {
                let old = old.map_or(&empty, |old| old);
                let nothing = Source::default();
                let source = source.map_or(&nothing, |source| source);
                Arc::new(source.with(changes(old, document)))
            }
        };
        next.insert(provider.as_str().into(), source);
    }
    next
}

/// Entries that differ: key, and what it holds now.
fn changes<'a>(old: &'a Document, new: &'a Document) -> Vec<(&'a str, Option<&'a [u8]>)> {
    let found = old.entries.differences(&new.entries, |a, b| a.bytes == b.bytes);
    found.into_iter().map(|one| (&**one.key, one.new.map(|entry| &*entry.bytes))).collect()
}
