//! Gathers the reports of all peers, and merges them into one list.
//!
//! A *diagnosis* is one such gathering and merging. When the API requests one, all peers are called. The periodic
//! diagnosis normally calls them only if some peer has announced that its report has changed.
//!
//! A [`PeerReport`] lists the problems that one peer has found by inspecting itself. An announcement tells the other
//! peers that the report has changed, without sending it.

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

use super::finding::{Findings, FirstSeenTimes};
use super::local::{Inspector, PeerReport};
use super::metrics::Metrics;
use super::{CACHE_TTL, causes, providers, requests};
use crate::health::Prober;

/// Fetches a peer's report. The timeout is long, because a busy peer with many problems is slow, and its report matters
/// most.
pub(super) const REPORT_TOPIC: Topic<(), Arc<PeerReport>> =
    Topic::query("problems", Duration::from_secs(5));
/// The time between two periodic diagnoses.
const INTERVAL: Duration = Duration::from_secs(10);
/// Replaces [`INTERVAL`] if metrics are enabled, so that they stay fresh.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

type PeerReports = Gathered<Vec<(String, Arc<PeerReport>)>>;

/// Produces the problems of the whole cluster, and caches them.
pub(super) struct Collector {
    inspector: Inspector,
    pub(super) prober: Arc<Prober>,
    /// The last result. The lock is held during a diagnosis, so that concurrent callers share one.
    last_diagnosis: tokio::sync::Mutex<Option<CachedDiagnosis>>,
    /// Signals that the report of another peer may have changed.
    report_changes: watch::Sender<()>,
    /// When each problem that is derived from all reports together was first seen.
    first_seen_times: Mutex<FirstSeenTimes>,
    pub(super) metrics: Mutex<Metrics>,
}

/// The result of one diagnosis.
struct CachedDiagnosis {
    at: Instant,
    /// The number of reachable peers at that time. If it changes, the result is outdated at once.
    reachable: usize,
    problems: Arc<ClusterProblems>,
    /// The reports that `problems` was merged from, beginning with this peer's.
    reports: PeerReports,
    /// Subscribed before the other peers were called, so that it misses no later change.
    report_changes: watch::Receiver<()>,
}

impl Collector {
    pub(super) fn new(inspector: Inspector, prober: Arc<Prober>) -> Arc<Self> {
        let collector = Arc::new(Self {
            inspector,
            prober,
            last_diagnosis: Default::default(),
            report_changes: watch::Sender::default(),
            first_seen_times: Mutex::default(),
            metrics: Mutex::default(),
        });
        if let Some(cluster) = collector.cluster() {
            REPORT_TOPIC.serve_with(cluster, &collector, |collector, _, ()| {
                collector.inspector.recent_report()
            });
        }
        collector
    }

    /// Signals `report_changes` whenever another peer announces a new version of its report.
    pub(super) async fn follow_peers(self: Arc<Self>) {
        let Some(cluster) = self.cluster() else { return };
        let interval = waits::capped(METRICS_INTERVAL);
        Follower::watch(cluster, REPORT_TOPIC.name, interval, || {
            self.report_changes.send_replace(());
        })
        .await;
    }

    /// The loop of the periodic diagnosis.
    pub(super) async fn run(self: Arc<Self>) {
        // `Some` if the last round found all reports unchanged. It signals their next change.
        let mut next_report_change = None::<watch::Receiver<()>>;
        loop {
            let startup = self.inspector.plane.features.startup.borrow().clone();
            let interval =
                waits::capped(if startup.metrics.is_some() { METRICS_INTERVAL } else { INTERVAL });
            // After a round without changes, an announcement ends the wait early, so that a new problem shows at once.
            // After a round with changes, the full interval is awaited: fetching makes the peers inspect themselves,
            // which may cause further announcements.
            match next_report_change.take() {
                Some(mut report_changes) => _ = timeout(interval, report_changes.changed()).await,
                None => sleep(interval).await,
            }
            if startup.api.is_some() || startup.metrics.is_some() {
                next_report_change = self.repeat_if_unchanged().await;
                if next_report_change.is_none() {
                    self.problems().await;
                }
            } else {
                // Without an API or metrics, nothing on this peer reads the merged result. The peer still inspects
                // itself, because the other peers rely on its announcements, and on its record of when each problem
                // began.
                self.own_report().await;
            }
        }
    }

