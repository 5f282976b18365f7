//! The interface between the core and its features, such as the cache or the firewall. `app/features.rs` lists them.

pub mod api;
pub mod problems;

use std::sync::Arc;
use std::time::Duration;

use pontoon_artifacts::Artifacts;
use pontoon_async_methods::async_methods;
use pontoon_base::task::Group;
use pontoon_cluster::Replica;
use pontoon_middleware::plugin::{Builder, Registry};
use pontoon_observe::family::Family;
use pontoon_peers::MissingPeers;
use pontoon_peers::lag::Monitored;
use pontoon_settings::{Current, Settings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How long an installation waits until this peer uses the file.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Ends the process during its start.
pub type StartError = Box<dyn std::error::Error + Send + Sync>;

/// The state of one feature on one peer. `pontoon check` creates it too, but does not start it.
#[async_methods]
pub trait Feature: Send + Sync {
    /// Builds its middlewares.
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        None
    }

    /// Errors in its startup configuration that show without a network. It may block.
    fn check(&self, _settings: &Settings) -> Vec<String> {
        Vec::new()
    }

    /// Loads what the first plan needs, serves its topics and spawns its tasks. Features start concurrently.
    async fn start(
        self: Arc<Self>,
        _settings: &Settings,
        _context: &Context,
    ) -> Result<(), StartError> {
        Ok(())
    }

    /// Errors for which a reload is refused. It may block, and changes nothing.
    fn check_reload(&self, _settings: &Settings) -> Vec<String> {
        Vec::new()
    }

    /// Applies a reloaded startup configuration.
    fn reload(&self, _settings: &Settings) {}

    /// Its API endpoints.
    fn routes(self: Arc<Self>) -> Vec<api::Route> {
        Vec::new()
    }

    /// Its entries in `GET /api/problems`.
    fn problems(&self) -> Vec<Diagnostic> {
        Vec::new()
    }

    fn metrics(&self) -> Vec<Family> {
        Vec::new()
    }

    /// Adds its fields to `GET /api/cluster`.
    fn extend_status(&self, _status: &mut Value) {}

    /// The fields that [`Self::extend_status`] adds.
    fn status_schema(&self) -> Option<api::SchemaFn> {
        None
    }

    /// The fields that [`Self::explain`] adds.
    fn explain_schema(&self) -> Option<api::SchemaFn> {
        None
    }

    /// Adds its fields to one middleware of `GET /api/explain`.
    async fn explain(
        &self,
        _context: &Context,
        _request: &http::request::Parts,
        _middleware: &mut Value,
    ) -> MissingPeers {
        MissingPeers::new()
    }
}

/// What a running peer offers to its features.
pub struct Context {
    /// The name of this peer.
    pub name: String,
    pub settings: Current,
    pub replica: Replica,
    pub lag: Arc<Monitored>,
    pub artifacts: Arc<Artifacts>,
    /// [`Registry::note_change`] rebuilds the middlewares of all features.
    pub registry: Arc<Registry>,
    pub tasks: Group,
}

impl Context {
    /// Waits a bounded time for a change of the registry after which `is_loaded` holds, and returns whether it does.
    pub async fn await_reload(&self, is_loaded: impl Fn() -> bool) -> bool {
        drop(
            tokio::time::timeout(RELOAD_TIMEOUT, self.registry.watch().wait_for(|_| is_loaded()))
                .await,
        );
        is_loaded()
    }
}

/// A problem that an operator has to know about.
#[derive(Debug)]
pub struct Diagnostic {
    pub severity: Severity,
    /// The label in metrics, in snake case. Together with `subject`, it identifies the problem over time.
    pub kind: &'static str,
    pub subject: Subject,
    pub title: String,
    pub detail: String,
    pub hint: &'static str,
    /// For this long it is part of normal operation.
    pub grace: Duration,
}

/// Sorts the worst first.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Requests fail, or nothing can be changed.
    Bad,
    /// An operator has to act soon.
    #[default]
    Warn,
}

impl Severity {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
        }
    }
}

/// What a [`Diagnostic`] is about.
#[derive(Debug)]
pub enum Subject {
    ThisPeer,
    /// A peer, or an address or zone that peers share.
    Cluster(String),
    Middleware(String),
    /// An HTTP router.
    Router(String),
    /// An HTTP service.
    Service(String),
    Provider(String),
    /// A set of `pontoon apply`.
    Set(String),
    Webhook(String),
}
