//! Finds configuration that is suspicious or cannot work, although each object compiles. `pontoon check`, writes
//! through the API, the log and the list of problems all report these findings.
//!
//! Examples are a server with the port 80800, and a `Host` rule that contains a whole URL. This file checks single
//! objects, and also collects the findings of the checks in other files.
//!
//! A [`Source`] holds the decoded objects (routers, services and so on) of one provider. There an object has its short
//! name, such as `whoami`. Findings use its qualified name, `whoami@docker`.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_config::name::{HOST_SYNTAX, is_host_pattern, is_rule_host};
use pontoon_config::reason::{About, Reason};
use pontoon_http::url::replace_login;
use pontoon_router::{Syntax, tcp};
use pontoon_service::SAME_SITES;

use super::compilation::Compiled;
use super::routers::compiled::CompiledRouter;
use super::settings::Settings;
use super::source::{INTERNAL, Source, split};

/// The number of routers up to which a write through the API is checked for rivals (routers that take each other's
/// requests) and for middlewares that cannot work in their order. Those checks visit every router and would slow down
/// each write. With more routers, only [`Compiled::advice`] runs them.
const RIVALS_MAX: usize = 2000;

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The object works, but probably not as it was meant to.
    Warning,
    /// The object protects less than it appears to.
    Weak,
    /// The object cannot work as it is written.
    Error,
}

/// One finding about one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Advice {
    pub severity: Severity,
    /// The kind of the object, such as `http/routers` or `tcp/services`.
    pub kind: &'static str,
    /// The object's qualified name, as it was configured.
    pub name: Arc<str>,
    pub reason: Reason,
}

impl Compiled {
    /// Checks all objects except internal ones. Without `settings`, the checks that need them are skipped.
    pub fn advice(&self, settings: Option<&Settings>) -> BTreeSet<Advice> {
        // Weak TLS options or middlewares protect less than they appear to.
        let mut found = self.weak_tls_options();
        found.extend(settings.into_iter().flat_map(|settings| self.weak_middlewares(settings)));
        found.extend(self.rival_warnings(&|_| true));
        found.extend(self.conflicting_middlewares().into_iter().map(|conflict| conflict.advice));

        for router in self.state.routers.iter().filter(|router| router.provider() != INTERNAL) {
            check_router(router, settings, &mut found);
        }
        for (provider, source) in self.state.sources.iter().filter(|(name, _)| ***name != *INTERNAL)
        {
            let services = source.services.keys().map(|name| ("http/services", name));
            let tcp_services = source.tcp_services.keys().map(|name| ("tcp/services", name));
            let tcp_routers = source.tcp_routers.keys().map(|name| ("tcp/routers", name));
            let middlewares = source.middlewares.keys().map(|name| ("http/middlewares", name));
            for (kind, short_name) in
                services.chain(tcp_services).chain(tcp_routers).chain(middlewares)
            {
                self.check_object(
                    &Object { kind, short_name, provider, source },
                    settings,
                    &mut found,
                );
            }
        }
        found.into_iter().collect()
    }

    /// Returns the part of [`Self::advice`] that concerns the objects that a write has changed. `objects` lists them by
    /// kind and short name, and all belong to `provider`. To keep writes fast, most checks visit only these objects.
    pub(super) fn advice_about(
        &self,
        settings: &Settings,
        provider: &str,
        objects: &BTreeSet<(&str, String)>,
    ) -> BTreeSet<Advice> {
        let Some(source) = self.state.sources.get(provider) else { return BTreeSet::new() };
        let has_kind = |wanted: &str| objects.iter().any(|(kind, _)| *kind == wanted);

        // These checks cover all objects of a kind, so their findings are filtered afterward.
        let mut found = Vec::new();
        if has_kind("tls/options") {
            found.extend(self.weak_tls_options());
        }
        if has_kind("http/middlewares") || has_kind("tcp/middlewares") || has_kind("tcp/routers") {
            found.extend(self.weak_middlewares(settings));
        }
        let is_written = |kind: &'static str, name: &str| {
            let (short_name, owner) = split(name);
            owner == provider && objects.contains(&(kind, short_name.to_owned()))
        };
        found.retain(|advice| is_written(advice.kind, &advice.name));

        // These checks compare routers with each other, and also report routers that the written objects affect.
        if self.report.routers.len() <= RIVALS_MAX {
            if has_kind("http/routers") {
                found.extend(self.rival_warnings(&|router| {
                    is_written("http/routers", router.configured_name())
                }));
            }
            let mut conflicts = self.conflicting_middlewares();
            conflicts.retain(|conflict| {
                conflict.objects.iter().any(|(kind, name)| is_written(kind, name))
            });
            found.extend(conflicts.into_iter().map(|conflict| conflict.advice));
        }

