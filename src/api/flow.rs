//! Builds the *flow* of a request: its entry point, certificate, middlewares, services and servers. Router details and
//! explanations include it.
//!
//! A [`Continuation`] is the part of the flow after the router has matched: its middlewares and its service.
//! `Compiled::middlewares_and_service` returns it for an HTTP router, and this module builds it for the *stream*
//! routers, which are those for TCP and UDP.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_base::date;
use pontoon_compile::explain::{Continuation, Explanation, Middleware, Server, Service};
use pontoon_compile::source::qualify;
use pontoon_compile::{Compiled, Report};
use pontoon_service::ServerStatus;
use schemars::JsonSchema;
use serde::Serialize;

use super::items::{Item, Kind};

/// How many servers, and how many child services, a flow lists for one service.
const SHOWN_MAX: usize = 8;
/// How deep nested TCP and UDP services are followed.
const DEPTH_MAX: usize = 4;

/// The configured address of each entry point, by its name.
pub type Addresses = Arc<BTreeMap<String, String>>;

/// The path of a request from its entry point to the servers.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Flow {
    entry_point: FlowEntryPoint,
    /// The certificate that clients get. Absent without TLS, and if TLS is passed through to the servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<FlowCertificate>,
    middlewares: Vec<Middleware>,
    /// Absent if the router has child routers.
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<FlowService>,
    /// The router's name as it is written, if this is an entry point's copy of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<Arc<str>>,
    /// Present if the router is in maintenance.
    #[serde(skip_serializing_if = "Option::is_none")]
    maintenance: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
struct FlowEntryPoint {
    name: String,
    address: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct FlowCertificate {
    names: Vec<String>,
    not_after: String,
}

#[derive(Serialize, JsonSchema)]
struct FlowService {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    servers: Vec<Server>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    services: Vec<FlowService>,
    /// How many servers or services are not listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<usize>,
}

impl Flow {
    /// The start of a flow: the entry point and the certificate. `host` is the server name that the client requests, or
    /// `None` if this proxy does not terminate TLS.
    fn at_entry_point(
        compiled: &Compiled,
        addresses: &Addresses,
        entry_point: &str,
        host: Option<&str>,
    ) -> Self {
        // A router may name one address of an entry point: `web@192.0.2.7`.
        let name = entry_point.split('@').next().unwrap_or_default();
        let address = addresses.get(entry_point).or_else(|| addresses.get(name));
        let tables = compiled.plan.entry_points.get(entry_point).map(|planned| &planned.tls);
        let pair = host.zip(tables).and_then(|(host, tables)| tables.certificate(host));
        Self {
            entry_point: FlowEntryPoint { name: entry_point.to_owned(), address: address.cloned() },
            certificate: pair.map(|pair| FlowCertificate {
                names: pair.names.clone(),
                not_after: date::rfc3339(pair.not_after),
            }),
            middlewares: Vec::new(),
            service: None,
            origin: None,
            maintenance: None,
        }
    }

    /// Adds the router's middlewares and its service.
    fn with_route(self, middlewares: Vec<Middleware>, service: Option<&Service>) -> Self {
        Self { middlewares, service: service.map(abridged), ..self }
    }

    /// The flow through a router, even a disabled one. `None` if `kind` is not a kind of router.
    pub(super) fn of_router(
        compiled: &Compiled,
        addresses: &Addresses,
        kind: Kind,
        router: Item<'_>,
    ) -> Option<Self> {
        let route = match kind {
            Kind::HttpRouter => compiled.middlewares_and_service(router.name)?,
            Kind::TcpRouter => stream_route(&compiled.report, router, Kind::TcpService),
            Kind::UdpRouter => stream_route(&compiled.report, router, Kind::UdpService),
            Kind::HttpService
            | Kind::TcpService
            | Kind::UdpService
            | Kind::HttpMiddleware
            | Kind::TcpMiddleware => return None,
        };

        let configured = router.entry_points();
        let entry_point = router
            .active_entry_points()
            .first()
            .map(|name| &**name)
            .or(configured.first().copied());
        // A rule without a host matches any name. The lookup then uses the empty name, which selects the default
        // certificate.
        let host = route.hosts.first().map_or("", String::as_str);
        let host = router.terminates_tls().then_some(host);
        let mut flow =
            Self::at_entry_point(compiled, addresses, entry_point.unwrap_or_default(), host);
        // A router on several entry points may be compiled into one renamed copy for each, such as `web-app@file` for
        // `app@file`. `origin` is the configured name, and is shown only for such a copy.
        if let (Kind::HttpRouter, Some((origin, is_on))) = (kind, compiled.maintenance(router.name))
        {
            flow.origin = Some(origin).filter(|origin| **origin != *router.name);
            flow.maintenance = is_on.then_some(true);
        }
        Some(flow.with_route(route.middlewares, route.service.as_ref()))
    }

