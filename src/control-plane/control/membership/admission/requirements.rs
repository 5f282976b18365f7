//! What the sites need of each machine that serves them: host-local servers, sockets, directories and entry points.
//! A machine that joins checks these before it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use pontoon_compile::source::{INTERNAL, qualify, split};
use pontoon_compile::{Compiled, ObjectReport};
use pontoon_http::url::{redact, replace_login};
use pontoon_startup::Startup;
use pontoon_upstream::peer::locality::is_host_local;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// With [`SITES_MAX`], this keeps the list to a few megabytes beside the files in the same response.
const REQUIREMENTS_MAX: usize = 1000;
/// Sites that are named for one requirement. The others are counted.
const SITES_MAX: usize = 50;
/// Names of servers that are resolved to find out whether they are host-local. Each lookup takes a thread.
const LOOKUPS_MAX: usize = 64;
/// Host-local names are in `/etc/hosts`, so a slow lookup is not one of them.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const TCP: &str = "TCP ";
const UDP: &str = "UDP ";
/// Options of services, middlewares and providers that name a server to connect to.
const ADDRESS_OPTIONS: [&str; 6] =
    ["address", "baseUrl", "crowdsecLapiHost", "endpoint", "endpoints", "url"];

#[derive(Default, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Requirements {
    /// The peer whose sites these are.
    pub peer: String,
    pub all: Vec<Requirement>,
    /// The number of requirements beyond the limit.
    pub omitted: usize,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Requirement {
    pub need: Need,
    /// The object that names it, such as `service shop@file`.
    pub object: String,
    /// Hosts, or the names of routers without one.
    pub sites: Vec<String>,
    pub further_sites: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", tag = "kind")]
pub enum Need {
    Server(Server),
    Socket {
        path: PathBuf,
    },
    Directory {
        path: PathBuf,
    },
    EntryPoint {
        name: String,
    },
    /// A kind that a later release has added.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Server {
    /// As it is configured, without secrets.
    pub address: String,
    pub host: String,
    pub port: u16,
    pub is_udp: bool,
    /// It has no `owner` yet, and accepts one.
    pub can_have_owner: bool,
}

/// What the options of one service, middleware or provider say.
#[derive(Default)]
struct Object<'a> {
    /// The name of the machine that has to meet its needs.
    newcomer: &'a str,
    /// `TCP `, `UDP `, or nothing for HTTP. It begins the labels of objects, such as `TCP service db@file`.
    protocol: &'static str,
    provider: &'a str,
    /// The routers that name it themselves.
    routers: Vec<&'a Arc<str>>,
    needs: Vec<Need>,
    /// The labels of the services and middlewares that it passes requests to.
    parts: Vec<String>,
}

impl Requirements {
    /// What the plan of `peer` needs of `newcomer`. This includes all servers with a name, until [`Self::keep_host_local`].
    pub fn of(compiled: &Compiled, peer: &str, newcomer: &str) -> Self {
        let report = &compiled.report;
        let (tcp, udp) = (&report.streams.tcp, &report.streams.udp);
        let http_sites = |router: &str| sites(router, compiled.hosts(router));
        let tcp_sites = |router: &str| {
            sites(router, tcp.routers.get(router).map_or_default(|it| it.server_names()))
        };
        let udp_sites = |router: &str| sites(router, Vec::new());

        let mut entry_points: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let routers = (report.routers.iter().map(|(name, it)| (&it.using, http_sites(name))))
            .chain(tcp.routers.iter().map(|(name, it)| (&it.report.using, tcp_sites(name))))
            .chain(udp.routers.iter().map(|(name, it)| (&it.using, udp_sites(name))));
        for (using, sites) in routers {
            for name in using {
                entry_points.entry(name.to_string()).or_default().extend(sites.iter().cloned());
            }
        }
        let mut all = Vec::new();
        for (name, sites) in &entry_points {
            let need = Need::EntryPoint { name: name.clone() };
            all.push(Requirement::new(need, format!("entry point {name}"), sites));
        }

        let services = report.services.iter();
        let services =
            services.map(|(name, it)| Object::of("", "service", name, &it.object, newcomer));
        let middlewares = report.middlewares.iter();
        let middlewares =
            middlewares.map(|(name, it)| Object::of("", "middleware", name, it, newcomer));
        all.extend(of_objects(&services.chain(middlewares).collect(), &http_sites));
        let services = tcp.services.iter();
        let services =
            services.map(|(name, it)| Object::of(TCP, "service", name, &it.object, newcomer));
        all.extend(of_objects(&services.collect(), &tcp_sites));
        let services = udp.services.iter();
        let services = services.map(|(name, it)| Object::of(UDP, "service", name, it, newcomer));
        all.extend(of_objects(&services.collect(), &udp_sites));
        Self { peer: peer.to_owned(), all, omitted: 0 }
    }

