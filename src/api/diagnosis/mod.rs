//! `GET /problems`: current problems with their remedies, worst first.
//!
//! The result is cached for less than a second. The diagnosis also runs periodically, to record when each problem began.

pub(super) mod cache;
mod certificates;
mod features;
mod finding;
mod objects;
mod peers;
mod process;
mod providers;
mod requests;
mod servers;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::HeaderValue;
use pontoon_cluster::Cluster;
use pontoon_control::monitoring::failing::{self, Reports};
use pontoon_feature::api::gathered_response;
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use pontoon_peers::{Gathered, MissingPeers, Topic};
use pontoon_provider::source_errors::{self, Trouble};
use serde_json::Value;
use tokio::time::Instant;

use super::certificates::now;
use super::parts::{ApiState, RequestHead, interrupted};
use finding::{Finding, Findings};

/// Most that are told of.
const SHOWN_MAX: usize = 200;
/// An answer is as old at most.
pub(super) const CACHE_TTL: Duration = Duration::from_millis(700);
/// Between two looks while nobody asks.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The errors of the providers that run on the leader.
const TOPIC: Topic<(), BTreeMap<String, Trouble>> =
    Topic::query("providers", Duration::from_millis(300));

pub(super) fn serve_peers(cluster: &Cluster) {
    TOPIC.serve_as_leader(cluster, |_, _, ()| Some(source_errors::now()));
}

/// Starts the periodic diagnosis.
pub(super) fn start(inner: &Arc<ApiState>) {
    let control = &inner.parts.control;
    let inner = Arc::downgrade(inner);
    drop(control.spawn(async move {
        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;
            let Some(inner) = inner.upgrade() else { return };
            drop(inner.diagnose().await);
        }
    }));
}

impl ApiState {
    /// `GET /problems`
    pub(super) async fn problems(
        self: &Arc<Self>,
        head: &RequestHead,
    ) -> Result<Response, Problem> {
        let size = match head.query.get("per_page").map(str::parse::<usize>) {
            None => SHOWN_MAX,
            Some(Ok(size @ 1..)) => size.min(SHOWN_MAX),
            Some(_) => {
                return Err(Problem::bad_request("`per_page` must be a number of at least 1"));
            }
        };
        let found = self.diagnose().await?;
        let shown: Vec<Value> = found.iter().take(size).map(Finding::to_json).collect();
        let mut response = gathered_response(shown.into(), &found.missing_peers);
        response.headers_mut().insert("x-total-count", HeaderValue::from(found.total()));
        Ok(response)
    }

    /// All that is wrong; at most a second old.
    pub(super) async fn diagnose(self: &Arc<Self>) -> Result<Arc<Findings>, Problem> {
        let _one_at_a_time = self.diagnosis.running.lock().await;
        let status = self.parts.store.cluster().map(Cluster::status);
        let reachable =
            status.map_or(0, |status| status.peers.iter().filter(|peer| peer.reachable).count());
        {
            let mut last = self.diagnosis.last();
            let same = std::mem::replace(&mut last.reachable, reachable) == reachable;
            if same && last.at.is_some_and(|at| at.elapsed() < CACHE_TTL) {
                return Ok(last.found.clone());
            }
        }
        let cluster = self.parts.store.cluster();
        let (troubles, failing) =
            tokio::join!(provider_errors(cluster), failing::gather(&self.parts.name, cluster));
        let inner = self.clone();
        let inspect = move || inner.inspect(&troubles, &failing);
        self.parts.control.spawn_blocking(inspect).await.map_err(|_error| interrupted())
    }

    fn inspect(
        &self,
        troubles: &Gathered<BTreeMap<String, Trouble>>,
        failing: &Gathered<Reports>,
    ) -> Arc<Findings> {
        let at = Instant::now();
        let in_force = self.parts.readiness.view.load();
        let compiled = &in_force.compiled;
        let (seen, of_plan, mut newest) = {
            let mut last = self.diagnosis.last();
            (std::mem::take(&mut last.seen), last.of_plan.clone(), last.newest)
        };
        let known = Some(of_plan)
            .filter(|(report, _)| std::ptr::eq(report.as_ptr(), Arc::as_ptr(&compiled.report)));
        let (_, of_plan) = known.unwrap_or_else(|| {
            let mut found = objects::inspect(compiled, &in_force.sources);
            if let Ok(settings) = self.parts.settings() {
                objects::add_advice(compiled, &settings, &mut found);
            }
            (Weak::new(), Arc::new(found))
        });
        let mut all: Vec<Finding> = Vec::new();
        let mut found = Findings::default();
        let of_cluster = self.parts.peer_problems.iter().flat_map(|problems| problems.current());
        all.extend(of_cluster.map(peers::of_problem));
        if let Some(cluster) = self.parts.store.cluster() {
            let status = cluster.status();
            all.extend(peers::inspect(&status, newest));
            newest = peers::newest(&status);
        }
        all.extend(providers::inspect(&troubles.value));
        all.extend(peers::of_backups(&self.parts));
        all.extend(process::inspect(&self.parts));
        all.extend(features::inspect(&self.parts));
        servers::inspect(&compiled.report, &mut found);
        requests::inspect(&failing.value, &compiled.report, &mut found);
        found.add_all(&of_plan);
        certificates::inspect(
            &compiled.listed_certificates,
            &self.parts.store.inventory(),
            &mut found,
        );
        let now = now();
        let mut dated = HashMap::new();
        let mut date = |finding: &mut Finding| {
            let key = finding.key();
            let first = dated.get(&key).or_else(|| seen.get(&key)).copied().unwrap_or(now);
            dated.insert(key, first);
            finding.since.get_or_insert(first);
            now - first >= finding.grace_seconds
        };
        found.date(&mut date);
        all.retain_mut(date);
        found.put_first(all);
        found.missing_peers = &troubles.missing | &failing.missing;
        found.place(&self.parts.providers, compiled);
        let found = Arc::new(found);
        let mut last = self.diagnosis.last();
        last.at = Some(at);
        last.found = found.clone();
        last.seen = dated;
        last.newest = newest;
        last.of_plan = (Arc::downgrade(&compiled.report), of_plan);
        found
    }
}

/// Providers run on the leader, except those whose source is local to each peer.
async fn provider_errors(cluster: Option<&Cluster>) -> Gathered<BTreeMap<String, Trouble>> {
    let mut all = Gathered { value: source_errors::now(), missing: MissingPeers::new() };
    if let Some(cluster) = cluster.filter(|cluster| !cluster.leadership().borrow().me) {
        match TOPIC.call_leader(cluster, &()).await {
            Ok((_, errors)) => all.value.extend(errors),
            Err(_) => all.missing.extend(cluster.status().leader),
        }
    }
    all
}
