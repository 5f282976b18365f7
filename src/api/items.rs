//! Borrowed views of a plan's objects for filtering and sorting. Only the requested page becomes JSON ([`super::elements`]).

use std::borrow::Cow;
use std::sync::Arc;

use pontoon_compile::source::split;
use pontoon_compile::{
    Compiled, ObjectReport, Report, RouterReport, ServiceReport, Status, StreamServiceReport,
};
use pontoon_config::entry_key::entry_key;
use pontoon_config::reason::Reason;
use pontoon_config::text::Text;
use pontoon_http::url::redact;
use pontoon_middleware as middleware;
use pontoon_provider::{Place, Providers};
use pontoon_service::{LoadBalancer, ServerStatus};
use pontoon_tcp as tcp;
use pontoon_udp as udp;
use serde_json::Value;

use super::elements;

/// A kind of objects that has a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    HttpRouter,
    TcpRouter,
    UdpRouter,
    HttpService,
    TcpService,
    UdpService,
    HttpMiddleware,
    TcpMiddleware,
}

impl Kind {
    /// By two parts of a path; `None` for what Traefik has no list of.
    pub(super) fn of(protocol: &str, kind: &str) -> Option<Self> {
        Some(match (protocol, kind) {
            ("http", "routers") => Self::HttpRouter,
            ("tcp", "routers") => Self::TcpRouter,
            ("udp", "routers") => Self::UdpRouter,
            ("http", "services") => Self::HttpService,
            ("tcp", "services") => Self::TcpService,
            ("udp", "services") => Self::UdpService,
            ("http", "middlewares") => Self::HttpMiddleware,
            ("tcp", "middlewares") => Self::TcpMiddleware,
            _ => return None,
        })
    }

    /// `http`, `tcp` or `udp`.
    pub(super) fn protocol(self) -> &'static str {
        match self {
            Self::HttpRouter | Self::HttpService | Self::HttpMiddleware => "http",
            Self::TcpRouter | Self::TcpService | Self::TcpMiddleware => "tcp",
            Self::UdpRouter | Self::UdpService => "udp",
        }
    }

    /// `router`, `service` or `middleware`.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::HttpRouter | Self::TcpRouter | Self::UdpRouter => "router",
            Self::HttpService | Self::TcpService | Self::UdpService => "service",
            Self::HttpMiddleware | Self::TcpMiddleware => "middleware",
        }
    }

    /// As in a path.
    pub(super) fn plural(self) -> &'static str {
        match self.word() {
            "router" => "routers",
            "service" => "services",
            _ => "middlewares",
        }
    }

    /// Where an object is written, as far as this peer knows. Blocks.
    pub(super) fn place(
        self,
        providers: &Providers,
        compiled: &Compiled,
        name: &str,
    ) -> Option<Place> {
        // An entry point may have made another router of it.
        let name = if self == Self::HttpRouter { compiled.written_as(name) } else { name };
        let (short, provider) = split(name);
        let kind = format!("{}/{}", self.protocol(), self.plural());
        providers.place(provider, &entry_key(&kind, short))
    }

    /// All of the kind, by rising names.
    pub(super) fn all(self, report: &Report) -> Vec<Item<'_>> {
        fn items<'a, T>(
            all: impl Iterator<Item = (&'a Arc<str>, T)>,
            one: impl Fn(T) -> One<'a>,
        ) -> Vec<Item<'a>> {
            all.map(|(name, report)| Item { name, one: one(report) }).collect()
        }
        let (tcp, udp) = (&report.streams.tcp, &report.streams.udp);
        match self {
            Self::HttpRouter => items(report.routers.iter(), |one| One::Router(Router::Http(one))),
            Self::TcpRouter => {
                items(tcp.routers.iter(), |one| One::Router(Router::Tcp(&one.report)))
            }
            Self::UdpRouter => items(udp.routers.iter(), |one| One::Router(Router::Udp(one))),
            Self::HttpService => {
                items(report.services.iter(), |one| One::Service(Service::Http(one)))
            }
            Self::TcpService => items(tcp.services.iter(), |one| One::Service(Service::Tcp(one))),
            Self::UdpService => items(udp.services.iter(), |one| One::Service(Service::Udp(one))),
            Self::HttpMiddleware => {
                items(report.middlewares.iter(), |one| One::Middleware(Middleware::Http(one)))
            }
            Self::TcpMiddleware => {
                items(tcp.middlewares.iter(), |one| One::Middleware(Middleware::Tcp(one)))
            }
        }
    }

    /// The one with this qualified name.
    pub(super) fn find<'a>(self, report: &'a Report, name: &'a str) -> Option<Item<'a>> {
        let (tcp, udp) = (&report.streams.tcp, &report.streams.udp);
        let one = match self {
            Self::HttpRouter => One::Router(Router::Http(report.routers.get(name)?)),
            Self::TcpRouter => One::Router(Router::Tcp(&tcp.routers.get(name)?.report)),
            Self::UdpRouter => One::Router(Router::Udp(udp.routers.get(name)?)),
            Self::HttpService => One::Service(Service::Http(report.services.get(name)?)),
            Self::TcpService => One::Service(Service::Tcp(tcp.services.get(name)?)),
            Self::UdpService => One::Service(Service::Udp(udp.services.get(name)?)),
            Self::HttpMiddleware => {
                One::Middleware(Middleware::Http(report.middlewares.get(name)?))
            }
            Self::TcpMiddleware => One::Middleware(Middleware::Tcp(tcp.middlewares.get(name)?)),
        };
        Some(Item { name, one })
    }
}

