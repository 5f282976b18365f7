//! Finds configuration that is suspicious or cannot work, although each object compiles. `pontoon check`, writes through the
//! API, the log and the list of problems all report these findings.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_config::name::{HOST_SYNTAX, is_host_pattern, is_rule_host};
use pontoon_config::reason::{About, Reason};
use pontoon_http::url::replace_login;
use pontoon_router::{Syntax, tcp};
use pontoon_service::SAME_SITES;

use super::compilation::Compiled;
use super::routers::compiled::Kept;
use super::settings::Settings;
use super::source::{INTERNAL, Source, split};

/// Up to this many routers, a write is compared with all of them. Beyond, that is left to the running peer.
const RIVALS_MAX: usize = 2000;

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    /// It protects less than it appears to.
    Weak,
    /// It cannot work as it is written.
    Error,
}

/// Something about one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Advice {
    pub severity: Severity,
    /// `http/routers`, `tcp/services` …
    pub kind: &'static str,
    /// Qualified, as written.
    pub name: Arc<str>,
    pub reason: Reason,
}

impl Compiled {
    /// Checks all objects except internal ones. Without `settings`, entry points and certificate resolvers are unknown.
    pub fn advice(&self, settings: Option<&Settings>) -> BTreeSet<Advice> {
        let mut found = self.weak_tls_options();
        found.extend(settings.into_iter().flat_map(|settings| self.weak_middlewares(settings)));
        found.extend(self.rivals(&|_| true));
        found.extend(self.conflicting_middlewares().into_iter().map(|conflict| conflict.advice));
        for router in self.memory.routers.iter().filter(|one| one.provider() != INTERNAL) {
            of_router(router, settings, &mut found);
        }
        for (provider, source) in
            self.memory.sources.iter().filter(|(name, _)| ***name != *INTERNAL)
        {
            let services = source.services.keys().map(|name| ("http/services", name));
            let tcp_services = source.tcp_services.keys().map(|name| ("tcp/services", name));
            let tcp_routers = source.tcp_routers.keys().map(|name| ("tcp/routers", name));
            let middlewares = source.middlewares.keys().map(|name| ("http/middlewares", name));
            for (kind, short) in services.chain(tcp_services).chain(tcp_routers).chain(middlewares)
            {
                self.of_object(&Object { kind, short, provider, source }, settings, &mut found);
            }
        }
        found.into_iter().collect()
    }

