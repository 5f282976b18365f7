//! The problems that this peer sees by itself.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_cluster::{CALL_BYTES_MAX, Revision};
use pontoon_compile::Report;
use pontoon_control::monitoring::failing;
use pontoon_feature::problems::ReportedProblem;
use pontoon_feature::{Diagnostic, Severity};
use pontoon_provider::source_errors;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::cache::Cache;
use super::finding::{Finding, Findings, Onsets};
use super::{
    engines, features, objects, peers, process, providers, resolvers, roots, servers, sets, tokens,
};
use crate::ControlPlane;
use crate::parts::DeferredSettings;
use crate::replicated_tokens::DecodedTokens;

/// Peers that call at about the same time share one inspection.
const REPORT_TTL: Duration = Duration::from_millis(200);

pub(super) type Sources = Arc<Mutex<Vec<Box<dyn Fn() -> Vec<Diagnostic> + Send + Sync>>>>;

/// What one peer reports to the others.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PeerReport {
    /// Of peers, providers, features and servers. They are listed before failing requests.
    pub(super) runtime: Vec<ReportedProblem>,
    /// Of objects and certificates.
    pub(super) configuration: Vec<ReportedProblem>,
    /// Severity, kind and count.
    pub(super) omitted: Vec<(Severity, String, usize)>,
    pub(super) failing: Vec<failing::Report>,
    pub(super) streaks: Vec<failing::Streak>,
    /// Only in this peer's own report: see [`Self::with_digest`].
    #[serde(skip)]
    pub(super) digest: u64,
}

impl PeerReport {
    /// The digest leaves out streaks that have ended. Their ages change for hours, but matter only beside a streak that continues,
    /// and the age of that one changes a digest anyway.
    fn with_digest(self) -> Self {
        let streaks: Vec<_> = self.streaks.iter().filter(|it| it.report.failures > 0).collect();
        let content = (&self.runtime, &self.configuration, &self.omitted, &self.failing, streaks);
        let mut hasher = DefaultHasher::new();
        hasher.write(&serde_json::to_vec(&content).unwrap_or_default());
        Self { digest: hasher.finish(), ..self }
    }

    /// Shortens the lists, so that the report fits into one call between peers.
    fn bounded(mut self) -> Self {
        split_off_excess(&mut self.failing, CALL_BYTES_MAX / 8);
        split_off_excess(&mut self.streaks, CALL_BYTES_MAX / 8);
        let mut omitted: BTreeMap<_, _> = self
            .omitted
            .drain(..)
            .map(|(severity, kind, count)| ((severity, kind), count))
            .collect();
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

fn split_off_excess<T: Serialize>(list: &mut Vec<T>, bytes_max: usize) -> Vec<T> {
    let mut bytes = 0;
    let excess = list.iter().position(|item| {
        bytes += serde_json::to_vec(item).unwrap_or_default().len();
        bytes > bytes_max
    });
    excess.map(|index| list.split_off(index)).unwrap_or_default()
}

pub(super) struct Inspector {
    pub(super) plane: ControlPlane,
    settings: DeferredSettings,
    sources: Sources,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last: Option<(Instant, Arc<PeerReport>)>,
    runtime_onsets: Onsets,
    configuration_onsets: Onsets,
    /// The newest revision of any peer, at each of the last two samples. A peer below the older one is behind.
    revisions: [Revision; 2],
    sampled: Option<Instant>,
    /// The problems of objects depend only on the plan.
    of_plan: (Weak<Report>, Findings),
    cache: Cache,
    failing_services: servers::FailingServices,
    failed_watches: sets::FailedWatches,
    tokens: DecodedTokens,
}

impl Inspector {
    pub(super) fn new(plane: ControlPlane, settings: DeferredSettings, sources: Sources) -> Self {
        Self { plane, settings, sources, state: Mutex::default() }
    }

    /// Blocks.
    pub(super) fn recent_report(&self) -> Arc<PeerReport> {
        let last = self.state.lock().last.clone().filter(|(at, _)| at.elapsed() < REPORT_TTL);
        last.map_or_else(|| self.report(), |(_, report)| report)
    }

    /// Blocks.
    pub(super) fn report(&self) -> Arc<PeerReport> {
        let (plane, mut state) = (&self.plane, self.state.lock());
        let active = plane.readiness.view.load();
        let compiled = &active.compiled;
        if !std::ptr::eq(state.of_plan.0.as_ptr(), Arc::as_ptr(&compiled.report)) {
            let mut found = objects::inspect(compiled, &active.sources);
            if let Some(settings) = self.settings.get() {
                objects::add_advice(compiled, &settings, &mut found);
            }
            state.of_plan = (Arc::downgrade(&compiled.report), found);
        }
        let mut configuration = state.of_plan.1.clone();
        state.cache.refresh(plane, compiled);
        configuration.append(state.cache.sites.clone());
        resolvers::inspect(plane, &mut configuration);
        roots::inspect(plane, &mut configuration);
        configuration.append(state.cache.certificates.clone());
        let mut runtime = Findings::from_iter(self.inspect_parts(&mut state));
        state.failing_services.inspect(compiled, &mut runtime);
        let report = PeerReport {
            omitted: runtime.omitted().chain(configuration.omitted()).collect(),
            runtime: runtime.report(plane, &mut state.runtime_onsets),
            configuration: configuration.report(plane, &mut state.configuration_onsets),
            failing: failing::local(),
            streaks: failing::local_streaks(),
            digest: 0,
        };
        let report = Arc::new(report.bounded().with_digest());
        if let Some(cluster) = plane.store.cluster()
            && state.last.as_ref().is_none_or(|(_, last)| last.digest != report.digest)
        {
            cluster.announce(super::cluster::REPORT.name);
        }
        state.last = Some((Instant::now(), report.clone()));
        report
    }

    fn inspect_parts(&self, state: &mut State) -> Vec<Finding> {
        let plane = &self.plane;
        let of_cluster = plane.peer_problems.iter().flat_map(|problems| problems.current());
        let of_cluster = of_cluster.filter(|problem| !peers::is_own_failure(plane, problem));
        let mut all: Vec<_> = of_cluster.map(peers::of_problem).collect();
        if let Some(cluster) = plane.store.cluster() {
            let status = cluster.status();
            if state.sampled.is_none_or(|at| at.elapsed() >= super::CACHE_TTL) {
                state.revisions = [state.revisions[1], peers::newest(&status)];
                state.sampled = Some(Instant::now());
            }
            all.extend(peers::inspect(&status, state.revisions[0]));
            all.extend(peers::of_outsider(&status, cluster.trouble()));
        }
        all.extend(providers::inspect(&plane.store, &source_errors::now()));
        all.extend(providers::unusable(plane));
        all.extend(providers::own_sources(plane));
        all.extend(engines::inspect(plane));
        all.extend(peers::of_backups(plane));
        all.extend(peers::of_repair(plane));
        all.extend(process::inspect(plane));
        all.extend(features::inspect(plane));
        all.extend(state.failed_watches.inspect(plane));
        all.extend(tokens::inspect(plane, &state.tokens));
        for source in &*self.sources.lock() {
            all.extend(source().into_iter().map(|it| features::finding(plane, it)));
        }
        all
    }
}