    /// The host-local servers and sockets that the providers read from.
    pub fn of_providers(startup: &Startup) -> Vec<Requirement> {
        let providers = serde_json::to_value(&startup.providers).unwrap_or_default();
        let mut all = Vec::new();
        for (name, options) in providers.as_object().into_iter().flatten() {
            let mut provider = Object::default();
            provider.visit(name, options);
            provider.needs.retain(|need| need.unresolved_name().is_none());
            let requirement =
                |need| Requirement::new(need, format!("the provider {name}"), &BTreeSet::new());
            all.extend(provider.needs.into_iter().map(requirement));
        }
        all
    }

    /// Drops the servers whose names do not resolve to a host-local address here, and applies the limit.
    pub async fn keep_host_local(mut self) -> Self {
        let names: BTreeSet<String> =
            self.all.iter().filter_map(|it| it.need.unresolved_name()).map(str::to_owned).collect();
        let lookups = names.into_iter().take(LOOKUPS_MAX).map(if_host_local);
        let local: Vec<String> = join_all(lookups).await.into_iter().flatten().collect();
        self.all.retain(|requirement| {
            requirement.need.unresolved_name().is_none_or(|name| local.iter().any(|it| it == name))
        });
        self.omitted = self.all.len().saturating_sub(REQUIREMENTS_MAX);
        self.all.truncate(REQUIREMENTS_MAX);
        self
    }
}

impl Requirement {
    fn new(need: Need, object: String, sites: &BTreeSet<String>) -> Self {
        let named = sites.iter().take(SITES_MAX).cloned().collect();
        Self { need, object, sites: named, further_sites: sites.len().saturating_sub(SITES_MAX) }
    }
}

impl Need {
    /// The name of a server that may or may not be host-local.
    fn unresolved_name(&self) -> Option<&str> {
        let Self::Server(server) = self else { return None };
        (!is_host_local(&server.host, &[])).then_some(server.host.as_str())
    }
}

impl<'a> Object<'a> {
    /// The object with its label.
    fn of<O: Serialize>(
        protocol: &'static str,
        kind: &str,
        name: &'a str,
        report: &'a ObjectReport<O>,
        newcomer: &'a str,
    ) -> (String, Self) {
        let provider = split(name).1;
        let routers = report.used_by.keys().collect();
        let mut object = Self { newcomer, protocol, provider, routers, ..Self::default() };
        object.visit("", &serde_json::to_value(&*report.options).unwrap_or_default());
        (format!("{protocol}{kind} {name}"), object)
    }

