//! The HTTP API: Traefik's read calls, our write calls, health.
//!
//! Every path is served by the one handler behind `api@internal`; encoded path segments are kept while matching.

mod ai;
mod backups;
mod bans;
mod cache;
pub mod calls;
mod certificate_actions;
mod certificates;
mod changes;
mod condition;
mod credentials;
pub mod dashboard;
mod diagnosis;
mod document;
mod elements;
mod events;
pub mod explain;
pub mod flow;
mod history;
mod idempotency;
mod index;
mod items;
mod large_bodies;
mod list;
pub mod login_roles;
mod logins;
mod maintenance;
mod mask;
mod members;
mod on_demand;
mod overview;
pub mod parts;
pub mod ping;
mod plugins;
mod problem;
mod read;
mod replicated_tokens;
mod requests;
mod resolvers;
pub mod rest;
mod route;
mod servers;
mod summary;
pub mod support;
mod tls_options;
pub mod tokens;
mod traffic;
mod unhealthy_servers;
mod watch;
mod write;

use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use http::{HeaderValue, Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use pontoon_backup::Backups;
use pontoon_control::providers::files::Files;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::runtime;
use tokio::sync::Semaphore;

pub use document::OBJECT_KINDS;

use pontoon_ai::gateway::Gateway;
use pontoon_base::task::run_blocking;
use pontoon_compile::Report;
use pontoon_control::membership::admission::Admission;
use pontoon_control::documents::Store;
use pontoon_control::plan::follow::{InForce, View};
use pontoon_control::membership::peer_problems::PeerProblems;
use pontoon_control::monitoring::requests::Requests;
use pontoon_control::monitoring::traffic::{Everywhere, Rates};
use pontoon_http::{Body, Handler, ProxyError, Request, Response};
use pontoon_observe::traffic::Kind as Counted;
use pontoon_plugins::Loader;
use pontoon_presence::Presence;
use pontoon_provider::Providers;

use calls::{Calls, Owner};
use flow::{Addresses, Flow};
use index::Index;
use items::{Item, Kind};
use ping::Readiness;

/// What the API tells of the startup configuration.
pub struct Facts {
    /// `api.basePath`, without a slash at its end.
    pub base_path: String,
    /// Entry points: name to options as JSON.
    pub entry_points: Vec<(String, Value)>,
    /// The whole, anonymised.
    pub anonymous: Value,
    /// `features` of the overview.
    pub features: Value,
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
    pub plugins: Arc<Loader>,
    pub gateway: Arc<Gateway>,
    pub store: Store,
    pub providers: Providers,
    pub readiness: Readiness,
    pub traffic: Arc<Everywhere>,
    pub requests: Requests,
    /// Present in a cluster.
    pub peer_problems: Option<Arc<PeerProblems>>,
    /// Present with `cluster.publicAddresses` or `cluster.floatingAddresses`.
    pub presence: Option<Presence>,
    /// Present in a cluster.
    pub admission: Option<Arc<Admission>>,
    /// Present in a cluster.
    pub backups: Option<Arc<Backups>>,
    /// Present in a cluster with `providers.file`.
    pub files: Option<Arc<Files>>,
    /// What has changed in the startup configuration file since the start.
    pub pending_restart: tokio::sync::watch::Receiver<Option<String>>,
}

/// Traefik's calls that are worked on at once; others wait. Each takes a thread.
const READS_MAX: usize = 4;

/// Answers the API's calls.
pub struct Api {
    reads: Arc<Reads>,
    places: Arc<Semaphore>,
    /// The calls of docs/API.md.
    more: Option<Calls>,
}

impl Api {
    pub fn new(reads: Reads, more: Option<Calls>) -> Self {
        Self { reads: Arc::new(reads), places: Arc::new(Semaphore::new(READS_MAX)), more }
    }
}

/// Answers Traefik's calls.
pub struct Reads {
    facts: Facts,
    view: View,
    store: Store,
    /// The control plane's threads.
    control: runtime::Handle,
    providers: Providers,
    addresses: Addresses,
    traffic: Arc<Everywhere>,
    index: Index,
}

impl Reads {
    pub fn new(
        facts: Facts,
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
        }
    }

    /// The traffic that a list is to be sorted by, if that is asked: other peers tell theirs.
    async fn rates(self: &Arc<Self>, path: &str, query: &str) -> Option<Arc<Rates>> {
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
    fn detail(&self, now: &InForce, kind: Kind, one: Item<'_>, query: &list::Query) -> Value {
        let mut shown = one.to_json();
        let Some(fields) = shown.as_object_mut() else { return shown };
        if kind.word() == "router" || query.get("withSource") == Some("true") {
            let place = kind.place(&self.providers, &now.compiled, one.name);
            fields
                .insert("source".to_owned(), place.map_or_else(|| json!({}), |place| json!(place)));
        }
        if kind.word() == "router" {
            let flow = Flow::of_router(&now.compiled, &self.addresses, kind, one);
            fields.insert("flow".to_owned(), json!(flow));
        }
        shown
    }
}

#[async_trait]
impl Handler for Api {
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
            && is_ours(request.method(), &segments)
        {
            return more.handle(request).await;
        }
        let (inside, uri) = (inside.to_owned(), request.uri().clone());
        let reads = self.reads.clone();
        let rates = {
            let _place = self.places.acquire().await;
            reads.rates(&inside, uri.query().unwrap_or_default()).await
        };
        let is_owner = request.extensions().get::<Owner>().is_some();
        let (more, headers) = (self.more.clone(), request.headers().clone());
        let login = request.extensions().get::<pontoon_login::Login>().cloned();
        // There may be a hundred thousand objects: a core that proxies has no time for them.
        let work = run_blocking(&self.reads.control, &self.places, move || {
            let segments: Vec<&str> = inside.split('/').collect();
            let query = list::Query::parse(uri.query().unwrap_or_default());
            let is_trusted =
                is_owner || more.is_some_and(|calls| calls.has_role(&headers, login.as_ref()));
            reads.read(&segments, &query, rates.as_deref(), is_trusted)
        });
        let answer = work.await.map_err(|error| ProxyError::Internal(error.to_string()))??;
        // Of the paths that there are, only GET is routed.
        if request.method() != Method::GET {
            let mut refusal = Response::new(Body::Empty);
            *refusal.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
            return Ok(refusal);
        }
        Ok(answer)
    }
}

