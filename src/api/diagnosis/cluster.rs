//! Gathers the reports of all peers, and merges them into one list.
//!
//! A diagnosis that somebody requests has all peers inspect themselves. The periodic one asks them only if some peer's own
//! inspection has found a change.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use pontoon_base::waits;
use pontoon_cluster::Cluster;
use pontoon_feature::problems::{ClusterProblems, ReportedProblem};
use pontoon_peers::{Follower, Gathered, Topic};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::finding::{Findings, Onsets};
use super::local::{Inspector, PeerReport};
use super::metrics::Metrics;
use super::{CACHE_TTL, causes, providers, requests};
use crate::health::Prober;

/// A busy peer with many problems is slow, and its report matters most.
pub(super) const REPORT: Topic<(), Arc<PeerReport>> =
    Topic::query("problems", Duration::from_secs(5));
/// Between two diagnoses that nobody has requested.
const INTERVAL: Duration = Duration::from_secs(10);
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

type PeerReports = Gathered<Vec<(String, Arc<PeerReport>)>>;

pub(super) struct Collector {
    inspector: Inspector,
    pub(super) prober: Arc<Prober>,
    /// Held during a diagnosis, so that concurrent callers share it.
    last: tokio::sync::Mutex<Option<Cached>>,
    /// Changes when the report of another peer may have.
    announced: watch::Sender<()>,
    onsets: Mutex<Onsets>,
    pub(super) metrics: Mutex<Metrics>,
}

struct Cached {
    at: Instant,
    /// With another number of reachable peers, it is outdated at once.
    reachable: usize,
    problems: Arc<ClusterProblems>,
    /// What `problems` was made of, beginning with this peer's report.
    reports: PeerReports,
    /// Subscribed before the other peers were asked.
    announced: watch::Receiver<()>,
}

impl Collector {
    pub(super) fn new(inspector: Inspector, prober: Arc<Prober>) -> Arc<Self> {
        let collector = Arc::new(Self {
            inspector,
            prober,
            last: Default::default(),
            announced: watch::Sender::default(),
            onsets: Mutex::default(),
            metrics: Mutex::default(),
        });
        if let Some(cluster) = collector.cluster() {
            REPORT.serve_with(cluster, &collector, |it, _, ()| it.inspector.recent_report());
        }
        collector
    }

    pub(super) async fn follow_peers(self: Arc<Self>) {
        let Some(cluster) = self.cluster() else { return };
        let interval = waits::capped(METRICS_INTERVAL);
        Follower::watch(cluster, REPORT.name, interval, || self.announced.send_replace(())).await;
    }

    pub(super) async fn run(self: Arc<Self>) {
        let mut unchanged = None::<watch::Receiver<()>>;
        loop {
            let startup = self.inspector.plane.features.startup.borrow().clone();
            let interval =
                waits::capped(if startup.metrics.is_some() { METRICS_INTERVAL } else { INTERVAL });
            // The first change after a quiet interval is fetched at once. Later ones wait, because each fetch may cause another.
            match unchanged.take() {
                Some(mut announced) => _ = timeout(interval, announced.changed()).await,
                None => sleep(interval).await,
            }
            if startup.api.is_some() || startup.metrics.is_some() {
                unchanged = self.repeat_if_unchanged().await;
                if unchanged.is_none() {
                    self.problems().await;
                }
            } else {
                self.own_report().await;
            }
        }
    }

    /// Diagnoses from the last reports, because grace periods still run out, and returns the signal of their next change.
    /// `None` if a report may have changed.
    async fn repeat_if_unchanged(self: &Arc<Self>) -> Option<watch::Receiver<()>> {
        self.cluster()?;
        let mut last = self.last.lock().await;
        let current = last.as_ref().filter(|it| it.is_current())?;
        let (reports, announced) = (current.reports.clone(), current.announced.clone());
        if self.own_report().await?.digest != reports.value.first()?.1.digest {
            *last = None;
            return None;
        }
        self.conclude(reports).await?;
        Some(announced)
    }

    async fn conclude(self: &Arc<Self>, reports: PeerReports) -> Option<Arc<ClusterProblems>> {
        let collector = self.clone();
        let problems = Arc::new(spawn_blocking(move || collector.combine(reports)).await.ok()?);
        self.metrics.lock().update(problems.clone());
        Some(problems)
    }

    pub(super) async fn problems(self: &Arc<Self>) -> Option<Arc<ClusterProblems>> {
        let mut last = self.last.lock().await;
        let peers = self.cluster().map(|cluster| cluster.status().peers).unwrap_or_default();
        let reachable = peers.iter().filter(|peer| peer.reachable).count();
        if let Some(last) =
            last.as_ref().filter(|it| it.reachable == reachable && it.at.elapsed() < CACHE_TTL)
        {
            return Some(last.problems.clone());
        }
        let announced = self.announced.subscribe();
        let (own, mut reports) = tokio::join!(self.own_report(), gather(self.cluster()));
        reports.value.sort_by(|(one, _), (other, _)| one.cmp(other));
        reports.value.insert(0, (self.inspector.plane.name().to_owned(), own?));
        let problems = self.conclude(reports.clone()).await?;
        *last = Some(Cached {
            at: Instant::now(),
            reachable,
            problems: problems.clone(),
            reports,
            announced,
        });
        Some(problems)
    }

