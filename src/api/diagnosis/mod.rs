//! `GET /problems`: the problems of all peers with their remedies, worst first.
//!
//! Each peer inspects itself (`local`), and any peer merges the reports of all (`cluster`). The diagnosis also runs
//! periodically, with or without `api`, to record when each problem began and to update the metrics.
//!
//! The other modules each check one subject, and return findings (`finding`).
//!
//! A *finding* is something wrong that a check has found. Once it has lasted long enough, it is reported as a
//! *problem*. (The type [`Problem`] is unrelated: it is an HTTP error response.) A *feature* is an optional component,
//! such as the cache, that reports its problems through its own trait.

mod cache;
mod causes;
mod certificates;
mod cluster;
mod engines;
mod features;
mod finding;
mod local;
mod metrics;
mod objects;
mod peers;
mod process;
mod providers;
mod requests;
mod resolvers;
mod roots;
mod servers;
mod sets;
mod sites;
mod tokens;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use http::HeaderValue;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_base::task::Group;
use pontoon_feature::Diagnostic;
use pontoon_feature::api::gathered_response;
use pontoon_feature::api::problem::Problem;
use pontoon_feature::problems::{ClusterProblems, ProblemSource};
use pontoon_http::Response;
use pontoon_observe::family::Family;

use super::ControlPlane;
use super::health::{ClusterProbes, Prober};
use super::parts::{ApiState, DeferredSettings, RequestHead, interrupted};
use cluster::Collector;
use local::DiagnosticCallbacks;

pub(super) use certificates::{CA_UNAVAILABLE_HINT, CERTIFICATE_PREMATURE, failing_order_hint};
pub(super) use objects::where_to_correct;
pub(super) use requests::{FAILING_REQUEST_KINDS, has_begun_to_fail, remedy};
pub(super) use resolvers::RESOLVER_HINT;
pub(super) use servers::is_failing_server;

const PAGE_SIZE_MAX: usize = 200;
/// How long a diagnosis is reused, so that clients that poll at the same time share it.
pub(super) const CACHE_TTL: Duration = Duration::from_millis(700);

/// The handle of the diagnosis. It exists before the components that are inspected, so that they can hold it.
#[derive(Clone, Default)]
pub struct Diagnosis {
    callbacks: DiagnosticCallbacks,
    /// The instances of the API; each reload builds a new one. They hold the tokens of `api.tokenFile`, whose expiry
    /// the diagnosis checks.
    apis: Arc<Mutex<Vec<Weak<ApiState>>>>,
    unusable_providers: Arc<Mutex<Vec<(&'static str, String)>>>,
    /// The collector, which merges the reports of all peers. Its task owns it. A strong reference here would be a
    /// cycle: the collector holds the control plane, which holds this handle.
    collector: Arc<OnceLock<Weak<Collector>>>,
}

impl Diagnosis {
    /// Registers a callback for the problems of a component that is not a feature. `source` may block.
    pub fn add_source(&self, source: impl Fn() -> Vec<Diagnostic> + Send + Sync + 'static) {
        self.callbacks.lock().push(Box::new(source));
    }

    /// Records the providers that are configured but could not be built, each with its error.
    pub fn set_unusable_providers(&self, errors: Vec<(&'static str, String)>) {
        *self.unusable_providers.lock() = errors;
    }

    /// Registers an API, so that the expiry of its file tokens is checked.
    pub(super) fn add_api(&self, api: &Arc<ApiState>) {
        let mut apis = self.apis.lock();
        apis.retain(|known| known.strong_count() > 0);
        apis.push(Arc::downgrade(api));
    }

    /// Starts the periodic diagnosis, and begins to respond to other peers.
    pub fn start(&self, plane: &ControlPlane, settings: DeferredSettings, tasks: &Group) {
        let collector = Collector::new(
            local::Inspector::new(plane.clone(), settings, self.callbacks.clone()),
            Prober::new(plane.clone(), tasks.clone()),
        );
        self.collector.get_or_init(|| Arc::downgrade(&collector));
        tasks.spawn_until_stopped(collector.clone().follow_peers());
        tasks.spawn_until_stopped(collector.run());
    }

    /// The metrics of the last diagnosis.
    pub fn metrics(&self) -> Vec<Family> {
        self.collector().map_or_default(|collector| collector.metrics.lock().families())
    }

    /// Has all peers open test connections to the servers of `routers`, or of all routers if the list is empty. Returns
    /// `None` while this peer starts or shuts down.
    pub(super) async fn probe(&self, routers: Vec<String>) -> Option<ClusterProbes> {
        let prober = self.collector()?.prober.clone();
        Some(prober.probe_everywhere(routers).await)
    }

    fn collector(&self) -> Option<Arc<Collector>> {
        self.collector.get()?.upgrade()
    }
}

#[async_methods]
impl ProblemSource for Diagnosis {
    async fn problems(&self) -> Option<Arc<ClusterProblems>> {
        self.collector()?.problems().await
    }
}

impl ApiState {
    /// `GET /problems`: the worst `per_page` problems. The header `X-Total-Count` counts all of them.
    pub(super) async fn problems(&self, head: &RequestHead) -> Result<Response, Problem> {
        let size = match head.query.get("per_page").map(str::parse::<usize>) {
            None => PAGE_SIZE_MAX,
            Some(Ok(size @ 1..)) => size.min(PAGE_SIZE_MAX),
            Some(_) => {
                return Err(Problem::bad_request("`per_page` must be a number of at least 1"));
            }
        };
        let found = self.parts.diagnosis.problems().await.ok_or_else(interrupted)?;
        let page: Vec<_> = found.listed.iter().take(size).collect();
        let mut response = gathered_response(page, &found.missing_peers);
        let total = found.listed.len() + found.omitted.values().sum::<usize>();
        response.headers_mut().insert("x-total-count", HeaderValue::from(total));
        Ok(response)
    }
}
