//! Inspects this peer. It runs the checks of the sibling modules, and collects their findings in a [`PeerReport`].
//!
//! A *finding* is something wrong that a check has noticed. It becomes a *problem* in `GET /api/problems` only after it
//! has lasted for its grace period, so the [`Inspector`] remembers when it first saw each one.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::{CALL_BYTES_MAX, Revision};
use pontoon_compile::Report as CompilerReport;
use pontoon_control::monitoring::failing;
use pontoon_feature::problems::ReportedProblem;
use pontoon_feature::{Diagnostic, Severity};
use pontoon_provider::source_errors;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cache::FindingsCache;
use super::finding::{Finding, Findings, FirstSeenTimes};
use super::{
    engines, features, objects, peers, process, providers, resolvers, roots, servers, sets, tokens,
};
use crate::ControlPlane;
use crate::parts::DeferredSettings;
use crate::replicated_tokens::DecodedTokens;

/// How long a report is reused for other peers, so that those that call at about the same time share one inspection.
const REPORT_TTL: Duration = Duration::from_millis(200);

/// Callbacks through which components report what is wrong with them. Features (optional components, such as the cache)
/// need none, because they are asked directly.
pub(super) type DiagnosticCallbacks =
    Arc<Mutex<Vec<Box<dyn Fn() -> Vec<Diagnostic> + Send + Sync>>>>;

/// What one peer reports to the others.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerReport {
    /// The problems of peers, providers, features and servers. The API lists them before those from `failing`.
    pub(super) runtime: Vec<ReportedProblem>,
    /// The problems of configured objects and of certificates.
    pub(super) configuration: Vec<ReportedProblem>,
    /// The severity, kind and number of the problems that the lists leave out.
    pub(super) omitted: Vec<(Severity, String, usize)>,
    /// The routers, servers and authenticators that fail most of their requests on this peer.
    pub(super) failing: Vec<failing::Report>,
    /// Runs of consecutive failed requests. They are summed over all peers, because one peer may see too few.
    pub(super) streaks: Vec<failing::Streak>,
    /// Detects changes of the report. It is set only in this peer's own report: see [`Self::with_digest`].
    #[serde(skip)]
    pub(super) digest: u64,
}

impl PeerReport {
    /// Computes `digest`, leaving out the streaks that a success has ended, which have 0 `failures`. The age of an
    /// ended streak keeps changing for hours, and would make the report look changed all the time. An ended streak
    /// matters only while a streak continues on another peer, and the continuing streak changes that peer's digest
    /// anyway.
    fn with_digest(self) -> Self {
        let streaks: Vec<_> =
            self.streaks.iter().filter(|streak| streak.report.failures > 0).collect();
        let content = (&self.runtime, &self.configuration, &self.omitted, &self.failing, streaks);
        let mut hasher = DefaultHasher::new();
        hasher.write(&serde_json::to_vec(&content).unwrap_or_default());
        Self { digest: hasher.finish(), ..self }
    }

    /// Shortens the lists, so that the report fits into one call between peers.
    fn truncated_to_fit_call(mut self) -> Self {
        // The four lists get 1/8, 1/8, 1/3 and 1/3 of the size, which leaves room for the rest of the report.
        split_off_excess(&mut self.failing, CALL_BYTES_MAX / 8);
        split_off_excess(&mut self.streaks, CALL_BYTES_MAX / 8);
        let mut omitted: BTreeMap<_, _> = self
            .omitted
            .drain(..)
            .map(|(severity, kind, count)| ((severity, kind), count))
            .collect();
        // The least severe problems are dropped first.
        for list in [&mut self.runtime, &mut self.configuration] {
            list.sort_by_key(|problem| problem.severity);
            for problem in split_off_excess(list, CALL_BYTES_MAX / 3) {
                *omitted.entry((problem.severity, problem.kind)).or_default() += 1;
            }
        }
        self.omitted
            .extend(omitted.into_iter().map(|((severity, kind), count)| (severity, kind, count)));
        self
    }
}

/// Removes and returns the items at the end of `list` that exceed `bytes_max` as JSON.
fn split_off_excess<T: Serialize>(list: &mut Vec<T>, bytes_max: usize) -> Vec<T> {
    let mut bytes = 0;
    let excess = list.iter().position(|item| {
        bytes += serde_json::to_vec(item).unwrap_or_default().len();
        bytes > bytes_max
    });
    excess.map_or_default(|index| list.split_off(index))
}

/// Produces this peer's reports.
pub(super) struct Inspector {
    pub(super) plane: ControlPlane,
    settings: DeferredSettings,
    callbacks: DiagnosticCallbacks,
    state: Mutex<InspectorMemory>,
}

/// What the inspector remembers between inspections.
#[derive(Default)]
struct InspectorMemory {
    /// The last report, and when it was made.
    last_report: Option<(Instant, Arc<PeerReport>)>,
    runtime_first_seen: FirstSeenTimes,
    configuration_first_seen: FirstSeenTimes,
    /// The newest revision of any peer, as sampled the time before last. A peer that has not even reached this revision
    /// is behind.
    previous_newest_revision: Revision,
    /// The newest revision of any peer, as sampled last time.
    newest_revision: Revision,
    newest_revision_sampled_at: Option<Instant>,
    /// The compiler's report on the configured objects, and the findings that were computed from it. They stay valid
    /// until a new configuration is compiled.
    cached_object_findings: (Weak<CompilerReport>, Findings),
    /// The findings about certificates, and about hosts whose visitors never reach a router.
    cache: FindingsCache,
    failing_services: servers::FailingServices,
    failed_watches: sets::FailedWatches,
    tokens: DecodedTokens,
}

