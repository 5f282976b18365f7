//! Runs the stored watches: every peer counts and probes, and the leader judges.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use pontoon_base::clock;
use pontoon_cluster::{API_DOCUMENT, Replica, Revision, is_internal};
use pontoon_compile::{Compiled, Settings, compile};
use pontoon_control::plan::follow::PlanView;
use pontoon_observe::traffic::Traffic;
use pontoon_observe::visits::Subscription;
use pontoon_peers::Topic;
use tokio::sync::watch;
use tokio::time::sleep;

use super::conclusion::Situation;
use super::preparation;
use super::probe::Probe;
use super::record::{Subject, Watch, WatchState};
use super::rounds::Rounds;
use super::tally::{PeerCounts, Tally};
use crate::edits::Edits;
use crate::metadata::{WATCHES, below};
use crate::written_by;

/// Between two rounds of the leader, and between two requests of a probe.
const INTERVAL: Duration = Duration::from_secs(1);
/// A watch that is overdue by this much is abandoned: failures after a long outage of the cluster are not those of the change.
const OVERDUE_MS_MAX: u64 = 600_000;
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);
const TOPIC: Topic<Revision, PeerCounts> = Topic::json("watch-counts", Duration::from_secs(1));

/// Returns the current settings of the compiler.
pub type CurrentSettings = Box<dyn Fn() -> Option<Arc<Settings>> + Send + Sync>;

/// The parts of the peer that a watch uses.
pub struct Environment {
    pub replica: Replica,
    pub view: PlanView,
    pub traffic: Arc<Traffic>,
    /// The bound address of each entry point.
    pub addresses: watch::Receiver<BTreeMap<String, SocketAddr>>,
}

pub struct Watcher {
    pub(super) environment: Environment,
    /// They contain the API, which contains the watcher, so they come later.
    settings: OnceLock<CurrentSettings>,
    /// By the revision of the watched change.
    tallies: Mutex<BTreeMap<Revision, Arc<Tally>>>,
}

/// What the leader remembers between the rounds of one watch.
#[derive(Default)]
struct Progress {
    rounds: Rounds,
    /// The last change of the watched objects that it has noticed.
    overlap: Option<Revision>,
}

impl Watcher {
    pub fn new(environment: Environment) -> Arc<Self> {
        let watcher =
            Arc::new(Self { environment, settings: OnceLock::new(), tallies: Mutex::default() });
        if let Some(cluster) = watcher.environment.replica.cluster() {
            preparation::TOPIC.serve_with(cluster, &watcher, |watcher, _, subjects| {
                preparation::past(&watcher.environment.traffic, &subjects)
            });
            let watcher = Arc::downgrade(&watcher);
            TOPIC.serve(cluster, move |_, revision| {
                let tally = watcher.upgrade()?.tallies.lock().get(&revision).cloned();
                tally.map(|tally| tally.counts())
            });
        }
        watcher
    }