/// An object that may be asked for.
#[derive(Clone, Copy)]
pub(super) struct Item<'a> {
    /// `name@provider`
    pub(super) name: &'a str,
    one: One<'a>,
}

/// What became of it.
#[derive(Clone, Copy)]
enum One<'a> {
    Router(Router<'a>),
    Service(Service<'a>),
    Middleware(Middleware<'a>),
}

#[derive(Clone, Copy)]
enum Router<'a> {
    Http(&'a RouterReport),
    Tcp(&'a RouterReport<tcp::options::Router>),
    Udp(&'a RouterReport<udp::options::Router>),
}

#[derive(Clone, Copy)]
enum Service<'a> {
    Http(&'a ServiceReport),
    Tcp(&'a StreamServiceReport),
    Udp(&'a ObjectReport<udp::options::Service>),
}

#[derive(Clone, Copy)]
enum Middleware<'a> {
    Http(&'a ObjectReport<middleware::Options>),
    Tcp(&'a ObjectReport<tcp::options::Middleware>),
}

impl<'a> Item<'a> {
    /// As lists and details show it.
    pub(super) fn to_json(self) -> Value {
        let name = self.name;
        match self.one {
            One::Router(Router::Http(one)) => elements::http_router(name, one),
            One::Router(Router::Tcp(one)) => elements::tcp_router(name, one),
            One::Router(Router::Udp(one)) => elements::udp_router(name, one),
            One::Service(Service::Http(one)) => elements::http_service(name, one),
            One::Service(Service::Tcp(one)) => elements::tcp_service(name, one),
            One::Service(Service::Udp(one)) => elements::object(name, one),
            One::Middleware(Middleware::Http(one)) => elements::http_middleware(name, one),
            One::Middleware(Middleware::Tcp(one)) => elements::object(name, one),
        }
    }

    pub(super) fn provider(self) -> &'a str {
        split(self.name).1
    }

    pub(super) fn status(self) -> Status {
        match self.one {
            One::Router(Router::Http(one)) => one.status,
            One::Router(Router::Tcp(one)) => one.status,
            One::Router(Router::Udp(one)) => one.status,
            One::Service(Service::Http(one)) => one.object.status,
            One::Service(Service::Tcp(one)) => one.object.status,
            One::Service(Service::Udp(one)) => one.status,
            One::Middleware(Middleware::Http(one)) => one.status,
            One::Middleware(Middleware::Tcp(one)) => one.status,
        }
    }

    /// What is wrong with it.
    pub(super) fn errors(self) -> &'a [Reason] {
        match self.one {
            One::Router(Router::Http(one)) => &one.errors,
            One::Router(Router::Tcp(one)) => &one.errors,
            One::Router(Router::Udp(one)) => &one.errors,
            One::Service(Service::Http(one)) => &one.object.errors,
            One::Service(Service::Tcp(one)) => &one.object.errors,
            One::Service(Service::Udp(one)) => &one.errors,
            One::Middleware(Middleware::Http(one)) => &one.errors,
            One::Middleware(Middleware::Tcp(one)) => &one.errors,
        }
    }

    /// The type of a service or a middleware.
    pub(super) fn type_name(self) -> String {
        match self.one {
            One::Router(_) => String::new(),
            One::Service(Service::Http(one)) => elements::service_type(one),
            One::Service(Service::Tcp(one)) => elements::type_of(&*one.object.options),
            One::Service(Service::Udp(one)) => elements::type_of(&*one.options),
            One::Middleware(Middleware::Http(one)) => one.options.type_name(),
            One::Middleware(Middleware::Tcp(one)) => elements::type_of(&*one.options),
        }
    }

    fn router(self) -> Option<Router<'a>> {
        match self.one {
            One::Router(router) => Some(router),
            One::Service(_) | One::Middleware(_) => None,
        }
    }

    /// Of a router that has one.
    pub(super) fn rule(self) -> &'a str {
        match self.router() {
            Some(Router::Http(one)) => &one.options.rule,
            Some(Router::Tcp(one)) => &one.options.rule,
            Some(Router::Udp(_)) | None => "",
        }
    }

    /// The service of a router, as it is written there.
    pub(super) fn service(self) -> &'a str {
        match self.router() {
            Some(Router::Http(one)) => &one.options.service,
            Some(Router::Tcp(one)) => &one.options.service,
            Some(Router::Udp(one)) => &one.options.service,
            None => "",
        }
    }

    /// The middlewares of a router, as they are written there.
    pub(super) fn middlewares(self) -> Vec<&'a str> {
        match self.router() {
            Some(Router::Http(one)) => one.options.middlewares.iter().map(|it| &**it).collect(),
            Some(Router::Tcp(one)) => one.options.middlewares.iter().map(|it| &**it).collect(),
            Some(Router::Udp(_)) | None => Vec::new(),
        }
    }

    /// True for a router that shows a middleware of this name.
    pub(super) fn shows_middleware(self, wanted: &str) -> bool {
        let qualified = matches!(self.one, One::Router(Router::Http(_)));
        let own = wanted.strip_suffix(self.provider()).and_then(|own| own.strip_suffix('@'));
        self.middlewares().into_iter().any(|name| {
            if qualified && !name.contains('@') { own == Some(name) } else { name == wanted }
        })
    }

    /// Where a router is to listen, as it is shown.
    pub(super) fn entry_points(self) -> Vec<&'a str> {
        match self.router() {
            Some(Router::Http(one)) => {
                let applied = one.applied.as_ref().map(|applied| &applied.entry_points);
                let names = applied.unwrap_or(&one.options.entry_points);
                names.iter().map(|name| &**name).collect()
            }
            Some(Router::Tcp(one)) => one.options.entry_points.iter().map(|it| &**it).collect(),
            Some(Router::Udp(one)) => one.options.entry_points.iter().map(|it| &**it).collect(),
            None => Vec::new(),
        }
    }

    /// Where a router does listen.
    pub(super) fn using(self) -> &'a [Text] {
        match self.router() {
            Some(Router::Http(one)) => &one.using,
            Some(Router::Tcp(one)) => &one.using,
            Some(Router::Udp(one)) => &one.using,
            None => &[],
        }
    }

    /// True for a router that listens there, or is to.
    pub(super) fn listens_on(self, entry_point: &str) -> bool {
        self.using().iter().any(|name| *name == entry_point)
            || self.entry_points().contains(&entry_point)
    }

    /// True for a router whose clients are shown a certificate.
    pub(super) fn ends_tls(self) -> bool {
        match self.router() {
            Some(Router::Http(one)) => one.options.tls.is_some(),
            Some(Router::Tcp(one)) => one.options.tls.as_ref().is_some_and(|tls| !tls.passthrough),
            Some(Router::Udp(_)) | None => false,
        }
    }

    pub(super) fn priority(self) -> i64 {
        let shown = |in_force: i64, written| if in_force == 0 { written } else { in_force };
        match self.router() {
            Some(Router::Http(one)) => shown(one.priority, one.options.priority),
            Some(Router::Tcp(one)) => shown(one.priority, one.options.priority),
            Some(Router::Udp(_)) | None => 0,
        }
    }

    fn service_report(self) -> Option<Service<'a>> {
        match self.one {
            One::Service(service) => Some(service),
            One::Router(_) | One::Middleware(_) => None,
        }
    }

    /// Whether requests to a service have a chance, and whether something finds out how its servers are; `None` where no
    /// router has made it.
    pub(super) fn is_up(self) -> Option<(bool, bool)> {
        match self.service_report()? {
            Service::Http(one) => {
                let balancer = one.object.options.load_balancer.as_ref();
                let checked = balancer.is_some_and(LoadBalancer::checks_servers);
                one.built.as_ref().map(|built| (built.up(), checked))
            }
            Service::Tcp(one) => {
                let balancer = one.object.options.load_balancer.as_ref();
                let checked = balancer.is_some_and(|one| one.health_check.is_some());
                one.built.as_ref().map(|built| (built.up(), checked))
            }
            Service::Udp(_) => None,
        }
    }

    /// How the servers of a service are, where a router has made it.
    pub(super) fn server_statuses(self) -> Option<Vec<ServerStatus>> {
        match self.service_report()? {
            Service::Http(one) => one.built.as_ref().map(|built| built.server_statuses()),
            Service::Tcp(one) => one.built.as_ref().map(|built| built.server_statuses()),
            Service::Udp(_) => None,
        }
    }

    /// How many servers of a TCP service have had neither a health check nor a connection from this peer.
    pub(super) fn untested_count(self) -> usize {
        match self.service_report() {
            Some(Service::Tcp(one)) => one.built.as_ref().map_or(0, |built| built.untested_count()),
            Some(Service::Http(_) | Service::Udp(_)) | None => 0,
        }
    }

    /// The servers of a service that has its own.
    pub(super) fn servers(self) -> Vec<Cow<'a, str>> {
        match self.service_report() {
            Some(Service::Http(one)) => {
                let balancer = one.object.options.load_balancer.iter();
                balancer.flat_map(|one| &one.servers).map(pontoon_service::Server::name).collect()
            }
            Some(Service::Tcp(one)) => {
                let balancer = one.object.options.load_balancer.iter();
                balancer.flat_map(|one| &one.servers).map(tcp::options::Server::name).collect()
            }
            Some(Service::Udp(one)) => {
                let balancer = one.options.load_balancer.iter();
                balancer.flat_map(|one| &one.servers).map(udp::options::Server::name).collect()
            }
            None => Vec::new(),
        }
    }

    /// The services that a service is made of, as they are written there.
    pub(super) fn parts(self) -> Vec<&'a str> {
        match self.service_report() {
            Some(Service::Tcp(one)) => {
                let parts = one.object.options.weighted.iter().flat_map(|one| &one.services);
                parts.map(|part| part.name.as_str()).collect()
            }
            Some(Service::Udp(one)) => {
                let parts = one.options.weighted.iter().flat_map(|one| &one.services);
                parts.map(|part| part.name.as_str()).collect()
            }
            Some(Service::Http(one)) => one.object.options.children(),
            None => Vec::new(),
        }
    }

    /// Those of [`Self::parts`] whose responses clients get now. A parent that has no choice left depends on all of them.
    pub(super) fn serving_parts(self, find: &dyn Fn(&str) -> Option<Self>) -> Vec<&'a str> {
        let is_up = |part: &str| !matches!(find(part).and_then(Self::is_up), Some((false, _)));
        let (mut parts, mut follows_health) = (self.parts(), false);
        match self.service_report() {
            Some(Service::Http(one)) => {
                let options = &one.object.options;
                if let Some(mirroring) = &options.mirroring {
                    parts = vec![mirroring.service.as_str()];
                } else if let Some(weighted) = &options.weighted {
                    let used = weighted.services.iter().filter(|it| it.weight != Some(0));
                    parts = used.map(|it| it.name.as_str()).collect();
                    follows_health = weighted.health_check.is_some();
                } else if let Some(hashed) = &options.highest_random_weight {
                    follows_health = hashed.health_check.is_some();
                } else if let Some(failover) = &options.failover {
                    let main = find(&failover.service).and_then(Self::service_report);
                    if let Some(Service::Http(main)) = main
                        && main.built.as_deref().is_some_and(|main| !failover.replaces(main))
                    {
                        return vec![failover.service.as_str()];
                    }
                    let first = parts.iter().copied().find(|it| is_up(it));
                    return first.map_or(parts, |first| vec![first]);
                }
            }
            Some(Service::Tcp(one)) => {
                if let Some(weighted) = &one.object.options.weighted {
                    let used = weighted.services.iter().filter(|it| it.weight != Some(0));
                    parts = used.map(|it| it.name.as_str()).collect();
                    follows_health = weighted.health_check.is_some();
                }
            }
            Some(Service::Udp(_)) | None => {}
        }
        if follows_health && parts.iter().copied().any(is_up) {
            parts.retain(|it| is_up(it));
        }
        parts
    }

    /// Whether an operator has written `servers: []` so that a catch-all router rejects its requests. For a router that names a host,
    /// or in the output of a program such as the HTTP provider, an empty list is an outage.
    pub(super) fn is_empty_on_purpose(self, compiled: &Compiled) -> bool {
        let Some(Service::Http(service)) = self.service_report() else { return false };
        let balancer = service.object.options.load_balancer.as_ref();
        balancer.is_some_and(|it| it.servers.is_explicitly_empty())
            && matches!(self.provider(), "file" | "cluster")
            && self.has_router()
            && service.object.used_by.keys().all(|router| compiled.hosts(router).is_empty())
    }

    /// Whether a router names this service directly.
    pub(super) fn has_router(self) -> bool {
        self.service_report().is_some_and(|service| match service {
            Service::Http(one) => !one.object.used_by.is_empty(),
            Service::Tcp(one) => !one.object.used_by.is_empty(),
            Service::Udp(one) => !one.used_by.is_empty(),
        })
    }

    /// Appends all that a search looks at, a line for each.
    pub(super) fn write_text(self, text: &mut String) {
        let provider = self.provider();
        let mut add = |line: &str, provider: &str| {
            text.push('\n');
            text.push_str(line);
            if !provider.is_empty() && !line.is_empty() && !line.contains('@') {
                text.push('@');
                text.push_str(provider);
            }
        };
        add(self.name, "");
        add(self.rule(), "");
        add(self.service(), provider);
        self.middlewares().into_iter().for_each(|name| add(name, provider));
        for server in self.servers() {
            // A search would let callers guess what is redacted.
            add(&redact(&server), "");
        }
    }
}
