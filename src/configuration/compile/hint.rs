//! Suggests the intended name for an unresolved reference: "did you mean `whoami@docker`?" for `whoam@docker`.
//!
//! The suggestion is not stored in the error message. Peers compare a hash of their messages, and a message is updated
//! only when its own object is recompiled, whereas the nearest name depends on all other objects. So a hint is computed
//! only when its message is shown.

use std::sync::Arc;

use pontoon_config::decode::nearest_of;
use pontoon_config::reason::{Kind, Reason};
use pontoon_router as router;

use super::compilation::Compiled;
use super::source::{Source, split};

/// The maximum number of messages that get a hint in one call, because each hint compares a name with many others.
pub const HINTS_MAX: usize = 100;
/// The maximum number of a provider's names of one kind that a missing name is compared with. It bounds the time that
/// one hint takes.
const NAMES_MAX: usize = 20_000;

impl Compiled {
    /// Returns the known name that is nearest to the unresolved one in `reason`. It is `None` if `reason` is not about
    /// an unresolved name, or if no name is near.
    pub fn hint(&self, reason: &Reason) -> Option<String> {
        let (kind, name) = reason.missing_name()?;
        let is_tcp = matches!(kind, Kind::TcpMatcher);
        let nearest = match kind {
            Kind::EntryPoint => {
                nearest_of(name, self.plan.entry_points.keys().map(|known| &**known))
            }
            Kind::TcpMatcher if name.eq_ignore_ascii_case("Host") => Some("HostSNI"),
            Kind::Matcher | Kind::TcpMatcher => nearest_of(name, router::matchers(is_tcp)),
            Kind::Router
            | Kind::Service
            | Kind::Middleware
            | Kind::Transport
            | Kind::TcpService
            | Kind::TcpMiddleware
            | Kind::TcpTransport
            | Kind::UdpService
            | Kind::TlsOptions => return self.nearest_object(kind, name),
        };
        nearest.map(ToOwned::to_owned)
    }

    /// Looks for a similar name in the same provider, and then for the same name in other providers.
    fn nearest_object(&self, kind: Kind, name: &str) -> Option<String> {
        let (short_name, provider) = split(name);
        let source = self.state.sources.get(provider);
        let known = source.map_or_default(|source| names(source, kind));
        if let Some(near) = nearest_of(short_name, known.iter().map(|name| &**name)) {
            return Some(format!("{near}@{provider}"));
        }

        // Another provider may have an object of this name.
        let others = self.state.sources.iter().filter(|(other, _)| ***other != *provider);
        let mut others = others.map(|(other, source)| (other, names(source, kind)));
        let elsewhere = others.find(|(_, names)| names.iter().any(|name| **name == *short_name));
        elsewhere.map(|(provider, _)| format!("{short_name}@{provider}"))
    }
}

/// Returns the startup option that an internal service needs in order to exist.
pub(super) fn enabling_option(service: &str) -> Option<&'static str> {
    match service {
        "api@internal" => Some("api"),
        "dashboard@internal" => Some("api.dashboard"),
        "ping@internal" => Some("ping"),
        "prometheus@internal" => Some("metrics.prometheus"),
        "rest@internal" => Some("providers.rest"),
        _ => None,
    }
}

