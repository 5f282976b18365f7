//! Internal services, such as `api@internal` and `ping@internal`.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::Result;
use http::StatusCode;
use pontoon_api::calls::NativeApi;
use pontoon_api::dashboard::Dashboard;
use pontoon_api::flow::Addresses;
use pontoon_api::login_roles::{self, LoginRoles};
use pontoon_api::parts::{DeferredSettings, Parts};
use pontoon_api::ping::Ping;
use pontoon_api::rest::Rest;
use pontoon_api::{Api, ControlPlane, StartupInfo, TraefikApi, support};
use pontoon_base::date;
use pontoon_control::documents::Store;
use pontoon_control::plan::follow;
use pontoon_http::SharedHandler;
use pontoon_observe as observe;
use pontoon_startup::Startup;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::noop::Noop;
use super::socket::MakeApi;
use super::{CONTROL_GRACE, api_base_path, base_path, http_challenges};

/// When the internal services were first built, since 1970.
static STARTED: LazyLock<Duration> = LazyLock::new(pontoon_base::clock::now);

/// Handlers that answer nothing, for a compilation that is only looked at.
pub(crate) fn names_of_internal_services(startup: &Startup) -> HashMap<String, SharedHandler> {
    let mut names = vec!["noop", "ready"];
    names.extend(startup.ping.as_ref().map(|_| "ping"));
    names.extend(startup.api.as_ref().map(|_| "api"));
    names.extend(startup.api.as_ref().filter(|api| api.dashboard).map(|_| "dashboard"));
    let prometheus = startup.metrics.as_ref().and_then(|metrics| metrics.prometheus.as_ref());
    names.extend(prometheus.map(|_| "prometheus"));
    names.extend((!http_challenges(startup).is_empty()).then_some("acme-http"));
    names.extend(startup.providers.rest.as_ref().map(|_| "rest"));
    let handler: SharedHandler = Arc::new(Noop::default());
    names.into_iter().map(|name| (format!("{name}@internal"), handler.clone())).collect()
}

pub(super) fn internal_services(
    startup: &Startup,
    plane: &ControlPlane,
    more: Option<NativeApi>,
) -> HashMap<String, SharedHandler> {
    let (readiness, started) = (&plane.readiness, *STARTED);
    let mut services: HashMap<String, SharedHandler> = HashMap::new();
    let mut add = |name: &str, handler: SharedHandler| {
        services.insert(format!("{name}@internal"), handler);
    };
    add("noop", Arc::new(Noop::new(readiness.view.clone())));
    add("ready", Arc::new(readiness.clone()));
    if let Some(ping) = &startup.ping {
        let terminating = StatusCode::from_u16(ping.terminating_status_code)
            .unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        add("ping", Arc::new(Ping { draining: readiness.draining.clone(), terminating }));
    }
    if let Some(api) = &startup.api {
        let effective = startup.with_defaults();
        let facts = StartupInfo {
            base_path: base_path(&api.base_path),
            entry_points: effective
                .entry_points
                .iter()
                .map(|(name, options)| {
                    let mut options = options.clone();
                    // Shown also where it is not set, as what is in force.
                    let http = &mut options.http;
                    http.underscore_headers_strategy
                        .get_or_insert(http.alias_headers_strategy.unwrap_or_default());
                    (name.clone(), serde_json::to_value(options).unwrap_or_default())
                })
                .collect(),
            startup: support::StartupOptions::new(&effective),
            features: pontoon_api::EnabledFeatures {
                tracing: if startup.tracing.is_some() { "OTLP" } else { "" },
                metrics: startup
                    .metrics
                    .as_ref()
                    .map_or_default(observe::options::Metrics::backend),
                access_log: startup.access_log.is_some(),
            },
            providers: startup.providers.names(),
            started: date::rfc3339(started.as_secs()),
            dashboard_name: api.dashboard_name.clone(),
            disable_dashboard_ad: api.disable_dashboard_ad,
            dashboard: api.dashboard,
        };
        let control = tokio::runtime::Handle::current();
        let reads = TraefikApi::new(facts, plane, control, addresses(startup));
        add("api", Arc::new(Api::new(reads, more)));
        if api.dashboard {
            add("dashboard", Arc::new(Dashboard));
        }
    }
    services
}