    fn visit(&mut self, option: &str, value: &Value) {
        for item in value.as_array().into_iter().flatten() {
            self.visit(option, item);
        }
        // The names of headers are the operator's own, and may equal those of options.
        let is_headers = option.to_ascii_lowercase().ends_with("headers");
        let Some(members) = value.as_object().filter(|_| !is_headers) else { return };
        let owners = value.pointer("/owner/peers").and_then(Value::as_array);
        let owners = owners.map_or_default(Vec::as_slice);
        if !owners.is_empty() && owners.iter().all(|owner| owner != self.newcomer) {
            return;
        }
        let can_have_owner = owners.is_empty() && matches!(option, "servers" | "forwardAuth");
        for (name, member) in members {
            if ADDRESS_OPTIONS.contains(&name.as_str()) {
                for address in texts(member) {
                    self.needs.extend(server(address, self.protocol == UDP, can_have_owner));
                }
            } else if let ("files", "root", Some(path)) = (option, name.as_str(), member.as_str()) {
                self.needs.push(Need::Directory { path: path.into() });
            } else if let Some(kind) = kind_of_reference(option, name) {
                for part in texts(member) {
                    let part = qualify(part, self.provider);
                    self.parts.push(format!("{}{kind} {part}", self.protocol));
                }
            }
            self.visit(name, member);
        }
    }
}

/// The needs of the objects, by their labels, that a router uses directly or through others. `sites_of` gives a router's sites.
fn of_objects(
    objects: &BTreeMap<String, Object<'_>>,
    sites_of: &dyn Fn(&str) -> Vec<String>,
) -> Vec<Requirement> {
    let mut users: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
    for (root, used) in objects.iter().filter(|(_, object)| !object.routers.is_empty()) {
        let mut pending = vec![root];
        let mut seen = BTreeSet::from([root]);
        while let Some(label) = pending.pop() {
            let Some(object) = objects.get(label) else { continue };
            if !object.needs.is_empty() {
                let sites = used.routers.iter().flat_map(|router| sites_of(router));
                users.entry(label).or_default().extend(sites);
            }
            pending.extend(object.parts.iter().filter(|part| seen.insert(*part)));
        }
    }
    let mut all = Vec::new();
    for (label, object) in objects {
        if let Some(sites) = users.get(label) {
            let needs = object.needs.iter().cloned();
            all.extend(needs.map(|need| Requirement::new(need, label.clone(), sites)));
        }
    }
    all
}

/// The kind of object that the member `name` of `option` refers to, if it refers to one.
fn kind_of_reference(option: &str, name: &str) -> Option<&'static str> {
    match (option, name) {
        (_, "service" | "fallback") | ("services" | "mirrors", "name") => Some("service"),
        (_, "middlewares") => Some("middleware"),
        _ => None,
    }
}

/// `value` if it is a text, or the texts in it if it is a list.
fn texts(value: &Value) -> impl Iterator<Item = &str> {
    let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    all.iter().filter_map(Value::as_str)
}

/// `address` is a URL or `host:port`. `None` for an IP address that means the same on all machines.
fn server(address: &str, is_udp: bool, can_have_owner: bool) -> Option<Need> {
    if let Some(path) = pontoon_upstream::Server::socket_path(address) {
        return Some(Need::Socket { path: path.to_owned() });
    }
    let uri: http::Uri = replace_login(address, "").parse().ok()?;
    let port = uri.port_u16().or(match uri.scheme_str() {
        Some("http" | "h2c") => Some(80),
        Some("https") => Some(443),
        _ => None,
    })?;
    let host = uri.host()?.trim_matches(['[', ']']).to_owned();
    let is_shared = host.parse::<IpAddr>().is_ok() && !is_host_local(&host, &[]);
    let address = redact(address).into_owned();
    (!is_shared).then_some(Need::Server(Server { address, host, port, is_udp, can_have_owner }))
}

async fn if_host_local(name: String) -> Option<String> {
    let lookup = tokio::net::lookup_host(format!("{name}:0"));
    let mut addresses = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?.ok()?;
    addresses.any(|address| is_host_local(&address.ip().to_string(), &[])).then_some(name)
}

/// The sites of a router: its `hosts`, or else its name. Internal routers have none.
fn sites(router: &str, mut hosts: Vec<String>) -> Vec<String> {
    hosts.retain(|host| host != "*");
    if hosts.is_empty() && split(router).1 != INTERNAL {
        hosts.push(format!("router {router}"));
    }
    hosts
}
