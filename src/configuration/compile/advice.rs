//! What is odd, or cannot work, although each object compiles. `pontoon check`, writes through the API, the log and the list of
//! problems all report these findings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::reason::{About, Reason};
use pontoon_config::text::Text;
use pontoon_http::url::replace_login;
use pontoon_service::SAME_SITES;

use super::compilation::Compiled;
use super::routers::compiled::Kept;
use super::settings::Settings;
use super::source::{INTERNAL, Source, split};
use super::validation::PROBE;

/// Rules that take every request.
const CATCH_ALLS: [&str; 5] =
    ["PathPrefix(`/`)", "Host(`*`)", "HostRegexp(`.*`)", "HostRegexp(`.+`)", "HostRegexp(`^.+$`)"];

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
    /// Looks at all objects but internal ones. Without `settings`, entry points and certificate resolvers are unknown.
    pub fn advice(&self, settings: Option<&Settings>) -> BTreeSet<Advice> {
        let mut found = self.weak_tls_options();
        found.extend(settings.into_iter().flat_map(|settings| self.weak_middlewares(settings)));
        self.rivals(&mut found);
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

    /// The part of [`Self::advice`] that is about `objects` of `provider`, by kind and name. Its cost goes by their number.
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
        if has("http/routers") && self.report.routers.len() <= RIVALS_MAX {
            self.rivals(&mut found);
        }
        let is_written = |kind: &'static str, name: &str| {
            let (short, of) = split(name);
            of == provider && objects.contains(&(kind, short.to_owned()))
        };
        found.retain(|advice| is_written(advice.kind, &advice.name));
        if self.report.routers.len() <= RIVALS_MAX {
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

    /// The qualified name that a router was written under: an entry point may have made another one of it.
    pub fn written_as<'a>(&'a self, router: &'a str) -> &'a str {
        self.memory.routers.get(router).map_or(router, |router| router.origin())
    }

    /// Routers that never get a request, because another one takes it first.
    fn rivals(&self, found: &mut Vec<Advice>) {
        let mut places: BTreeMap<(&Text, bool), Vec<&Arc<Kept>>> = BTreeMap::new();
        for router in self.memory.routers.iter() {
            if router.entry.is_some() && !matches!(router.provider(), INTERNAL | PROBE) {
                for entry_point in &router.report.using {
                    let place = (entry_point, router.tls().is_some());
                    places.entry(place).or_default().push(router);
                }
            }
        }
        let mut add = |router: &Kept, message: String| {
            let (kind, name) = ("http/routers", router.origin().clone());
            found.push(Advice { severity: Severity::Warning, kind, name, reason: message.into() });
        };
        for ((entry_point, _), mut routers) in places {
            routers.sort_by(|a, b| match (&a.entry, &b.entry) {
                (Some(a), Some(b)) => a.order(b),
                _ => a.name.cmp(&b.name),
            });
            let mut rules: BTreeMap<(&str, i64), &Kept> = BTreeMap::new();
            for router in &routers {
                let rule = (&*router.report.options.rule, router.report.priority);
                if let Some(first) = rules.get(&rule) {
                    let first = first.origin();
                    let message = format!(
                        "has the same rule and priority as {first}, which receives its requests"
                    );
                    add(router, message);
                } else {
                    rules.insert(rule, router);
                }
            }
            let is_catch_all =
                |router: &&&Arc<Kept>| CATCH_ALLS.contains(&&*router.report.options.rule);
            if let Some(all) = routers.iter().find(is_catch_all) {
                let mut behind =
                    routers.iter().filter(|one| one.report.priority < all.report.priority);
                if let Some(first) = behind.next() {
                    let (first, more) = (first.origin(), behind.count());
                    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
                    let message = format!(
                        "receives all requests on {entry_point}, and {first}{more} none: its \
                         priority is higher"
                    );
                    add(all, message);
                }
            }
        }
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
                    .map(|it| it.servers.iter().map(|server| &*server.url));
                let mut reasons = urls.map(servers).unwrap_or_default();
                let same_site = service
                    .sticky_cookie()
                    .and_then(|it| unknown("sameSite", &it.same_site, &SAME_SITES));
                reasons.extend(same_site.map(|reason| (Severity::Warning, reason)));
                // A server with an impossible port is skipped too, which has just been said.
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
                let addresses = balancer.map(|it| it.servers.iter().map(|server| &*server.address));
                ("tcp/services", addresses.map(servers).unwrap_or_default())
            }
            "tcp/routers" => {
                let tls = source.tcp_routers.get(short).and_then(|router| router.tls.as_ref());
                let reason = tls.and_then(|tls| resolver(&tls.cert_resolver, settings));
                (
                    "tcp/routers",
                    reason.map(|reason| (Severity::Error, reason)).into_iter().collect(),
                )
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

/// What to say of an option that is set to none of the `known` values.
pub(super) fn unknown(option: &str, value: &str, known: &[&str]) -> Option<Reason> {
    (!value.is_empty() && !known.contains(&value)).then(|| {
        let text = format!("{option}: `{value}` is not one of {}: it is ignored", known.join(", "));
        Reason::new(text, About::Value(value.into()))
    })
}

/// Names in a rule that no request can have.
fn hosts(router: &Kept, found: &mut Vec<Advice>) {
    let hosts = router.rule.as_ref().map(|rule| rule.hosts()).unwrap_or_default();
    let never = |host: &&String| {
        let is_address = host.parse::<std::net::Ipv6Addr>().is_ok();
        !is_address && host.bytes().any(|byte| b"/:? ".contains(&byte))
    };
    let wrong: Vec<&String> = hosts.iter().filter(never).collect();
    for host in &wrong {
        let name = host.rsplit("://").next().unwrap_or_default();
        let name = name.split([':', '/', '?', ' ']).next().unwrap_or_default();
        let more = if host.contains('/') && !host.ends_with(name) && !host.contains("://") {
            ", and the path in `PathPrefix`"
        } else {
            ""
        };
        found.push(Advice {
            severity: if wrong.len() == hosts.len() { Severity::Error } else { Severity::Warning },
            kind: "http/routers",
            name: router.origin().clone(),
            reason: Reason::new(
                format!(
                    "its rule never matches: `{host}` is not a host name; write the name alone, `Host(`{name}`)`{more}"
                ),
                About::Value((*router.report.options.rule).into()),
            ),
        });
    }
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