/// What answers commands on this machine: `api@internal`. Without `api` it is one that no router
/// can name, and it costs nothing until a command asks.
pub(super) fn api_of_commands(
    startup: &Startup,
    plane: &ControlPlane,
    services: &HashMap<String, SharedHandler>,
    settings: DeferredSettings,
    leave: CancellationToken,
) -> MakeApi {
    if let Some(api) = services.get("api@internal").cloned() {
        return Box::new(|| Some(api));
    }
    let startup = Startup { api: Some(Default::default()), ..startup.clone() };
    let plane = plane.clone();
    Box::new(move || {
        let more = calls(&startup, &plane, settings, leave, CancellationToken::new()).ok()?;
        internal_services(&startup, &plane, more).remove("api@internal")
    })
}

/// Where entry points listen, as it is configured.
fn addresses(startup: &Startup) -> Addresses {
    let all = startup.entry_points.iter();
    Arc::new(all.map(|(name, options)| (name.clone(), options.address.clone())).collect())
}

/// The API's own calls.
pub(super) fn calls(
    startup: &Startup,
    plane: &ControlPlane,
    settings: DeferredSettings,
    leave: CancellationToken,
    superseded: CancellationToken,
) -> Result<Option<NativeApi>> {
    let Some(api) = &startup.api else { return Ok(None) };
    if api.writable == Some(true) && startup.cluster.is_none() {
        warn!(
            "changes made through the API are lost when this process exits: set `cluster.dataDir` to persist them"
        );
    }
    let timeout = startup.cluster.as_ref().map(|cluster| cluster.request_timeout.into());
    let calls = NativeApi::new(Parts {
        base_path: base_path(&api.base_path),
        store: plane.store.clone(),
        name: own_name(&plane.store),
        traffic: plane.traffic.clone(),
        requests: plane.requests.clone(),
        watcher: plane.watcher.clone(),
        peer_problems: plane.peer_problems.clone(),
        admission: plane.admission.clone(),
        files: plane.files.clone(),
        reloader: plane.reloader.clone(),
        superseded,
        backups: plane.backups.clone(),
        features: plane.features.clone(),
        diagnosis: plane.diagnosis.clone(),
        settings,
        readiness: plane.readiness.clone(),
        control: tokio::runtime::Handle::current(),
        writable: api.writable,
        login_roles: login_roles(startup)?,
        token_file: (!api.token_file.is_empty()).then(|| api.token_file.clone().into()),
        timeout: timeout.unwrap_or(CONTROL_GRACE),
        resolvers: startup
            .certificates_resolvers
            .iter()
            .filter_map(|(name, options)| Some((name.clone(), options.directory()?.to_owned())))
            .collect(),
        on_demand: startup
            .certificates_resolvers
            .iter()
            .filter_map(|(name, it)| Some((name.clone(), it.on_demand()?.clone())))
            .collect(),
        leave,
        providers: plane.providers.clone(),
        addresses: addresses(startup),
    })?;
    Ok(Some(calls))
}

/// `api.login`
pub(super) fn login_roles(startup: &Startup) -> Result<Option<LoginRoles>, login_roles::Error> {
    let login = startup.api.as_ref().and_then(|api| api.login.as_ref());
    login
        .map(|login| LoginRoles::new(&login.middleware, [&login.admin, &login.write, &login.read]))
        .transpose()
}

/// The peer's name in its cluster; alone, that of the machine.
pub(super) fn own_name(store: &Store) -> String {
    let name =
        store.cluster().map_or_else(pontoon_base::host::name, |cluster| cluster.status().name);
    Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or("pontoon").to_owned()
}

/// What takes the configurations of `providers.rest`.
pub(super) fn rest(
    startup: &Startup,
    store: &Store,
    view: &follow::PlanView,
) -> Option<SharedHandler> {
    startup.providers.rest.as_ref()?;
    Some(Arc::new(Rest::new(api_base_path(startup), store.clone(), view.clone())))
}
