//! The HTTP API: Traefik's read-only endpoints, Pontoon's own, those of features, and health checks.
//!
//! Every path is served by the one handler behind `api@internal`; encoded path segments are kept while matching.

mod audit;
mod backups;
pub mod calls;
mod certificate_actions;
mod certificates;
mod changes;
mod cluster_status;
mod condition;
pub mod dashboard;
mod diagnosis;
mod document;
mod elements;
mod events;
pub mod explain;
mod features;
pub mod flow;
mod guesses;
pub mod health;
mod history;
mod idempotency;
mod index;
mod items;
mod large_bodies;
mod list;
pub mod login_roles;
mod maintenance;
mod mask;
mod members;
mod on_demand;
mod overview;
pub mod parts;
pub mod ping;
mod placeholders;
mod read;
pub mod reload;
mod replicated_tokens;
mod requests;
mod resolvers;
mod response_schemas;
pub mod responses;
pub mod rest;
mod roots;
mod route;
mod secrets;
mod selection;
pub mod server_usage;
mod servers;
mod sets;
mod summary;
pub mod support;
mod tls_options;
pub mod tokens;
mod traffic;
mod unhealthy_servers;
mod watch;
mod write;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::sync::Arc;

use http::{HeaderValue, Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use pontoon_async_methods::async_methods;
use pontoon_backup::Backups;
use pontoon_control::providers::files::Files;
use pontoon_feature::api::{add_fields, json_response, traefik_error, with_missing_peers};
use pontoon_http::identity::Authenticator;
use pontoon_peers::Gathered;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::runtime;
use tokio::sync::Semaphore;

pub use diagnosis::Diagnosis;
pub use document::OBJECT_KINDS;
pub use features::RunningFeatures;
pub use overview::EnabledFeatures;
pub use reload::Reloader;

use pontoon_base::task::run_blocking;
use pontoon_compile::{Report, Status};
use pontoon_control::documents::Store;
use pontoon_control::membership::admission::Admission;
use pontoon_control::membership::peer_problems::PeerProblems;
use pontoon_control::monitoring::requests::Requests;
use pontoon_control::monitoring::traffic::{ClusterTraffic, Rates};
use pontoon_control::plan::follow::{ActivePlan, View};
use pontoon_http::{Body, Handler, ProxyError, Request, Response};
use pontoon_observe::traffic::Kind as Counted;
use pontoon_provider::Providers;

use calls::{NativeApi, Owner};
use flow::{Addresses, Flow};
use index::Index;
use items::{Item, Kind};
use mask::Masker;
use ping::Readiness;

/// What the API tells of the startup configuration.
pub struct StartupInfo {
    /// `api.basePath`, without a slash at its end.
    pub base_path: String,
    /// Entry points: name to options as JSON.
    pub entry_points: Vec<(String, Value)>,
    pub startup: support::StartupOptions,
    /// `features` of the overview.
    pub features: EnabledFeatures,
    /// `providers` of the overview.
    pub providers: Vec<&'static str>,
    /// RFC 3339.
    pub started: String,
    pub dashboard_name: String,
    pub disable_dashboard_ad: bool,
    /// `api.dashboard`
    pub dashboard: bool,
}

/// The running parts of this peer that the API tells of.
#[derive(Clone)]
pub struct ControlPlane {
    pub features: RunningFeatures,
    pub diagnosis: Diagnosis,
    pub store: Store,
    pub providers: Providers,
    pub readiness: Readiness,
    pub traffic: Arc<ClusterTraffic>,
    pub requests: Requests,
    pub watcher: Arc<pontoon_sets::watch::Watcher>,
    /// Present in a cluster.
    pub peer_problems: Option<Arc<PeerProblems>>,
    /// Present in a cluster.
    pub admission: Option<Arc<Admission>>,
    /// Present in a cluster.
    pub backups: Option<Arc<Backups>>,
    /// Present in a cluster.
    pub files: Option<Arc<Files>>,
    pub reloader: Reloader,
}

impl ControlPlane {
    /// The name of this peer.
    pub fn name(&self) -> &str {
        &self.features.context.name
    }

    /// Responds to the APIs of other peers, even if this one has none.
    pub fn serve_peers(&self) {
        if let Some(cluster) = self.store.cluster() {
            self.reloader.serve_peers(cluster);
            unhealthy_servers::serve_peers(cluster, self.readiness.view.clone());
            server_usage::serve_peers(cluster, self.readiness.view.clone());
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct VersionInfo {
    #[serde(rename = "Version")]
    version: &'static str,
    #[serde(rename = "Codename")]
    codename: &'static str,
    start_date: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    disable_dashboard_ad: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    dashboard_name: String,
}

/// JSON schemas of the options.
#[derive(Serialize, JsonSchema)]
struct OptionSchemas {
    startup: Value,
    dynamic: Value,
    /// By the name of the plugin.
    plugins: Value,
}

#[derive(Serialize, JsonSchema)]
struct EntryPointName {
    name: String,
}

/// Traefik's calls that are worked on at once; others wait. Each takes a thread.
const READS_MAX: usize = 4;

/// Answers the API's calls.
pub struct Api {
    reads: Arc<TraefikApi>,
    places: Arc<Semaphore>,
    /// The calls of docs/guides/API.md.
    more: Option<NativeApi>,
}

impl Api {
    pub fn new(reads: TraefikApi, more: Option<NativeApi>) -> Self {
        Self { reads: Arc::new(reads), places: Arc::new(Semaphore::new(READS_MAX)), more }
    }
}

/// Answers Traefik's calls.
pub struct TraefikApi {
    facts: StartupInfo,
    view: View,
    store: Store,
    /// The control plane's threads.
    control: runtime::Handle,
    providers: Providers,
    addresses: Addresses,
    traffic: Arc<ClusterTraffic>,
    index: Index,
    features: RunningFeatures,
}

impl TraefikApi {
    pub fn new(
        facts: StartupInfo,
        plane: &ControlPlane,
        control: runtime::Handle,
        addresses: Addresses,
    ) -> Self {
        Self {
            facts,
            view: plane.readiness.view.clone(),
            store: plane.store.clone(),
            control,
            providers: plane.providers.clone(),
            addresses,
            traffic: plane.traffic.clone(),
            index: Index::default(),
            features: plane.features.clone(),
        }
    }

    /// The traffic that a list is to be sorted by, if that is asked: other peers tell theirs.
    async fn rates(self: &Arc<Self>, path: &str, query: &str) -> Option<Arc<Gathered<Rates>>> {
        let kind = match path {
            "api/http/routers" => Counted::Router,
            "api/http/services" => Counted::Service,
            _ => return None,
        };
        if list::Query::parse(query).get("sortBy") != Some("rate") {
            return None;
        }
        let reads = self.clone();
        self.control.spawn(async move { reads.traffic.busiest(kind).await }).await.ok()
    }

    /// A router, where it is written, and the way behind it; a service or a middleware as Traefik shows it, or with its `source`.
    fn detail(&self, now: &ActivePlan, kind: Kind, one: Item<'_>, query: &list::Query) -> Value {
        let mut shown = one.to_json();
        if kind.word() == "router" || query.get("withSource") == Some("true") {
            let place = kind.place(&self.providers, &now.compiled, one.name);
            add_fields(&mut shown, &elements::Details { source: Some(elements::location(place)) });
        }
        if kind.word() == "router" {
            let flow = Flow::of_router(&now.compiled, &self.addresses, kind, one);
            add_fields(&mut shown, &elements::RouterDetails { flow });
        }
        shown
    }
}

#[async_methods]
impl Handler for Api {
    fn authenticator(&self) -> Option<&dyn Authenticator> {
        Some(self.more.as_ref()?)
    }

    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        let path = request.uri().path();
        let facts = &self.reads.facts;
        let base = facts.base_path.as_str();
        if facts.dashboard && path == if base.is_empty() { "/" } else { base } {
            let response = dashboard::redirect(&request, base);
            return Ok(dashboard::only_get(&request, response));
        }
        let inside = path.strip_prefix(base).and_then(|inside| inside.strip_prefix('/'));
        let Some(inside) = inside else {
            return Err(ProxyError::NotFound);
        };
        if let Some(file) = inside.strip_prefix("dashboard/").filter(|_| facts.dashboard) {
            let response = dashboard::file(file, request.headers())?;
            return Ok(dashboard::only_get(&request, response));
        }
        let segments: Vec<&str> = inside.split('/').collect();
        if let Some(more) = &self.more
            && more.handles(request.method(), &segments)
        {
            return more.handle(request).await;
        }
        if let Err(problem) = login_roles::reject_limited_token(request.exchange()) {
            return Ok(problem.into_response());
        }
        let (inside, uri) = (inside.to_owned(), request.uri().clone());
        let reads = self.reads.clone();
        let rates = {
            let _place = self.places.acquire().await;
            reads.rates(&inside, uri.query().unwrap_or_default()).await
        };
        let is_owner = request.extensions().get::<Owner>().is_some();
        let (more, headers) = (self.more.clone(), request.headers().clone());
        let login = more.as_ref().and_then(|calls| calls.login(request.exchange()));
        // There may be a hundred thousand objects: a core that proxies has no time for them.
        let work = run_blocking(&self.reads.control, &self.places, move || {
            let segments: Vec<&str> = inside.split('/').collect();
            let query = list::Query::parse(uri.query().unwrap_or_default());
            let masker = more.map(|calls| calls.masker(&headers, login.as_deref(), is_owner));
            let by_name = rates.as_ref().map(|rates| &rates.value);
            let response = reads.read(&segments, &query, by_name, &masker.unwrap_or_default());
            response.map(|response| match rates {
                Some(rates) => with_missing_peers(response, &rates.missing),
                None => response,
            })
        });
        let response = work.await.map_err(|error| ProxyError::Internal(error.to_string()))??;
        // Of the paths that there are, only GET is routed.
        if request.method() != Method::GET {
            let mut refusal = Response::new(Body::Empty);
            *refusal.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
            return Ok(refusal);
        }
        Ok(response)
    }
}

impl TraefikApi {
    fn read(
        &self,
        segments: &[&str],
        query: &list::Query,
        rates: Option<&Rates>,
        masker: &Masker,
    ) -> Result<Response, ProxyError> {
        let now = &*self.view.load();
        let report = &now.compiled.report;
        let shown = self.presenter(masker);
        match segments {
            // No name is empty.
            ["api", .., ""] => Err(ProxyError::NotFound),
            ["api", "version"] => {
                let mut version = json_response(StatusCode::OK, &self.version());
                let kind = HeaderValue::from_static("application/json; charset=UTF-8");
                version.headers_mut().insert(header::CONTENT_TYPE, kind);
                Ok(version)
            }
            ["api", "support-dump"] => self.dump(report),
            ["api", "schema"] => Ok(json_response(StatusCode::OK, &self.schemas(masker))),
            ["api", "rawdata"] => {
                Ok(json_response(StatusCode::OK, &elements::rawdata(report, masker)))
            }
            ["api", "overview"] => Ok(json_response(
                StatusCode::OK,
                &overview::of(now, &self.store.inventory(), &self.facts),
            )),
            ["api", "entrypoints"] => {
                let all =
                    self.facts.entry_points.iter().map(|(name, options)| named(options, name));
                Ok(list::page(all.collect(), query))
            }
            ["api", "entrypoints", id] => {
                let id = decoded(id);
                let found = self.facts.entry_points.iter().find(|(name, _)| *name == id);
                Ok(match found {
                    Some((name, options)) => json_response(StatusCode::OK, &named(options, name)),
                    None => missing("entry point", &id),
                })
            }
            ["api", "tls", "options"] => {
                Ok(list::page(tls_options::all(now, &self.providers), query))
            }
            ["api", "certificates"] => {
                let inventory = self.store.inventory();
                Ok(list::certificates(&inventory, &now.compiled.listed_certificates, query))
            }
            ["api", "certificates", id] => Ok(self.certificate(now, &decoded(id))),
            [
                "api",
                protocol @ ("http" | "tcp" | "udp"),
                kind @ ("routers" | "services" | "middlewares"),
            ] => {
                let kind = Kind::of(protocol, kind).ok_or(ProxyError::NotFound)?;
                let prepared = self.index.of(report, kind, &self.control);
                let chosen = list::objects(report, kind, &prepared, query, rates);
                Ok(list::page_of(chosen, query, |one| shown(kind, one, one.to_json())))
            }
            [
                "api",
                protocol @ ("http" | "tcp" | "udp"),
                kind @ ("routers" | "services" | "middlewares"),
                id,
            ] => {
                let kind = Kind::of(protocol, kind).ok_or(ProxyError::NotFound)?;
                let id = decoded(id);
                let Some(one) = kind.find(report, &id) else {
                    return Ok(missing(kind.word(), &id));
                };
                let detail = self.detail(now, kind, one, query);
                Ok(json_response(StatusCode::OK, &shown(kind, one, detail)))
            }
            _ => Err(ProxyError::NotFound),
        }
    }

    /// Completes an element with the problems that features have found while it runs, and masks its secrets.
    fn presenter(&self, masker: &Masker) -> impl Fn(Kind, Item<'_>, Value) -> Value {
        let problems = LazyCell::new(|| self.features.middleware_problems());
        move |kind, one, mut element| {
            if kind == Kind::HttpMiddleware
                && one.status() != Status::Disabled
                && let Some(titles) = problems.get(one.name)
            {
                let errors = one.errors().iter().map(|error| str::to_owned(error));
                let errors: Vec<_> = errors.chain(titles.iter().cloned()).collect();
                add_fields(&mut element, &json!({"status": "warning", "error": errors}));
            }
            visible(kind, one, element, masker)
        }
    }

    fn certificate(&self, now: &ActivePlan, name: &str) -> Response {
        let found =
            certificates::find(&self.store.inventory(), &now.compiled.listed_certificates, name);
        found
            .map_or_else(|| missing("certificate", name), |one| json_response(StatusCode::OK, &one))
    }

    fn schemas(&self, masker: &Masker) -> OptionSchemas {
        OptionSchemas {
            startup: (self.facts.startup.schema)().to_value(),
            dynamic: schemars::schema_for!(pontoon_dynamic::Configuration).to_value(),
            plugins: json!(masker.plugins.as_ref().map(|plugins| plugins.schemas())),
        }
    }

    fn dump(&self, report: &Report) -> Result<Response, ProxyError> {
        let version = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "codename": "pontoon",
            "startDate": self.facts.started,
        });
        let files = [
            ("version.json", version),
            ("static-config.json", support::anonymize(self.facts.startup.redacted())),
            (
                "runtime-config.json",
                support::anonymize(json!(elements::rawdata(report, &Masker::default()))),
            ),
        ];
        support::dump(&files, pontoon_base::clock::now().as_secs())
            .map_err(|error| ProxyError::Internal(error.to_string()))
    }

    fn version(&self) -> VersionInfo {
        VersionInfo {
            version: env!("CARGO_PKG_VERSION"),
            codename: "pontoon",
            start_date: self.facts.started.clone(),
            disable_dashboard_ad: self.facts.disable_dashboard_ad,
            dashboard_name: self.facts.dashboard_name.clone(),
        }
    }
}

/// `element` of the object `one`, as a caller may see it.
fn visible(kind: Kind, one: Item<'_>, element: Value, masker: &Masker) -> Value {
    masker.redact_element(&format!("{}/{}s", kind.protocol(), kind.word()), one.name, element)
}

fn named(options: &Value, name: &str) -> Value {
    let mut element = options.clone();
    add_fields(&mut element, &EntryPointName { name: name.to_owned() });
    element
}

/// The name in a segment of the path. Escapes that are none have been refused at the entry point; what is not UTF-8 is
/// the name of nothing.
fn decoded(segment: &str) -> Cow<'_, str> {
    percent_decode_str(segment).decode_utf8_lossy()
}

fn missing(what: &str, id: &str) -> Response {
    traefik_error(StatusCode::NOT_FOUND, &format!("{what} not found: {id}"))
}