        for (kind, short_name) in objects {
            if *kind == "http/routers" {
                for router in self.state.routers.copies_of(&format!("{short_name}@{provider}")) {
                    check_router(router, Some(settings), &mut found);
                }
            }
            self.check_object(
                &Object { kind, short_name, provider, source },
                Some(settings),
                &mut found,
            );
        }
        found.into_iter().collect()
    }

    /// Returns a router's qualified name as it was configured. `router` may be the name of a copy that the compiler has
    /// made of the router for one of its entry points.
    pub fn configured_name<'a>(&'a self, router: &'a str) -> &'a str {
        self.state.routers.get(router).map_or(router, |router| router.configured_name())
    }

    /// Checks a service, an HTTP middleware or a TCP router. Other kinds are ignored.
    fn check_object(
        &self,
        object: &Object<'_>,
        settings: Option<&Settings>,
        found: &mut Vec<Advice>,
    ) {
        let Object { kind, short_name, provider, source } = *object;
        let name = || format!("{short_name}@{provider}");
        let (kind, reasons) = match kind {
            "http/services" => {
                let Some(service) = source.services.get(short_name) else { return };
                // A service that says `servers: []` is empty on purpose, so it is not reported.
                let urls = service
                    .load_balancer
                    .as_ref()
                    .filter(|balancer| !balancer.servers.is_explicitly_empty())
                    .map(|balancer| balancer.servers.iter().map(|server| &*server.url));
                let mut reasons = urls.map_or_default(check_servers);
                let same_site = service.sticky_cookie().and_then(|cookie| {
                    unknown_value_warning("sameSite", &cookie.same_site, &SAME_SITES)
                });
                reasons.extend(same_site.map(|reason| (Severity::Warning, reason)));
                // Add the warnings of the built service, such as for a skipped server. They are left out if an
                // impossible port has been reported above, because they would report that server again.
                if reasons.iter().all(|(severity, _)| *severity != Severity::Error) {
                    let built =
                        self.report.services.get(&*name()).and_then(|report| report.built.as_ref());
                    let warnings = built.into_iter().flat_map(|built| built.warnings());
                    reasons.extend(warnings.map(|text| (Severity::Warning, text.clone().into())));
                }
                ("http/services", reasons)
            }
            "http/middlewares" => {
                let headers =
                    source.middlewares.get(short_name).and_then(|options| options.headers.as_ref());
                let texts = headers.iter().flat_map(|headers| headers.unreplaced_variables());
                ("http/middlewares", texts.map(|text| (Severity::Warning, text.into())).collect())
            }
            "tcp/services" => {
                let balancer = source
                    .tcp_services
                    .get(short_name)
                    .and_then(|service| service.load_balancer.as_ref());
                let balancer = balancer.filter(|balancer| !balancer.servers.is_explicitly_empty());
                let addresses =
                    balancer.map(|balancer| balancer.servers.iter().map(|server| &*server.address));
                ("tcp/services", addresses.map_or_default(check_servers))
            }
            "tcp/routers" => {
                let Some(router) = source.tcp_routers.get(short_name) else { return };
                let default = settings.map_or_default(|settings| settings.default_syntax);
                // Only the hosts are needed. `parse_widened` keeps them, and skips the costly regular expressions.
                let rule = tcp::Rule::parse_widened(
                    &router.rule,
                    Syntax::of(&router.rule_syntax, default),
                );
                let hosts = rule.map_or_default(|rule| rule.server_names());
                let warnings = invalid_hosts("HostSNI", &hosts, &router.rule)
                    .map(|reason| (Severity::Warning, reason));
                let error = router
                    .tls
                    .as_ref()
                    .and_then(|tls| missing_resolver(&tls.cert_resolver, settings));
                (
                    "tcp/routers",
                    warnings.chain(error.map(|reason| (Severity::Error, reason))).collect(),
                )
            }
            _ => return,
        };
        let advice = |(severity, reason)| Advice { severity, kind, name: name().into(), reason };
        found.extend(reasons.into_iter().map(advice));
    }
}

/// An object's kind and short name, and the source that configures it.
#[derive(Clone, Copy)]
struct Object<'a> {
    kind: &'a str,
    short_name: &'a str,
    provider: &'a str,
    source: &'a Source,
}

/// Reports a load balancer without servers, and each server whose port is impossible.
fn check_servers<'a>(servers: impl ExactSizeIterator<Item = &'a str>) -> Vec<(Severity, Reason)> {
    if servers.len() == 0 {
        return vec![(Severity::Warning, "has no servers: nothing is served".into())];
    }
    let unreachable = |server: &str| {
        let port = impossible_port(server)?;
        let redacted = replace_login(server, "");
        let text = format!("the server `{redacted}` cannot be reached: {port} is not a port");
        Some((Severity::Error, Reason::new(text, About::Value(server.into()))))
    };
    servers.filter_map(unreachable).collect()
}