    /// Runs until it is dropped.
    pub fn run(self: Arc<Self>, settings: CurrentSettings) -> BoxFuture<'static, ()> {
        self.settings.get_or_init(|| settings);
        Box::pin(async move {
            let mut plans = self.environment.view.changed();
            let mut running = FuturesUnordered::new();
            loop {
                let active = *plans.borrow_and_update();
                for (key, revision, tally) in self.start_tallies(active) {
                    running.push(self.follow(key, revision, tally));
                }
                tokio::select! {
                    changed = plans.changed() => if changed.is_err() { return },
                    Some(()) = running.next() => {}
                }
            }
        })
    }

    /// Starts to count for the watches whose change has become active on this peer.
    fn start_tallies(&self, active: Revision) -> Vec<(String, Revision, Arc<Tally>)> {
        let Environment { replica, view, addresses, .. } = &self.environment;
        let Some(document) = replica.document(API_DOCUMENT) else { return Vec::new() };
        let (mut tallies, mut started) = (self.tallies.lock(), Vec::new());
        for (name, entry) in below(&document.entries, WATCHES) {
            if entry.revision <= active
                && !tallies.contains_key(&entry.revision)
                && let Some(watch) = Watch::decode(entry)
            {
                let ports = addresses.borrow().values().map(SocketAddr::port).collect();
                let tally = Arc::new(Tally::new(watch, view.clone(), ports));
                tallies.insert(entry.revision, tally.clone());
                started.push((format!("{WATCHES}{name}"), entry.revision, tally));
            }
        }
        started
    }

    /// Ends when the entry of the watch is gone.
    async fn follow(&self, key: String, revision: Revision, tally: Arc<Tally>) {
        let replica = &self.environment.replica;
        let _subscription = Subscription::new(tally.clone());
        let mut probes = FuturesUnordered::new();
        for (index, site) in tally.watch.sites.iter().enumerate() {
            if let Subject::Probe(probe) = &site.subject
                && probe.is_sent()
            {
                probes.push(self.probe(probe, index, &tally));
            }
        }
        let rounds = async {
            let mut progress = Progress::default();
            loop {
                sleep(INTERVAL).await;
                let document = replica.document(API_DOCUMENT).unwrap_or_default();
                if document.entries.get(key.as_str()).is_none_or(|it| it.revision != revision) {
                    return;
                }
                if replica.cluster().is_none_or(|cluster| cluster.leadership().borrow().me) {
                    self.round(&key, revision, &tally, &mut progress).await;
                }
            }
        };
        tokio::select! {
            () = rounds => {}
            Some(()) = probes.next() => {}
        }
        self.tallies.lock().remove(&revision);
    }

    async fn probe(&self, probe: &Probe, site: usize, tally: &Tally) {
        loop {
            let addresses = self.environment.addresses.borrow().clone();
            let active = self.environment.view.load();
            if let Some((outcome, example)) = probe.send(&active.compiled, &addresses).await {
                tally.add(site, outcome, || example);
            }
            sleep(INTERVAL).await;
        }
    }

    async fn round(&self, key: &str, revision: Revision, tally: &Tally, progress: &mut Progress) {
        let (replica, watch) = (&self.environment.replica, &tally.watch);
        let others = TOPIC.gather(replica.cluster(), &revision).await;
        let gathered = others.with_local(&self.name(), tally.counts());
        progress.rounds.add(watch, gathered.value);
        let situation = Situation::read(replica, revision);
        let overlap = situation.overlap.as_ref();
        let newest = overlap.map(|change| change.revision);
        // The later change may be a repair.
        if std::mem::replace(&mut progress.overlap, newest) != newest {
            progress.rounds.restart();
        }
        // Unlike the clock of the peer that received the change, that of a leader agrees with the majority.
        let started_ms = situation.change.as_ref().map_or(watch.started_ms, |it| it.stamp_ms);
        let overdue_ms = clock::now_ms().saturating_sub(started_ms + watch.duration_ms);
        let decision = if overlap.is_some_and(|it| written_by(it) == Some(watch.set.as_str())) {
            let reason = situation.describe_overlap().unwrap_or_default();
            Some((watch.report(revision, WatchState::Superseded, &reason), Edits::new()))
        } else if overdue_ms > OVERDUE_MS_MAX {
            let reason = "the cluster had no leader until long after the end of the watch";
            Some((watch.report(revision, WatchState::Inconclusive, reason), Edits::new()))
        } else if let Some(evidence) = progress.rounds.verdict(watch) {
            self.decide(watch, revision, &situation, evidence).await
        } else {
            None
        };
        if let Some((mut report, edits)) = decision {
            report.missing_peers = gathered.missing.into_iter().collect();
            self.conclude(key, &situation, &report, edits).await;
        }
    }

    pub(super) fn name(&self) -> String {
        self.environment.replica.cluster().map_or_default(|cluster| cluster.status().name)
    }

    /// Compiles the configuration with `edits`, without effect, and lets `inspect` compare the active one with it.
    pub(super) async fn compare<T: Send + 'static>(
        &self,
        edits: &Edits,
        inspect: fn(&Compiled, &Compiled, &Settings) -> T,
    ) -> Option<T> {
        let Environment { replica, view, .. } = &self.environment;
        view.reached(replica.documents().revision, PLAN_TIMEOUT).await.then_some(())?;
        let (active, settings, edits) = (view.load(), (self.settings.get()?)()?, edits.clone());
        let work = move || {
            let objects = edits.iter().filter(|(key, _)| !is_internal(key));
            let mut sources = (*active.sources).clone();
            let source = sources.entry(API_DOCUMENT.into()).or_default();
            *source = Arc::new(source.with(objects.map(|(key, it)| (key.as_str(), it.as_deref()))));
            inspect(&active.compiled, &compile(&sources, &settings, &active.compiled), &settings)
        };
        tokio::task::spawn_blocking(work).await.ok()
    }
}