impl Inspector {
    pub(super) fn new(
        plane: ControlPlane,
        settings: DeferredSettings,
        callbacks: DiagnosticCallbacks,
    ) -> Self {
        Self { plane, settings, callbacks, state: Mutex::default() }
    }

    /// Like [`Self::inspect_and_announce`], but it reuses a report that is younger than [`REPORT_TTL`]. Blocks.
    pub(super) fn recent_report(&self) -> Arc<PeerReport> {
        let last =
            self.state.lock().last_report.clone().filter(|(at, _)| at.elapsed() < REPORT_TTL);
        last.map_or_else(|| self.inspect_and_announce(), |(_, report)| report)
    }

    /// Inspects this peer, and announces to the other peers if the report has changed. Blocks.
    pub(super) fn inspect_and_announce(&self) -> Arc<PeerReport> {
        let plane = &self.plane;
        let mut state = self.state.lock();
        let active = plane.readiness.view.load();
        let compiled = &active.compiled;

        // Find the problems of the configuration. The findings about objects are recomputed only after a compilation.
        let (inspected, _) = &state.cached_object_findings;
        let is_up_to_date = std::ptr::eq(inspected.as_ptr(), Arc::as_ptr(&compiled.report));
        if !is_up_to_date {
            let mut found = objects::inspect(compiled, &active.sources);
            if let Some(settings) = self.settings.get() {
                objects::add_advice(compiled, &settings, &mut found);
            }
            state.cached_object_findings = (Arc::downgrade(&compiled.report), found);
        }
        let (_, object_findings) = &state.cached_object_findings;
        let mut configuration = object_findings.clone();
        state.cache.refresh(plane, compiled);
        configuration.append(state.cache.sites.clone());
        resolvers::inspect(plane, &mut configuration);
        roots::inspect(plane, &mut configuration);
        configuration.append(state.cache.certificates.clone());

        // Find the problems of the running components.
        let mut runtime = Findings::from_iter(self.inspect_components(&mut state));
        state.failing_services.inspect(compiled, &mut runtime);

        let report = PeerReport {
            omitted: runtime.omitted().chain(configuration.omitted()).collect(),
            runtime: runtime.into_reported_problems(plane, &mut state.runtime_first_seen),
            configuration: configuration
                .into_reported_problems(plane, &mut state.configuration_first_seen),
            failing: failing::local(),
            streaks: failing::local_streaks(),
            digest: 0,
        };
        let report = Arc::new(report.truncated_to_fit_call().with_digest());
        if let Some(cluster) = plane.store.cluster()
            && state.last_report.as_ref().is_none_or(|(_, last)| last.digest != report.digest)
        {
            cluster.announce_topic_change(super::cluster::REPORT_TOPIC.name);
        }
        state.last_report = Some((Instant::now(), report.clone()));
        report
    }

    /// The findings about the cluster, the providers, this process and its features.
    fn inspect_components(&self, state: &mut InspectorMemory) -> Vec<Finding> {
        let plane = &self.plane;
        let peer_problems = plane.peer_problems.iter().flat_map(|problems| problems.current());
        // A peer that has failed knows no leader, even if the cluster has one. Leave out the problems that only follow
        // from this, because the failure itself is reported.
        let peer_problems =
            peer_problems.filter(|problem| !peers::is_caused_by_own_failure(plane, problem));
        let mut findings: Vec<_> = peer_problems.map(peers::peer_problem_finding).collect();
        if let Some(cluster) = plane.store.cluster() {
            let status = cluster.status();
            if state.newest_revision_sampled_at.is_none_or(|at| at.elapsed() >= super::CACHE_TTL) {
                state.previous_newest_revision = state.newest_revision;
                state.newest_revision = peers::newest_revision(&status);
                state.newest_revision_sampled_at = Some(Instant::now());
            }
            findings.extend(peers::inspect(&status, state.previous_newest_revision));
            findings
                .extend(peers::non_member_failure_finding(&status, cluster.no_updates_reason()));
        }

        findings.extend(providers::inspect(&plane.store, &source_errors::now()));
        findings.extend(providers::unusable_findings(plane));
        findings.extend(providers::own_sources_finding(plane));
        findings.extend(engines::inspect(plane));
        findings.extend(peers::backup_failure_finding(plane));
        findings.extend(peers::store_repair_finding(plane));
        findings.extend(process::inspect(plane));
        findings.extend(features::inspect(plane));
        findings.extend(state.failed_watches.inspect(plane));
        findings.extend(tokens::inspect(plane, &state.tokens));
        for callback in &*self.callbacks.lock() {
            findings.extend(
                callback()
                    .into_iter()
                    .map(|diagnostic| features::diagnostic_to_finding(plane, diagnostic)),
            );
        }
        findings
    }
}
