//! Explains which router matches a request, why the others do not, and which middlewares and services follow.
//!
//! No request is sent. For each entry point, the routers are tried in the order of its routing table, and the first
//! match is followed down to its service. Every other router is listed with the reason why it does not take the
//! request, and those that come [nearest](Near) to matching are listed first.
//!
//! A child router names its parents in `parentRefs`, and is matched after their middlewares have run. Only root
//! routers, which have no parents, have entry points and TLS. A qualified name includes the provider, as in
//! `whoami@docker`.

use std::cmp::Reverse;
use std::sync::Arc;

use pontoon_config::reason::Reason;
use pontoon_router::Target;
use pontoon_service::{ServerStatus, State};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::compilation::Compiled;
use super::object_report::Status;
use super::report::Report;
use super::routers::compiled::CompiledRouter;
use super::settings::{EntryPointSettings, Settings};
use super::source::{INTERNAL, provider_of, qualify};

/// The maximum number of other routers reported per entry point, which bounds the size of the response.
const OTHERS_MAX: usize = 200;
/// How deep nested services and chains are followed. A limit is needed because they may form a cycle.
const DEPTH_MAX: usize = 8;
/// The maximum number of middlewares reported, since nested chains can expand to very many.
const MIDDLEWARES_MAX: usize = 256;

/// The request to explain.
pub struct RequestToExplain<'a> {
    /// The parts of the request that rules match.
    pub target: Target<'a>,
    /// Whether the request came over TLS.
    pub secure: bool,
    /// The port of the request's URL. If an entry point listens on it, the other entry points are omitted. Otherwise
    /// the port may be forwarded to any of them.
    pub port: Option<u16>,
    /// The entry point to explain. With `None`, all that have a router for the request are explained.
    pub entry_point: Option<&'a str>,
}

/// What one entry point does with the request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    pub entry_point: String,
    /// The router that takes the request; `None`: 404.
    pub router: Option<Router>,
    /// Why that router responds with 503: it is disabled, and has a guard.
    #[serde(
        default,
        deserialize_with = "reason_from_text",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "Option<String>")]
    pub disabled: Option<Reason>,
    /// The router on the way that is in maintenance: it responds with 503 after its middlewares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Arc<str>>,
    /// The parent routers that the request passes before `router`, outermost first. Child routers are matched against
    /// the original request, without the changes that a parent's middlewares would make.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub through: Vec<Router>,
    /// In the order in which they are passed; chains are followed by their parts.
    pub middlewares: Vec<Middleware>,
    pub service: Option<Service>,
    /// The other routers, those that nearly take the request first, else in the order in which they would be tried.
    pub others: Vec<Other>,
    /// Routers that are left out of `others`.
    pub omitted: usize,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplainedRouter")]
pub struct Router {
    pub name: Arc<str>,
    pub rule: String,
    pub priority: i64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplainedMiddleware")]
pub struct Middleware {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplainedService")]
pub struct Service {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<Server>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<Service>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ExplainedServer")]
pub struct Server {
    pub url: String,
    pub up: bool,
    /// What an operator decided.
    pub state: State,
    /// The peer through which this one reaches it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<Arc<str>>,
}

/// A router that does not take the request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UnmatchedRouter")]
pub struct Other {
    pub name: Arc<str>,
    pub rule: String,
    pub priority: i64,
    pub reason: String,
    #[serde(skip_deserializing)]
    #[schemars(with = "u8")]
    pub near: Near,
}

/// How close a router is to matching the request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Near {
    /// The router requires another host.
    #[default]
    Far,
    /// The router matches the host.
    Host,
    /// The router's rule matches, but another router is tried before it, or it is disabled.
    Rule,
}

impl Serialize for Near {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(*self as u8)
    }
}

fn reason_from_text<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Reason>, D::Error> {
    Ok(Option::<String>::deserialize(deserializer)?.map(Reason::from))
}

/// Where a request goes after it has matched a router.
pub struct Continuation {
    /// The hosts in the router's rule.
    pub hosts: Vec<String>,
    pub middlewares: Vec<Middleware>,
    /// The service, or `None` for a parent router, which has child routers instead.
    pub service: Option<Service>,
}

impl Compiled {
    /// Returns the configured name of an HTTP router, and whether the router is in maintenance. An entry point can make
    /// a renamed copy of a router, and `router` may be the name of such a copy. Maintenance is always turned on and off
    /// by the configured name.
    pub fn maintenance(&self, router: &str) -> Option<(Arc<str>, bool)> {
        Some(self.maintenance_of(self.state.routers.get(router)?))
    }

