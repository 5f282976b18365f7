//! `/ping` and `/ready`: liveness and readiness.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use http::StatusCode;
use http::header::ACCEPT;
use pontoon_async_methods::async_methods;
use pontoon_cluster::{Cluster, Standing, Start};
use pontoon_control::overlay::Mode;
use pontoon_control::plan::follow::{ActivePlan, View};
use pontoon_http::{Body, Handler, ProxyError, Request, Response, SharedHandler, plain_text};

const NOTHING_RECEIVED: &str = "nothing has been received from the cluster yet";

/// Set once, when shutdown begins.
#[derive(Clone, Default)]
pub struct Draining(Arc<AtomicBool>);

impl Draining {
    pub fn begin(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub fn now(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// `ping@internal`: 200 `OK` for any method; below it, `/ready`.
///
/// Differs: a client that sends `Accept` gets a `Content-Type`, as the API's description promises. Traefik never sends one.
pub struct Ping {
    pub draining: Draining,
    /// While draining.
    pub terminating: StatusCode,
}

#[async_methods]
impl Handler for Ping {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        let (status, text) = if self.draining.now() {
            (self.terminating, self.terminating.canonical_reason().unwrap_or_default())
        } else {
            (StatusCode::OK, "OK")
        };
        if request.headers().contains_key(ACCEPT) {
            return Ok(plain_text(status, text));
        }
        let mut response = Response::new(Body::from(text));
        *response.status_mut() = status;
        Ok(response)
    }
}

/// Whether this peer may get traffic, and if not, why.
#[derive(Clone)]
pub struct Readiness {
    pub draining: Draining,
    pub view: View,
    /// Where one is configured: until it has heard what is in force there, a peer has nothing to serve.
    pub cluster: Option<Cluster>,
    /// Providers are configured: a cluster without documents will have some in a moment.
    pub has_providers: Arc<AtomicBool>,
    /// Serves `/ready/fit` in a cluster. A standalone peer is fit whenever it is ready.
    pub fitness: Arc<OnceLock<SharedHandler>>,
}

impl Readiness {
    pub fn check(&self) -> Result<(), Cow<'static, str>> {
        let now = self.view.load();
        if self.draining.now() {
            return Err("draining".into());
        }
        if now.plans == 0 {
            return Err("no configuration is active yet".into());
        }
        let Some(cluster) = &self.cluster else { return Ok(()) };
        // A removed peer falls behind too, which is only the consequence.
        let is_removed = *cluster.standing().borrow() == Standing::Removed;
        if let Some(trouble) = cluster.unready().filter(|_| !is_removed) {
            return Err(trouble.into());
        }
        self.check_standing(cluster, &now)?;
        if now.is_partial {
            return Err(NOTHING_RECEIVED.into());
        }
        match cluster.start_state() {
            Start::Asking if now.revision.0 > 0 => {
                Err("just started; requesting the latest revision".into())
            }
            Start::Hearing(newest) | Start::Heard(newest) if now.revision < newest => {
                Err(format!("just started: revision {} of {newest} is active", now.revision).into())
            }
            Start::Hearing(_) => Err("just started; receiving the latest revision".into()),
            Start::Asking | Start::Heard(_) | Start::Alone => Ok(()),
        }
    }

    fn check_standing(&self, cluster: &Cluster, now: &ActivePlan) -> Result<(), Cow<'static, str>> {
        match &*cluster.standing().borrow() {
            Standing::Removed => Err("removed from the cluster: it receives no updates".into()),
            // The copy of a running peer has routes, but no leader ever brings them up to date.
            Standing::Outside(reason)
                if !now.has_documents || cluster.start_state() == Start::Alone =>
            {
                Err(format!("not in a cluster yet: {reason}").into())
            }
            Standing::Returning(reason) => {
                Err(format!("removed from the cluster, and not readmitted yet: {reason}").into())
            }
            Standing::Member
                if !now.has_documents
                    && (self.has_providers.load(Ordering::Relaxed)
                        || now.revision < cluster.status().committed) =>
            {
                Err(NOTHING_RECEIVED.into())
            }
            Standing::Member | Standing::Outside(_) => Ok(()),
        }
    }
}

/// Answers `/ready`.
#[async_methods]
impl Handler for Readiness {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        if let Some(fitness) = self.fitness.get()
            && request.uri().path().trim_end_matches('/').ends_with("/ready/fit")
        {
            return fitness.handle(request).await;
        }
        let note = match &self.view.load().overlay.mode {
            Mode::Detached(reason) => {
                format!("it follows its own sources instead of the cluster's log: {reason}\n")
            }
            Mode::Starting | Mode::Following => String::new(),
        };
        Ok(match self.check() {
            Ok(()) => plain_text(StatusCode::OK, format!("ready\n{note}")),
            Err(reason) => plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n{note}")),
        })
    }
}