    /// The part of [`Self::advice`] that concerns `objects` of `provider`, by kind and name. Its cost is proportional to their
    /// number.
    pub(super) fn advice_about(
        &self,
        settings: &Settings,
        provider: &str,
        objects: &BTreeSet<(&str, String)>,
    ) -> BTreeSet<Advice> {
        let Some(source) = self.memory.sources.get(provider) else { return BTreeSet::new() };
        let has = |wanted: &str| objects.iter().any(|(kind, _)| *kind == wanted);
        let mut found = Vec::new();
        if has("tls/options") {
            found.extend(self.weak_tls_options());
        }
        if has("http/middlewares") || has("tcp/middlewares") || has("tcp/routers") {
            found.extend(self.weak_middlewares(settings));
        }
        let is_written = |kind: &'static str, name: &str| {
            let (short, of) = split(name);
            of == provider && objects.contains(&(kind, short.to_owned()))
        };
        found.retain(|advice| is_written(advice.kind, &advice.name));
        if self.report.routers.len() <= RIVALS_MAX {
            if has("http/routers") {
                found.extend(self.rivals(&|router| is_written("http/routers", router.origin())));
            }
            let mut conflicts = self.conflicting_middlewares();
            conflicts.retain(|it| it.objects.iter().any(|(kind, name)| is_written(kind, name)));
            found.extend(conflicts.into_iter().map(|conflict| conflict.advice));
        }
        for (kind, short) in objects {
            if *kind == "http/routers" {
                for router in self.memory.routers.of(&format!("{short}@{provider}")) {
                    of_router(router, Some(settings), &mut found);
                }
            }
            self.of_object(&Object { kind, short, provider, source }, Some(settings), &mut found);
        }
        found.into_iter().collect()
    }

    /// A router's qualified name in the configuration, before an entry point's model renamed it.
    pub fn written_as<'a>(&'a self, router: &'a str) -> &'a str {
        self.memory.routers.get(router).map_or(router, |router| router.origin())
    }

    /// A service, a middleware or a TCP router.
    fn of_object(&self, object: &Object<'_>, settings: Option<&Settings>, found: &mut Vec<Advice>) {
        let Object { kind, short, provider, source } = *object;
        let name = || format!("{short}@{provider}");
        let (kind, reasons) = match kind {
            "http/services" => {
                let Some(service) = source.services.get(short) else { return };
                let urls = service
                    .load_balancer
                    .as_ref()
                    .filter(|it| !it.servers.is_explicitly_empty())
                    .map(|it| it.servers.iter().map(|server| &*server.url));
                let mut reasons = urls.map(servers).unwrap_or_default();
                let same_site = service
                    .sticky_cookie()
                    .and_then(|it| unknown("sameSite", &it.same_site, &SAME_SITES));
                reasons.extend(same_site.map(|reason| (Severity::Warning, reason)));
                // A server with an invalid port is skipped too, but has already been reported.
                if reasons.iter().all(|(severity, _)| *severity != Severity::Error) {
                    let built = self.report.services.get(&*name()).and_then(|it| it.built.as_ref());
                    let warnings = built.into_iter().flat_map(|built| built.warnings());
                    reasons.extend(warnings.map(|text| (Severity::Warning, text.clone().into())));
                }
                ("http/services", reasons)
            }
            "http/middlewares" => {
                let headers = source.middlewares.get(short).and_then(|it| it.headers.as_ref());
                let texts = headers.iter().flat_map(|headers| headers.unreplaced_variables());
                ("http/middlewares", texts.map(|text| (Severity::Warning, text.into())).collect())
            }
            "tcp/services" => {
                let balancer =
                    source.tcp_services.get(short).and_then(|it| it.load_balancer.as_ref());
                let balancer = balancer.filter(|it| !it.servers.is_explicitly_empty());
                let addresses = balancer.map(|it| it.servers.iter().map(|server| &*server.address));
                ("tcp/services", addresses.map(servers).unwrap_or_default())
            }
            "tcp/routers" => {
                let Some(router) = source.tcp_routers.get(short) else { return };
                let default = settings.map(|it| it.default_syntax).unwrap_or_default();
                // Widened, so that no pattern is compiled.
                let rule = tcp::Rule::parse_widened(
                    &router.rule,
                    Syntax::of(&router.rule_syntax, default),
                );
                let hosts = rule.map(|rule| rule.server_names()).unwrap_or_default();
                let warnings = invalid_hosts("HostSNI", &hosts, &router.rule)
                    .map(|it| (Severity::Warning, it));
                let error =
                    router.tls.as_ref().and_then(|tls| resolver(&tls.cert_resolver, settings));
                ("tcp/routers", warnings.chain(error.map(|it| (Severity::Error, it))).collect())
            }
            _ => return,
        };
        let advice = |(severity, reason)| Advice { severity, kind, name: name().into(), reason };
        found.extend(reasons.into_iter().map(advice));
    }
}

/// An object as it is written.
#[derive(Clone, Copy)]
struct Object<'a> {
    kind: &'a str,
    short: &'a str,
    provider: &'a str,
    source: &'a Source,
}

fn servers<'a>(servers: impl ExactSizeIterator<Item = &'a str>) -> Vec<(Severity, Reason)> {
    if servers.len() == 0 {
        return vec![(Severity::Warning, "has no servers: nothing is served".into())];
    }
    let unreachable = |server: &str| {
        let (shown, port) = (replace_login(server, ""), impossible_port(server)?);
        let text = format!("the server `{shown}` cannot be reached: {port} is not a port");
        Some((Severity::Error, Reason::new(text, About::Value(server.into()))))
    };
    servers.filter_map(unreachable).collect()
}