/// Returns the short names of a provider's objects of one kind, up to [`NAMES_MAX`].
fn names(source: &Source, kind: Kind) -> Vec<Arc<str>> {
    fn limited<'a>(names: impl Iterator<Item = &'a Arc<str>>) -> Vec<Arc<str>> {
        names.take(NAMES_MAX).cloned().collect()
    }
    match kind {
        Kind::Router => limited(source.routers.keys()),
        Kind::Service => limited(source.services.keys()),
        Kind::Middleware => limited(source.middlewares.keys()),
        Kind::Transport => limited(source.transports.keys()),
        Kind::TcpService => limited(source.tcp_services.keys()),
        Kind::TcpMiddleware => limited(source.tcp_middlewares.keys()),
        Kind::TcpTransport => limited(source.tcp_transports.keys()),
        Kind::UdpService => limited(source.udp_services.keys()),
        Kind::TlsOptions => limited(source.tls_options.keys()),
        Kind::EntryPoint | Kind::Matcher | Kind::TcpMatcher => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::testing::{compiled, example};
    use super::*;

    #[test]
    fn a_missing_name_brings_the_nearest_one() {
        let mut configuration = example();
        configuration["http"]["services"]["web"] = json!({"loadBalancer": {}});
        configuration["tcp"] = json!({"services": {"database": {"loadBalancer": {}}}});
        configuration["tls"] = json!({"options": {"mutual": {}}});
        let compiled = compiled(&configuration);
        for (kind, name, hint) in [
            (Kind::Service, "wbe@file", Some("web@file")),
            (Kind::TcpService, "databse@file", Some("database@file")),
            (Kind::Service, "databse@file", None),
            (Kind::Service, "web@docker", Some("web@file")),
            (Kind::TlsOptions, "mutal@file", Some("mutual@file")),
            (Kind::EntryPoint, "wbe", Some("web")),
            (Kind::Matcher, "Hots", Some("Host")),
            (Kind::TcpMatcher, "HostSni", Some("HostSNI")),
        ] {
            let reason = Reason::missing(kind, name, "it leads nowhere");
            assert_eq!(compiled.hint(&reason).as_deref(), hint, "{kind:?} {name}");
        }
        assert_eq!(compiled.hint(&"the service \"web@file\" is slow".into()), None);
    }

    /// Covers every kind of reference, direct or indirect.
    #[test]
    fn errors_carry_the_name_that_leads_nowhere() {
        let server = json!({"loadBalancer": {"servers": [{"url": "http://127.0.0.1:1"}]}});
        let through = |transport: &str, server: Value| json!({"loadBalancer": {"serversTransport": transport, "servers": [server]}});
        let weighted = |name: &str| json!({"weighted": {"services": [{"name": name}]}});
        let router = |rule: &str, service: &str| json!({"rule": rule, "service": service, "entryPoints": ["web"]});
        let with = |key: &str, value: Value| {
            let mut router = router("Path(`/`)", "good");
            router[key] = value;
            router
        };
        let compiled = compiled(&json!({
            "http": {
                "routers": {
                    "service": router("Path(`/`)", "godo"),
                    "part": router("Path(`/`)", "parts"),
                    "transport": router("Path(`/`)", "far"),
                    "middleware": with("middlewares", json!(["paegs"])),
                    "errors": with("middlewares", json!(["chain"])),
                    "rule": router("Pth(`/`)", "good"),
                    "options": with("tls", json!({"options": "strct"})),
                    "entry": with("entryPoints", json!(["wbe"])),
                    "child": {"rule": "Path(`/`)", "service": "good", "parentRefs": ["srvice"]},
                },
                "services": {
                    "good": server, "parts": weighted("goood"),
                    "far": through("slwo", json!({"url": "http://127.0.0.1:1"})),
                },
                "middlewares": {
                    "chain": {"chain": {"middlewares": ["pages"]}},
                    "pages": {"errors": {"status": ["500"], "service": "god"}},
                },
                "serversTransports": {"slow": {}},
            },
            "tcp": {
                "routers": {
                    "service": router("HostSNI(`*`)", "databse"),
                    "transport": router("HostSNI(`*`)", "far"),
                    "rule": router("HostSN(`*`)", "database"),
                },
                "services": {
                    "database": {"loadBalancer": {"servers": [{"address": "127.0.0.1:1"}]}},
                    "far": through("slwo", json!({"address": "127.0.0.1:1"})),
                },
                "serversTransports": {"slow": {}},
            },
            "tls": {"options": {"strict": {}}},
        }));
        let hint = |errors: &[Reason]| compiled.hint(&Reason::all(errors)).unwrap_or_default();
        for (router, expected) in [
            ("service", "good@file"),
            ("part", "good@file"),
            ("transport", "slow@file"),
            ("middleware", "pages@file"),
            ("errors", "good@file"),
            ("rule", "Path"),
            ("options", "strict@file"),
            ("entry", "web"),
            ("child", "service@file"),
        ] {
            let errors = &compiled.report.routers[&*format!("{router}@file")].errors;
            assert_eq!(hint(errors), expected, "{router}: {errors:?}");
        }
        for (router, expected) in
            [("service", "database@file"), ("transport", "slow@file"), ("rule", "HostSNI")]
        {
            let errors = &compiled.report.streams.tcp.routers[&*format!("{router}@file")];
            assert_eq!(hint(&errors.report.errors), expected, "{router}");
        }
    }
}