/// Reports a `certResolver` that does not exist. Its router is served with another certificate.
fn missing_resolver(name: &str, settings: Option<&Settings>) -> Option<Reason> {
    Some(Reason::new(settings?.missing_resolver(name)?, About::Value(name.into())))
}

/// Checks an HTTP router's hosts, likely mistakes in its rule, and its certificate resolver.
fn check_router(router: &CompiledRouter, settings: Option<&Settings>, found: &mut Vec<Advice>) {
    check_hosts(router, found);
    // `doubts` describes the parts of a rule that are valid, but most likely a mistake.
    found.extend(router.rule.iter().flat_map(|rule| rule.doubts()).map(|doubt| Advice {
        severity: Severity::Warning,
        kind: "http/routers",
        name: router.configured_name().clone(),
        reason: Reason::new(doubt, About::Value((*router.report.options.rule).into())),
    }));
    let tls = router.report.options.tls.as_ref();
    found.extend(tls.and_then(|tls| missing_resolver(&tls.cert_resolver, settings)).map(
        |reason| Advice {
            severity: Severity::Error,
            kind: "http/routers",
            name: router.configured_name().clone(),
            reason,
        },
    ));
}

/// Reports an option whose value is set, but is none of the `known` ones.
pub(super) fn unknown_value_warning(option: &str, value: &str, known: &[&str]) -> Option<Reason> {
    (!value.is_empty() && !known.contains(&value)).then(|| {
        let text = format!("{option}: `{value}` is not one of {}: it is ignored", known.join(", "));
        Reason::new(text, About::Value(value.into()))
    })
}

/// Reports the invalid host names in a router's rule. They are errors if none of the rule's hosts can ever match, and
/// otherwise warnings.
fn check_hosts(router: &CompiledRouter, found: &mut Vec<Advice>) {
    let hosts = router.rule.as_ref().map_or_default(|rule| rule.hosts());
    // An invalid host name can never match if it has one of these four characters. Other unusual characters are legal
    // in a `Host` header, so a request could match, although no browser sends one.
    let is_impossible = |host: &String| !is_rule_host(host) && host.contains(['/', ':', '?', ' ']);
    let severity =
        if hosts.iter().all(is_impossible) { Severity::Error } else { Severity::Warning };
    found.extend(invalid_hosts("Host", &hosts, &router.report.options.rule).map(|reason| Advice {
        severity,
        kind: "http/routers",
        name: router.configured_name().clone(),
        reason,
    }));
}

/// Returns a message for each of `hosts` that is not a valid host name.
fn invalid_hosts(matcher: &str, hosts: &[String], rule: &str) -> impl Iterator<Item = Reason> {
    hosts.iter().filter(|host| !is_rule_host(host)).map(move |host| {
        let remedy = host_remedy(matcher, host);
        let text = format!("its rule never matches: `{host}` is not a host name; {remedy}");
        Reason::new(text, About::Value(rule.into()))
    })
}

/// Suggests how to correct an invalid host, which may be a list of hosts, or a URL.
fn host_remedy(matcher: &str, host: &str) -> String {
    let list: Vec<&str> =
        host.split([',', ';', '|', ' ']).filter(|part| !part.is_empty()).collect();
    if !list.is_empty() && list.iter().copied().all(is_host_pattern) {
        let terms: Vec<String> = list.iter().map(|name| format!("{matcher}(`{name}`)")).collect();
        return format!("write {}", terms.join(" || "));
    }

    // Otherwise, treat it as a URL, and strip the scheme, the port, the path and the query.
    let address = host.rsplit("://").next().unwrap_or_default();
    let name = address.split([':', '/', '?']).next().unwrap_or_default();
    if !is_host_pattern(name) {
        return format!("a name has {HOST_SYNTAX}, and may begin with `*.` or `**.`");
    }
    let has_path = address.trim_end_matches('/').contains('/');
    let path_remedy = if has_path { ", and the path in `PathPrefix`" } else { "" };
    format!("write the name alone, `{matcher}(`{name}`)`{path_remedy}")
}

/// Returns the port of a URL or an address if it is a number outside 1 to 65535.
fn impossible_port(server: &str) -> Option<&str> {
    let authority = server.split_once("://").map_or(server, |(_, rest)| rest);
    let authority = authority.split(['/', '?']).next()?;
    // If `]` follows the last colon, that colon is inside an IPv6 address, and there is no port.
    let (_, port) = authority.rsplit_once(':').filter(|(_, port)| !port.contains(']'))?;
    let is_number = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let is_port = port.parse::<u16>().is_ok_and(|port| port > 0);
    (is_number && !is_port).then_some(port)
}