/// A router whose `certResolver` does not exist is served with another certificate.
fn resolver(name: &str, settings: Option<&Settings>) -> Option<Reason> {
    Some(Reason::new(settings?.missing_resolver(name)?, About::Value(name.into())))
}

fn of_router(router: &Kept, settings: Option<&Settings>, found: &mut Vec<Advice>) {
    hosts(router, found);
    found.extend(router.rule.iter().flat_map(|rule| rule.doubts()).map(|doubt| Advice {
        severity: Severity::Warning,
        kind: "http/routers",
        name: router.origin().clone(),
        reason: Reason::new(doubt, About::Value((*router.report.options.rule).into())),
    }));
    let tls = router.report.options.tls.as_ref();
    found.extend(tls.and_then(|tls| resolver(&tls.cert_resolver, settings)).map(|reason| Advice {
        severity: Severity::Error,
        kind: "http/routers",
        name: router.origin().clone(),
        reason,
    }));
}

/// The finding for an option that has none of the `known` values.
pub(super) fn unknown(option: &str, value: &str, known: &[&str]) -> Option<Reason> {
    (!value.is_empty() && !known.contains(&value)).then(|| {
        let text = format!("{option}: `{value}` is not one of {}: it is ignored", known.join(", "));
        Reason::new(text, About::Value(value.into()))
    })
}

/// Names in a rule that no request can have.
fn hosts(router: &Kept, found: &mut Vec<Advice>) {
    let hosts = router.rule.as_ref().map(|rule| rule.hosts()).unwrap_or_default();
    // Other characters are legal in a `Host` header, although no browser sends them.
    let is_impossible = |host: &String| !is_rule_host(host) && host.contains(['/', ':', '?', ' ']);
    let severity =
        if hosts.iter().all(is_impossible) { Severity::Error } else { Severity::Warning };
    found.extend(invalid_hosts("Host", &hosts, &router.report.options.rule).map(|reason| Advice {
        severity,
        kind: "http/routers",
        name: router.origin().clone(),
        reason,
    }));
}

fn invalid_hosts(matcher: &str, hosts: &[String], rule: &str) -> impl Iterator<Item = Reason> {
    hosts.iter().filter(|host| !is_rule_host(host)).map(move |host| {
        let remedy = host_remedy(matcher, host);
        let text = format!("its rule never matches: `{host}` is not a host name; {remedy}");
        Reason::new(text, About::Value(rule.into()))
    })
}

fn host_remedy(matcher: &str, host: &str) -> String {
    let list: Vec<&str> = host.split([',', ';', '|', ' ']).filter(|it| !it.is_empty()).collect();
    if !list.is_empty() && list.iter().copied().all(is_host_pattern) {
        let terms: Vec<String> = list.iter().map(|name| format!("{matcher}(`{name}`)")).collect();
        return format!("write {}", terms.join(" || "));
    }
    let address = host.rsplit("://").next().unwrap_or_default();
    let name = address.split([':', '/', '?']).next().unwrap_or_default();
    if !is_host_pattern(name) {
        return format!("a name has {HOST_SYNTAX}, and may begin with `*.` or `**.`");
    }
    let has_path = address.trim_end_matches('/').contains('/');
    let more = if has_path { ", and the path in `PathPrefix`" } else { "" };
    format!("write the name alone, `{matcher}(`{name}`)`{more}")
}

/// The port of a URL or an address, if it is a number that no port has.
fn impossible_port(server: &str) -> Option<&str> {
    let authority = server.split_once("://").map_or(server, |(_, rest)| rest);
    let authority = authority.split(['/', '?']).next()?;
    let (_, port) = authority.rsplit_once(':').filter(|(_, port)| !port.contains(']'))?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    (is_number && !is_port).then_some(port)
}