    fn cluster(&self) -> Option<&Cluster> {
        self.inspector.plane.store.cluster()
    }

    async fn own_report(self: &Arc<Self>) -> Option<Arc<PeerReport>> {
        let collector = self.clone();
        spawn_blocking(move || collector.inspector.report()).await.ok()
    }

    /// Blocks.
    fn combine(&self, reports: PeerReports) -> ClusterProblems {
        let (plane, Gathered { value: reports, missing }) = (&self.inspector.plane, reports);
        let mut findings = Findings::default();
        let undecided = requests::inspect(
            &reports,
            &plane.readiness.view.load().compiled.report,
            &mut findings,
        );
        let mut omitted = BTreeMap::new();
        // Peers mostly omit the same problems.
        for (severity, kind, count) in
            reports.iter().flat_map(|(_, it)| it.omitted.clone()).chain(findings.omitted())
        {
            let most = omitted.entry((severity, kind)).or_insert(count);
            *most = count.max(*most);
        }
        let shared = findings.report(plane, &mut self.onsets.lock());
        let runtime = reports.iter().map(|(_, it)| &it.runtime).chain([&shared]);
        let mut listed = merge(runtime.chain(reports.iter().map(|(_, it)| &it.configuration)));
        causes::link(&mut listed, &plane.readiness.view.load().compiled);
        ClusterProblems { listed, omitted, undecided, missing_peers: missing }
    }
}

impl Cached {
    /// Whether it has the current reports of all other members.
    fn is_current(&self) -> bool {
        self.reports.missing.is_empty() && matches!(self.announced.has_changed(), Ok(false))
    }
}

async fn gather(cluster: Option<&Cluster>) -> PeerReports {
    let mut reports = PeerReports::default();
    let Some(cluster) = cluster else { return reports };
    let status = cluster.status();
    let others: Vec<_> = status
        .peers
        .into_iter()
        .map(|peer| peer.name)
        .filter(|name| *name != status.name)
        .collect();
    let calls: Vec<_> = others.iter().map(|peer| request_report(cluster, peer)).collect();
    let responses = join_all(calls).await;
    for (peer, response) in others.into_iter().zip(responses) {
        if let Some(report) = response {
            reports.value.push((peer, report));
        } else {
            reports.missing.insert(peer);
        }
    }
    reports
}

/// Gives up as soon as the peer is unreachable, so that the long timeout does not delay that news.
async fn request_report(cluster: &Cluster, peer: &str) -> Option<Arc<PeerReport>> {
    let mut changes = cluster.status_changes();
    let is_reachable = || cluster.status().peers.iter().any(|it| it.name == peer && it.reachable);
    if !is_reachable() {
        return None;
    }
    let mut call = Box::pin(REPORT.call(cluster, peer.to_owned(), &()));
    while is_reachable() {
        tokio::select! {
            report = &mut call => return report,
            Ok(()) = changes.changed() => {}
        }
    }
    None
}

/// Lists a problem that several peers see once, with the text of the first peer that sees it at its worst.
fn merge<'a>(lists: impl Iterator<Item = &'a Vec<ReportedProblem>>) -> Vec<ReportedProblem> {
    let (mut merged, mut indexes) = (Vec::<ReportedProblem>::new(), HashMap::new());
    for list in lists {
        // One peer may have several entries with one id, such as the errors of a provider.
        let mut counts = HashMap::new();
        for problem in list {
            // Each peer may have its own source, with other errors.
            let key =
                (&problem.id, (problem.kind == providers::SOURCE_ERROR).then_some(&problem.detail));
            let number = *counts.entry(key).and_modify(|count| *count += 1).or_insert(0_usize);
            let index = *indexes.entry((key, number)).or_insert(merged.len());
            let Some(known) = merged.get_mut(index) else {
                merged.push(problem.clone());
                continue;
            };
            let (peers, since) = (
                &known.peers | &problem.peers,
                known.since.as_str().min(&problem.since).to_owned(),
            );
            if problem.severity < known.severity {
                known.clone_from(problem);
            }
            (known.peers, known.since) = (peers, since);
        }
    }
    merged.sort_by_key(|problem| problem.severity);
    merged
}

#[cfg(test)]
mod tests {
    use pontoon_feature::Severity;

    use super::*;

    #[test]
    fn a_problem_of_several_peers_is_listed_once_at_its_worst() {
        let problem = |id: &str, peer: &str, severity| ReportedProblem {
            id: id.to_owned(),
            severity,
            peers: [peer.to_owned()].into(),
            title: peer.to_owned(),
            since: peer.to_owned(),
            ..ReportedProblem::default()
        };
        let lists = [
            ["x", "x", "y"].map(|id| problem(id, "a", Severity::Warn)).to_vec(),
            vec![problem("y", "b", Severity::Bad), problem("x", "b", Severity::Warn)],
        ];
        let merged = merge(lists.iter());
        let seen: Vec<_> =
            merged.iter().map(|it| (&*it.id, &*it.title, &*it.since, it.peers.len())).collect();
        assert_eq!(seen, [("y", "b", "a", 2), ("x", "a", "a", 2), ("x", "a", "a", 1)]);
    }
}