    fn maintenance_of(&self, router: &CompiledRouter) -> (Arc<str>, bool) {
        (
            router.configured_name().clone(),
            self.state.maintenance.contains_key(router.configured_name()),
        )
    }

    /// Returns the middlewares and the service of an HTTP router, whether it is enabled or not.
    pub fn middlewares_and_service(&self, router: &str) -> Option<Continuation> {
        let router = self.state.routers.get(router)?;
        let options = &router.report.options;
        let provider = router.provider();
        let mut middlewares = Vec::new();
        for name in &options.middlewares {
            add_middleware(&self.report, &qualify(name, provider), &mut middlewares, 0);
        }
        let service = if options.service.is_empty() {
            None
        } else {
            Some(describe_service(&self.report, &qualify(&options.service, provider), 0))
        };
        let hosts = router.rule.as_ref().map_or_default(|rule| rule.hosts());
        Some(Continuation { hosts, middlewares, service })
    }
}

/// Explains how the `compiled` configuration routes a request, with one explanation for each relevant entry point.
pub fn explain(
    compiled: &Compiled,
    settings: &Settings,
    request: &RequestToExplain<'_>,
) -> Vec<Explanation> {
    let has_requested_port = |entry_point: &EntryPointSettings| {
        !entry_point.udp && entry_point.port.is_some() && entry_point.port == request.port
    };
    let is_known_port = settings.entry_points.values().any(has_requested_port);
    let wanted = |(name, entry_point): &(&String, &EntryPointSettings)| match request.entry_point {
        Some(requested) => requested == *name,
        None => !is_known_port || has_requested_port(entry_point),
    };

    let entry_points = settings.entry_points.iter().filter(wanted).map(|(name, _)| {
        let routers = root_routers_of(compiled, settings, name);
        (name, routers)
    });
    // If the request names an entry point, or a port on which one listens, that entry point is always explained.
    // Otherwise the entry points without a router for the request's scheme are left out.
    let is_specific = request.entry_point.is_some() || is_known_port;
    entry_points
        .filter(|(_, routers)| {
            is_specific || routers.iter().any(|router| has_tls(router) == request.secure)
        })
        .map(|(name, routers)| explain_entry_point(name, routers, compiled, settings, request))
        .collect()
}

fn has_tls(router: &CompiledRouter) -> bool {
    router.report.options.tls.is_some()
}

/// Returns the root routers that name an entry point, including disabled ones, in the order in which they are tried.
fn root_routers_of<'a>(
    compiled: &'a Compiled,
    settings: &Settings,
    name: &str,
) -> Vec<&'a Arc<CompiledRouter>> {
    let names_entry_point = |router: &&Arc<CompiledRouter>| {
        let report = &router.report;
        // `applied` has all entry points that the router names, valid or not.
        let requested = report.applied.iter().flat_map(|applied| applied.entry_points.iter());
        report.valid_entry_points().iter().chain(requested).any(|named| *named == name)
    };
    let mut routers: Vec<_> = compiled.state.routers.iter().filter(names_entry_point).collect();
    routers.retain(|router| !router.is_child());
    sort_by_precedence(&mut routers, settings);
    routers
}