    /// Repeats the diagnosis from the cached reports, without calling other peers. That is needed even if no report has
    /// changed, because some problems are reported only once they have lasted for a while.
    ///
    /// Returns a receiver that signals the next change of a report. Returns `None`, and does no diagnosis, if there is
    /// no cluster or a report may have changed already.
    async fn repeat_if_unchanged(self: &Arc<Self>) -> Option<watch::Receiver<()>> {
        self.cluster()?;
        let mut last = self.last_diagnosis.lock().await;
        let current = last.as_ref().filter(|cached| cached.is_current())?;
        let reports = current.reports.clone();
        let report_changes = current.report_changes.clone();
        let own_digest = self.own_report().await?.digest;
        let (_this_peer, cached_own_report) = reports.value.first()?;
        if own_digest != cached_own_report.digest {
            *last = None;
            return None;
        }
        self.combine_and_update_metrics(reports).await?;
        Some(report_changes)
    }

    /// Merges the reports on a blocking thread, and updates the metrics.
    async fn combine_and_update_metrics(
        self: &Arc<Self>,
        reports: PeerReports,
    ) -> Option<Arc<ClusterProblems>> {
        let collector = self.clone();
        let problems = Arc::new(spawn_blocking(move || collector.combine(reports)).await.ok()?);
        self.metrics.lock().update(problems.clone());
        Some(problems)
    }

    /// The problems of all peers, from the cache if that is recent. `None` if a blocking task has failed, as during
    /// shutdown.
    pub(super) async fn problems(self: &Arc<Self>) -> Option<Arc<ClusterProblems>> {
        let mut last = self.last_diagnosis.lock().await;
        let peers = self.cluster().map_or_default(|cluster| cluster.status().peers);
        let reachable = peers.iter().filter(|peer| peer.reachable).count();
        if let Some(last) = last
            .as_ref()
            .filter(|cached| cached.reachable == reachable && cached.at.elapsed() < CACHE_TTL)
        {
            return Some(last.problems.clone());
        }

        let report_changes = self.report_changes.subscribe();
        let (own_report, mut reports) =
            tokio::join!(self.own_report(), gather_other_reports(self.cluster()));
        reports.value.sort_by(|(left, _), (right, _)| left.cmp(right));
        reports.value.insert(0, (self.inspector.plane.name().to_owned(), own_report?));
        let problems = self.combine_and_update_metrics(reports.clone()).await?;
        *last = Some(CachedDiagnosis {
            at: Instant::now(),
            reachable,
            problems: problems.clone(),
            reports,
            report_changes,
        });
        Some(problems)
    }

    fn cluster(&self) -> Option<&Cluster> {
        self.inspector.plane.store.cluster()
    }

    async fn own_report(self: &Arc<Self>) -> Option<Arc<PeerReport>> {
        let collector = self.clone();
        spawn_blocking(move || collector.inspector.inspect_and_announce()).await.ok()
    }

