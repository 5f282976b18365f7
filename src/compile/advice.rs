//! What is odd, or cannot work, though each object by itself is well written: for who checks files before they are used.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_config::reason::{About, Reason};
use pontoon_config::text::Text;
use pontoon_service::SAME_SITES;

use super::compilation::Compiled;
use super::routers::compiled::Kept;
use super::source::INTERNAL;

/// Rules that take every request.
const CATCH_ALLS: [&str; 5] =
    ["PathPrefix(`/`)", "Host(`*`)", "HostRegexp(`.*`)", "HostRegexp(`.+`)", "HostRegexp(`^.+$`)"];

/// Something about one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Advice {
    /// It cannot work as it is written.
    pub is_error: bool,
    /// `http/routers`, `tcp/services` …
    pub kind: &'static str,
    /// Qualified, as written.
    pub name: Arc<str>,
    pub reason: Reason,
}

impl Compiled {
    /// Looks at all objects but internal ones.
    pub fn advice(&self) -> Vec<Advice> {
        let mut found = Vec::new();
        for router in self.memory.routers.iter().filter(|one| one.provider() != INTERNAL) {
            hosts(router, &mut found);
        }
        self.rivals(&mut found);
        self.servers(&mut found);
        self.unknown_values(&mut found);
        found.sort();
        found.dedup();
        found
    }

    /// The qualified name that a router was written under: an entry point may have made another one of it.
    pub fn written_as<'a>(&'a self, router: &'a str) -> &'a str {
        self.memory.routers.get(router).map_or(router, |router| router.origin())
    }

    /// Routers that never get a request, because another one takes it first.
    fn rivals(&self, found: &mut Vec<Advice>) {
        let mut places: BTreeMap<(&Text, bool), Vec<&Arc<Kept>>> = BTreeMap::new();
        for router in self.memory.routers.iter() {
            if router.entry.is_some() && router.provider() != INTERNAL {
                for entry_point in &router.report.using {
                    let place = (entry_point, router.tls().is_some());
                    places.entry(place).or_default().push(router);
                }
            }
        }
        let mut add = |router: &Kept, message: String| {
            let (kind, name) = ("http/routers", router.origin().clone());
            found.push(Advice { is_error: false, kind, name, reason: message.into() });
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

    /// Values that count as not set, as in Traefik.
    fn unknown_values(&self, found: &mut Vec<Advice>) {
        for (provider, source) in &self.memory.sources {
            let mut add = |kind: &'static str, short: &str, reason: Option<Reason>| {
                if let Some(reason) = reason {
                    let name = format!("{short}@{provider}").into();
                    found.push(Advice { is_error: false, kind, name, reason });
                }
            };
            for (name, service) in &source.services {
                if let Some(cookie) = service.sticky_cookie() {
                    add("http/services", name, unknown("sameSite", &cookie.same_site, &SAME_SITES));
                }
            }
        }
    }

    fn servers(&self, found: &mut Vec<Advice>) {
        for (name, service) in
            self.report.services.iter().filter(|(_, service)| service.object.options.ai.is_some())
        {
            let warnings = service.built.iter().flat_map(|built| built.warnings());
            found.extend(warnings.map(|text| Advice {
                is_error: false,
                kind: "http/services",
                name: name.clone(),
                reason: text.clone().into(),
            }));
        }
        for (provider, source) in
            self.memory.sources.iter().filter(|(name, _)| ***name != *INTERNAL)
        {
            let http = source.services.iter().filter_map(|(name, service)| {
                let servers = &service.load_balancer.as_ref()?.servers;
                let urls = servers.iter().map(|server| server.url.clone());
                Some(("http/services", name, urls.collect::<Vec<_>>()))
            });
            let tcp = source.tcp_services.iter().filter_map(|(name, service)| {
                let servers = &service.load_balancer.as_ref()?.servers;
                let addresses = servers.iter().map(|server| server.address.clone());
                Some(("tcp/services", name, addresses.collect::<Vec<_>>()))
            });
            for (kind, short, servers) in http.chain(tcp) {
                let name: Arc<str> = format!("{short}@{provider}").into();
                let mut add = |is_error, reason| {
                    found.push(Advice { is_error, kind, name: name.clone(), reason });
                };
                if servers.is_empty() {
                    add(false, "has no servers: nothing is served".into());
                }
                for server in servers {
                    if let Some(port) = impossible_port(&server) {
                        let text = format!(
                            "the server `{server}` cannot be reached: {port} is not a port"
                        );
                        add(true, Reason::new(text, About::Value(server.as_str().into())));
                    }
                }
            }
        }
    }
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
            is_error: wrong.len() == hosts.len(),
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