/// Sorts routers as the routing tables do: by priority, then by the rank of their provider, then by name.
fn sort_by_precedence(routers: &mut [&Arc<CompiledRouter>], settings: &Settings) {
    let rank = |router: &CompiledRouter| {
        let provider = router.provider();
        settings.precedence.iter().position(|other| other == provider).unwrap_or(usize::MAX)
    };
    routers.sort_by(|a, b| {
        b.report
            .priority
            .cmp(&a.report.priority)
            .then_with(|| rank(a).cmp(&rank(b)))
            .then_with(|| a.name.cmp(&b.name))
    });
}

/// Routes the request through `routers`, the root routers of one entry point, and down through their children.
fn explain_entry_point<'a>(
    entry_point: &str,
    mut routers: Vec<&'a Arc<CompiledRouter>>,
    compiled: &'a Compiled,
    settings: &Settings,
    request: &RequestToExplain<'_>,
) -> Explanation {
    let report = &compiled.report;
    let mut tried = Vec::new();
    let mut passed_parents = Vec::new();
    let mut middlewares = Vec::new();
    let mut maintenance = None;

    // Each round matches one layer of routers. The loop ends at a router with a service, or when none matches.
    let winner = loop {
        let winner = find_match(&routers, request, &mut tried);
        let Some(router) = winner else { break None };
        // An operator can put a router into maintenance, in which it responds with 503.
        let (configured_name, is_in_maintenance) = compiled.maintenance_of(router);
        // The outermost router in maintenance is the one that responds.
        maintenance = maintenance.or(is_in_maintenance.then_some(configured_name));
        for name in &router.report.options.middlewares {
            let name = qualify(name, router.provider());
            add_middleware(report, &name, &mut middlewares, 0);
        }
        let Some(children) = router.children() else { break winner };
        passed_parents.push(describe_router(router));
        let children = children.entries().iter();
        routers = children.filter_map(|entry| compiled.state.routers.get(&entry.name)).collect();
        sort_by_precedence(&mut routers, settings);
    };

    // A disabled router that has a guard (a middleware that can reject requests, such as a login) fails closed: it
    // still takes the request, and responds with 503. The explanation then has its errors instead of a service.
    let disabled = winner
        .filter(|router| router.fails_closed)
        .map(|router| Reason::all(&router.report.errors));
    let service = winner.filter(|router| !router.fails_closed).map(|router| {
        describe_service(report, &qualify(&router.report.options.service, router.provider()), 0)
    });
    let entry_point = entry_point.to_owned();
    let router = winner.map(describe_router);
    tried.sort_by_key(|tried| Reverse(tried.near));
    let omitted = tried.len().saturating_sub(OTHERS_MAX);
    let others = tried.iter().take(OTHERS_MAX).map(|tried| tried.describe(request)).collect();
    Explanation {
        entry_point,
        router,
        disabled,
        maintenance,
        through: passed_parents,
        middlewares,
        service,
        others,
        omitted,
    }
}

/// A router that does not take the request. There may be 100,000, so only the reported ones get a description.
struct UnmatchedRouter<'a> {
    router: &'a CompiledRouter,
    near: Near,
    /// The router that took the request before this one was tried, if any.
    winner: Option<&'a CompiledRouter>,
}

impl UnmatchedRouter<'_> {
    fn describe(&self, request: &RequestToExplain<'_>) -> Other {
        let Router { name, rule, priority } = describe_router(self.router);
        let outranked = || match self.winner {
            Some(winner) => format!("would match, but `{}` is tried before it", winner.name),
            None => String::new(),
        };
        let reason = mismatch_reason(self.router, request).unwrap_or_else(outranked);
        Other { name, rule, priority, reason, near: self.near }
    }
}

/// Returns the first of `routers` that takes the request. All others are added to `tried`.
fn find_match<'a>(
    routers: &[&'a Arc<CompiledRouter>],
    request: &RequestToExplain<'_>,
    tried: &mut Vec<UnmatchedRouter<'a>>,
) -> Option<&'a CompiledRouter> {
    let mut winner: Option<&CompiledRouter> = None;
    for router in routers {
        let rule = router.rule.as_ref();
        let near = match rule {
            Some(rule) if rule.matches(&request.target) => Near::Rule,
            Some(rule) if rule.matches_host(&request.target) => Near::Host,
            _ => Near::Far,
        };
        let rule_matches = near == Near::Rule;
        if winner.is_none() && rule_matches && mismatch_reason(router, request).is_none() {
            winner = Some(router);
            continue;
        }
        // A router for the other scheme is not a full match, even though its rule matches.
        let near = if rule_matches && !matches_scheme(router, request) { Near::Host } else { near };
        tried.push(UnmatchedRouter { router, near, winner });
    }
    winner
}