/// True for the calls that Traefik does not have.
fn is_ours(method: &Method, segments: &[&str]) -> bool {
    (method == Method::DELETE && matches!(segments, ["api", "certificates", _]))
        || matches!(
            segments,
            [
                "api",
                "config"
                    | "cluster"
                    | "servers"
                    | "explain"
                    | "check"
                    | "ready"
                    | "plugins"
                    | "waf"
                    | "bans"
                    | "cache"
                    | "logins"
                    | "geoip"
                    | "maintenance"
                    | "ai"
                    | "problems"
                    | "requests"
                    | "resolvers"
                    | "summary"
                    | "tokens"
                    | "traffic",
                ..
            ] | ["api", "certificates", "import" | "export"]
                | ["api", "certificates", _, "renew" | "revoke"]
        )
}

impl Reads {
    fn read(
        &self,
        segments: &[&str],
        query: &list::Query,
        rates: Option<&Rates>,
        is_trusted: bool,
    ) -> Result<Response, ProxyError> {
        let now = &*self.view.load();
        let report = &now.compiled.report;
        let shown = |kind, one: Item<'_>, element| visible(kind, one, element, is_trusted);
        match segments {
            // No name is empty.
            ["api", .., ""] => Err(ProxyError::NotFound),
            ["api", "version"] => {
                let mut version = answer(StatusCode::OK, &self.version());
                let kind = HeaderValue::from_static("application/json; charset=UTF-8");
                version.headers_mut().insert(header::CONTENT_TYPE, kind);
                Ok(version)
            }
            ["api", "support-dump"] => Ok(self.dump(report)),
            ["api", "rawdata"] => Ok(answer(StatusCode::OK, &rawdata(report, is_trusted))),
            ["api", "overview"] => {
                Ok(answer(StatusCode::OK, &overview::of(now, &self.store.inventory(), &self.facts)))
            }
            ["api", "entrypoints"] => {
                let all =
                    self.facts.entry_points.iter().map(|(name, options)| named(options, name));
                Ok(list::page(all.collect(), query))
            }
            ["api", "entrypoints", id] => {
                let id = decoded(id);
                let found = self.facts.entry_points.iter().find(|(name, _)| *name == id);
                Ok(match found {
                    Some((name, options)) => answer(StatusCode::OK, &named(options, name)),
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
                Ok(kind.find(report, &id).map_or_else(
                    || missing(kind.word(), &id),
                    |one| {
                        answer(
                            StatusCode::OK,
                            &shown(kind, one, self.detail(now, kind, one, query)),
                        )
                    },
                ))
            }
            _ => Err(ProxyError::NotFound),
        }
    }

    fn certificate(&self, now: &InForce, name: &str) -> Response {
        let found =
            certificates::find(&self.store.inventory(), &now.compiled.listed_certificates, name);
        found.map_or_else(|| missing("certificate", name), |one| answer(StatusCode::OK, &one))
    }

    fn dump(&self, report: &Report) -> Response {
        let version = json!({
            "version": env!("CARGO_PKG_VERSION"),
            "codename": "pontoon",
            "startDate": self.facts.started,
        });
        let bytes = |value: &Value| serde_json::to_vec(value).unwrap_or_default();
        let runtime = support::anonymous(&elements::rawdata(report));
        let files = [
            ("version.json", bytes(&version)),
            ("static-config.json", bytes(&self.facts.anonymous)),
            ("runtime-config.json", bytes(&runtime)),
        ];
        support::dump(&files, pontoon_base::clock::now().as_secs())
    }

    fn version(&self) -> Value {
        let mut version = json!({
            "Version": env!("CARGO_PKG_VERSION"),
            "Codename": "pontoon",
            "startDate": self.facts.started,
        });
        if let Some(fields) = version.as_object_mut() {
            if self.facts.disable_dashboard_ad {
                fields.insert("disableDashboardAd".to_owned(), json!(true));
            }
            if !self.facts.dashboard_name.is_empty() {
                fields.insert("dashboardName".to_owned(), json!(self.facts.dashboard_name));
            }
        }
        version
    }
}

/// `element` of the object `one`, as a caller may see it.
fn visible(kind: Kind, one: Item<'_>, mut element: Value, is_trusted: bool) -> Value {
    if !is_trusted && kind.word() == "router" {
        mask::hide_written_servers(&mut element);
    } else if !is_trusted {
        mask::hide_written(one.name, &mut element);
    }
    element
}

fn rawdata(report: &Report, is_trusted: bool) -> Value {
    let mut all = elements::rawdata(report);
    for section in ["middlewares", "services"].into_iter().filter(|_| !is_trusted) {
        for (name, element) in
            all.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten()
        {
            mask::hide_written(name, element);
        }
    }
    all
}

fn named(options: &Value, name: &str) -> Value {
    let mut element = options.clone();
    if let Some(fields) = element.as_object_mut() {
        fields.insert("name".to_owned(), json!(name));
    }
    element
}

/// The name in a segment of the path. Escapes that are none have been refused at the entry point; what is not UTF-8 is
/// the name of nothing.
fn decoded(segment: &str) -> Cow<'_, str> {
    percent_decode_str(segment).decode_utf8_lossy()
}

/// A JSON answer.
pub fn answer(status: StatusCode, value: &impl Serialize) -> Response {
    let mut bytes = serde_json::to_vec(value).unwrap_or_default();
    bytes.push(b'\n');
    let mut response = Response::new(Body::from(bytes::Bytes::from(bytes)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// An error of Traefik's calls: JSON that says it is text, as Go's `http.Error` makes it.
fn refusal(status: StatusCode, message: &str) -> Response {
    let mut response = answer(status, &json!({ "message": message }));
    let headers = response.headers_mut();
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    headers.insert(header::CONTENT_TYPE, text);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

fn missing(what: &str, id: &str) -> Response {
    refusal(StatusCode::NOT_FOUND, &format!("{what} not found: {id}"))
}