    /// Merges the reports of all peers into one list, adds the failing requests, and links problems to their causes.
    /// Blocks.
    fn combine(&self, reports: PeerReports) -> ClusterProblems {
        let plane = &self.inspector.plane;
        let Gathered { value: reports, missing } = reports;
        let mut findings = Findings::default();
        // `undecided` lists the objects whose last requests have failed, but which have had too few failures to be
        // reported as a problem.
        let undecided = requests::inspect(
            &reports,
            &plane.readiness.view.load().compiled.report,
            &mut findings,
        );

        let mut omitted = BTreeMap::new();
        // A report lists a limited number of problems, and only counts the rest, in `omitted`. Peers mostly omit the
        // same problems, so the highest count is a better estimate than the sum.
        for (severity, kind, count) in
            reports.iter().flat_map(|(_, report)| report.omitted.clone()).chain(findings.omitted())
        {
            let highest = omitted.entry((severity, kind)).or_insert(count);
            *highest = count.max(*highest);
        }

        let failing_requests =
            findings.into_reported_problems(plane, &mut self.first_seen_times.lock());
        let runtime = reports.iter().map(|(_, report)| &report.runtime).chain([&failing_requests]);
        let mut listed = merge_problem_lists(
            runtime.chain(reports.iter().map(|(_, report)| &report.configuration)),
        );
        causes::link_to_causes(&mut listed, &plane.readiness.view.load().compiled);
        ClusterProblems { listed, omitted, undecided, missing_peers: missing }
    }
}

impl CachedDiagnosis {
    /// Whether the cached reports are still current: every peer had responded, and none has announced a change since.
    fn is_current(&self) -> bool {
        self.reports.missing.is_empty() && matches!(self.report_changes.has_changed(), Ok(false))
    }
}

/// Requests the reports of all other peers concurrently.
async fn gather_other_reports(cluster: Option<&Cluster>) -> PeerReports {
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

/// Requests one peer's report. It gives up as soon as the peer is unreachable, so that the long timeout does not delay
/// reporting that.
async fn request_report(cluster: &Cluster, peer: &str) -> Option<Arc<PeerReport>> {
    let mut changes = cluster.status_changes();
    let is_reachable =
        || cluster.status().peers.iter().any(|status| status.name == peer && status.reachable);
    if !is_reachable() {
        return None;
    }
    let mut call = Box::pin(REPORT_TOPIC.call(cluster, peer.to_owned(), &()));
    while is_reachable() {
        tokio::select! {
            report = &mut call => return report,
            Ok(()) = changes.changed() => {}
        }
    }
    None
}

/// Merges the lists of several peers, worst first. A problem that several peers see is listed once, with all their
/// names, its earliest beginning, and the text of the first peer that sees it at its worst.
fn merge_problem_lists<'a>(
    lists: impl Iterator<Item = &'a Vec<ReportedProblem>>,
) -> Vec<ReportedProblem> {
    let mut merged = Vec::<ReportedProblem>::new();
    let mut indexes = HashMap::new();
    for list in lists {
        // One peer may have several problems with the same id, such as the errors of a provider. They stay apart: a
        // peer's second `occurrence` of a key is merged only with the second one of other peers.
        let mut counts = HashMap::new();
        for problem in list {
            // Each peer may read a provider's source itself, and find different errors. So those merge only if their
            // details are equal.
            let key = (
                &problem.id,
                (problem.kind == providers::PROVIDER_ERROR).then_some(&problem.detail),
            );
            let occurrence = *counts.entry(key).and_modify(|count| *count += 1).or_insert(0_usize);
            let index = *indexes.entry((key, occurrence)).or_insert(merged.len());
            let Some(existing) = merged.get_mut(index) else {
                merged.push(problem.clone());
                continue;
            };
            let peers = &existing.peers | &problem.peers;
            let since = existing.since.as_str().min(&problem.since).to_owned();
            // A worse severity sorts first, so it compares as less.
            if problem.severity < existing.severity {
                existing.clone_from(problem);
            }
            (existing.peers, existing.since) = (peers, since);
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
        let merged = merge_problem_lists(lists.iter());
        let seen: Vec<_> =
            merged.iter().map(|it| (&*it.id, &*it.title, &*it.since, it.peers.len())).collect();
        assert_eq!(seen, [("y", "b", "a", 2), ("x", "a", "a", 2), ("x", "a", "a", 1)]);
    }
}