fn describe_router(router: &CompiledRouter) -> Router {
    let report = &router.report;
    let rule = report.options.rule.to_string();
    Router { name: router.name.clone(), rule, priority: report.priority }
}

/// Whether the router serves the request's scheme: with TLS, or without.
fn matches_scheme(router: &CompiledRouter, request: &RequestToExplain<'_>) -> bool {
    // For child routers, the parents have already decided this.
    router.is_child() || has_tls(router) == request.secure
}

/// Explains why the router cannot take the request, or returns `None` if it can.
fn mismatch_reason(router: &CompiledRouter, request: &RequestToExplain<'_>) -> Option<String> {
    // A disabled router that fails closed still has its entry in the routing table, and so can take the request.
    if router.report.status == Status::Disabled && router.table_entry.is_none() {
        return Some(format!("disabled: {}", Reason::all(&router.report.errors)));
    }
    if !matches_scheme(router, request) {
        let how = if has_tls(router) { "over" } else { "without" };
        return Some(format!("takes requests {how} TLS only"));
    }
    match &router.rule {
        // `refusal` describes the first condition of the rule that the request fails, or is `None` if the rule matches.
        Some(rule) => rule.refusal(&request.target),
        None => Some("has no rule".to_owned()),
    }
}

/// Appends a middleware to `list`, followed by its members if it is a chain. `depth` is the number of chains around it,
/// which is 0 for a middleware that a router lists.
fn add_middleware(report: &Report, name: &str, list: &mut Vec<Middleware>, depth: usize) {
    if list.len() >= MIDDLEWARES_MAX {
        return;
    }
    let found = report.middlewares.get(name);
    let kind = found.map_or_default(|found| found.options.type_name());
    list.push(Middleware { name: name.to_owned(), kind });
    let chain = found.and_then(|found| found.options.chain.as_ref());
    if depth < DEPTH_MAX
        && let Some(chain) = chain
    {
        for member in &chain.middlewares {
            add_middleware(report, &qualify(member, provider_of(name)), list, depth + 1);
        }
    }
}

/// Describes a service with its servers and, recursively, its child services. `depth` is the number of services above
/// it, which is 0 for a router's own service.
fn describe_service(report: &Report, name: &str, depth: usize) -> Service {
    let Some(found) = report.services.get(name) else {
        let kind = if provider_of(name) == INTERNAL { "internal" } else { "missing" }.to_owned();
        return Service { name: name.to_owned(), kind, servers: Vec::new(), services: Vec::new() };
    };

    let options = &found.object.options;
    let statuses = found.built.as_ref().map_or_default(|built| built.server_statuses());
    let servers = options.load_balancer.iter().flat_map(|balancer| &balancer.servers);
    let servers = servers.map(|server| {
        let url = server.name().into_owned();
        let status = statuses.iter().find(|status| *status.server == url);
        Server {
            url,
            // A server without a status, as in a service that has not been built, is shown as up.
            up: status.is_none_or(ServerStatus::up),
            state: status.map_or_default(|status| status.state),
            via: status.and_then(|status| status.via.clone()),
        }
    });

    let provider = provider_of(name);
    let children = if depth < DEPTH_MAX { options.children() } else { Vec::new() };
    Service {
        name: name.to_owned(),
        kind: options.kinds().first().map_or_else(|| "internal".to_owned(), ToString::to_string),
        servers: servers.collect(),
        services: children
            .into_iter()
            .map(|child| describe_service(report, &qualify(child, provider), depth + 1))
            .collect(),
    }
}