    /// The flow of an explained request, or `None` if no router matches it.
    pub(super) fn of_explained(
        compiled: &Compiled,
        addresses: &Addresses,
        explained: &Explanation,
        host: Option<&str>,
    ) -> Option<Self> {
        explained.router.as_ref()?;
        let flow = Self::at_entry_point(compiled, addresses, &explained.entry_point, host);
        Some(flow.with_route(explained.middlewares.clone(), explained.service.as_ref()))
    }
}

/// Converts a service, keeping only its first [`SHOWN_MAX`] servers and children. `omitted` counts the others.
fn abridged(service: &Service) -> FlowService {
    let Service { name, kind, servers, services } = service;
    let omitted = servers.len().max(services.len()).saturating_sub(SHOWN_MAX);
    FlowService {
        name: name.clone(),
        kind: kind.clone(),
        servers: servers.iter().take(SHOWN_MAX).cloned().collect(),
        services: services.iter().take(SHOWN_MAX).map(abridged).collect(),
        omitted: (omitted > 0).then_some(omitted),
    }
}

/// The hosts, middlewares and service of a TCP or UDP router. `service_kind` is the kind of its service.
fn stream_route(report: &Report, router: Item<'_>, service_kind: Kind) -> Continuation {
    let provider = router.provider();
    let names = router.middlewares().into_iter().map(|name| qualify(name, provider));
    let middlewares = names.map(|name| {
        let found = Kind::TcpMiddleware.find(report, &name);
        Middleware { kind: found.map_or_default(Item::type_name), name }
    });
    let tcp_router = if service_kind == Kind::TcpService {
        report.streams.tcp.routers.get(router.name)
    } else {
        None
    };
    Continuation {
        hosts: tcp_router.map_or_default(|found| found.server_names()),
        middlewares: middlewares.collect(),
        service: Some(stream_service(
            report,
            service_kind,
            &qualify(router.service(), provider),
            0,
        )),
    }
}

/// Describes a TCP or UDP service with its servers and children. One that does not exist has the type `missing`.
fn stream_service(report: &Report, kind: Kind, name: &str, depth: usize) -> Service {
    let mut service = Service {
        name: name.to_owned(),
        kind: "missing".to_owned(),
        servers: Vec::new(),
        services: Vec::new(),
    };
    let Some(found) = kind.find(report, name) else { return service };
    service.kind = found.type_name();

    let statuses = found.server_statuses().unwrap_or_default();
    let servers = found.servers().into_iter().map(|address| {
        let status = statuses.iter().find(|status| *status.server == *address);
        Server {
            url: address.into_owned(),
            up: status.is_none_or(ServerStatus::up),
            state: status.map_or_default(|status| status.state),
            via: status.and_then(|status| status.via.clone()),
        }
    });
    service.servers = servers.collect();

    if depth < DEPTH_MAX {
        for (index, child) in found.children().into_iter().enumerate() {
            // `abridged` only counts the children that it omits, so their descendants are not needed.
            let child_depth = if index < SHOWN_MAX { depth + 1 } else { DEPTH_MAX };
            let child = qualify(child, found.provider());
            service.services.push(stream_service(report, kind, &child, child_depth));
        }
    }
    service
}
