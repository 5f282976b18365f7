//! Finds settings that protect less than they appear to, and that no middleware can detect alone: weak TLS options,
//! entry points that trust any sender as a proxy, and guards that do not match what their entry point trusts.
//!
//! For example, an allow list that reads `X-Forwarded-For` is useless on an entry point that accepts this header from
//! anybody. These findings are kept apart from the objects' own errors: peers compare a hash of those errors, and each
//! peer may have its own lists of trusted proxies.
//!
//! A *guard* is anything that can reject a request, such as a login, an address list, a limit or TLS options.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::reason::Reason;
use pontoon_http::client_address::Proxies;
use pontoon_http::networks::Networks;
use pontoon_middleware as middleware;
use pontoon_middleware::guard::{AddressUse, Reliance};
use pontoon_tls::{self as tls, VERSIONS};

use super::advice::{Advice, Severity, unknown_value_warning};
use super::compilation::Compiled;
use super::settings::{EntryPointSettings, Settings};
use super::source::{provider_of, qualify};

/// The maximum number of a middleware's routers whose entry points are checked. It bounds the work in very large
/// configurations, at the risk of a missed warning.
const USERS_MAX: usize = 1000;

/// The chains that list each middleware, by the middleware's qualified name.
type Chains<'a> = BTreeMap<String, Vec<&'a str>>;

impl Settings {
    /// Returns a sentence for each weak option of an entry point, with the entry point's name.
    pub fn weak_entry_points(&self) -> Vec<(&str, String)> {
        let mut found = Vec::new();
        for (name, entry_point_settings) in &self.entry_points {
            for (option, problem) in [
                ("forwardedHeaders", ineffective_list(&entry_point_settings.forwarded_headers)),
                (
                    "proxyProtocol",
                    entry_point_settings.proxy_protocol.as_ref().and_then(ineffective_list),
                ),
            ] {
                let sentence = problem.map(|text| format!("entryPoints.{name}.{option}: {text}"));
                found.extend(sentence.map(|sentence| (name.as_str(), sentence)));
            }
        }
        found
    }
}

/// Returns a warning if a list of trusted proxies restricts nothing.
fn ineffective_list(proxies: &Proxies) -> Option<String> {
    // A universal network contains every address of its family, such as `0.0.0.0/0`.
    if let Some(network) = proxies.listed.universal() {
        return Some(format!(
            "`{network}` lets any client choose its address: list only your proxies"
        ));
    }
    (proxies.insecure && !proxies.listed.as_slice().is_empty())
        .then(|| "any client is trusted, not only `trustedIPs`: remove `insecure`".to_owned())
}

impl Compiled {
    /// Reports TLS options that require less than they appear to.
    pub(super) fn weak_tls_options(&self) -> Vec<Advice> {
        let mut found = Vec::new();
        for (provider, source) in &self.state.sources {
            for (name, options) in &source.tls_options {
                let reasons = [
                    unknown_value_warning("minVersion", &options.min_version, &VERSIONS),
                    unknown_value_warning("maxVersion", &options.max_version, &VERSIONS),
                    options.client_auth.as_ref().and_then(unused_ca_warning),
                ];
                let name: Arc<str> = format!("{name}@{provider}").into();
                let reasons = reasons.into_iter().flatten();
                found.extend(reasons.map(|reason| warning("tls/options", &name, reason)));
            }
        }
        found
    }

    /// Reports guards that identify clients by something that is not reliable on their entry points, and TCP allow
    /// lists that admit every address.
    pub(super) fn weak_middlewares(&self, settings: &Settings) -> Vec<Advice> {
        let mut found = Vec::new();
        // The index of chains is built only if a middleware has a problem.
        let mut chains = None;

        for (name, report) in &self.report.middlewares {
            // `reliance` is what the guard identifies clients by, such as `X-Forwarded-For`. For an ordinary
            // middleware, it follows from the options. A plugin instead declares how it uses the client's address. A
            // plugin that declares an `ipStrategy`, such as the firewall, is skipped, because it may merely log the
            // address.
            let declared = self
                .declared_address_use(name)
                .filter(|address_use| !matches!(address_use, AddressUse::Strategy(_)));
            let Some(reliance) = report.options.reliance().or(declared.map(AddressUse::reliance))
            else {
                continue;
            };
            // `DefaultAddress` means that the guard uses the connection's address, because its options select no other.
            // If such a guard has no `sourceRange`, it is not an allow list but a limit, such as `rateLimit`. Limits
            // that come from ingress-nginx annotations are not reported, because the annotations cannot select another
            // address.
            let is_limit =
                reliance == Reliance::DefaultAddress && report.options.source_range().is_none();
            if is_limit && provider_of(name) == "kubernetesingressnginx" {
                continue;
            }

            // Report the first entry point on which the guard is both weak and in use.
            let problems =
                settings.entry_points.iter().filter_map(|(entry_point, entry_point_settings)| {
                    Some((
                        entry_point,
                        mismatch_warning(&report.options, reliance, entry_point_settings)?,
                    ))
                });
            for (entry_point, problem) in problems {
                if self.is_used_on(name, entry_point, chains.get_or_insert_with(|| self.chains())) {
                    let reason = format!("on the entry point {entry_point}, {problem}");
                    found.push(warning("http/middlewares", name, reason.into()));
                    break;
                }
            }
        }

        // Every TCP middleware relies on the connection's address, which clients can forge if the entry point accepts a
        // PROXY header from anybody.
        for (name, router) in &self.report.streams.tcp.routers {
            let report = &router.report;
            let is_open = |entry_point: &str| {
                settings.entry_points.get(entry_point).is_some_and(trusts_any_proxy_header)
            };
            if !report.options.middlewares.is_empty()
                && let Some(entry_point) =
                    report.valid_entry_points().iter().find(|name| is_open(name))
            {
                let reason = format!("on the entry point {entry_point}, {OPEN_PROXY_PROTOCOL}");
                found.push(warning("tcp/routers", name, reason.into()));
            }
        }

        for (name, report) in &self.report.streams.tcp.middlewares {
            let list =
                report.options.ip_allow_list.as_ref().or(report.options.ip_white_list.as_ref());
            let allowed = list.and_then(|list| Networks::parse(&list.source_range).ok());
            if let Some(network) = allowed.and_then(|allowed| allowed.universal()) {
                let reason = format!(
                    "`sourceRange` has `{network}`, which admits every address of its family"
                );
                found.push(warning("tcp/middlewares", name, reason.into()));
            }
        }
        found
    }

    /// Indexes the chains by each of their members.
    fn chains(&self) -> Chains<'_> {
        let mut chains = Chains::new();
        for (name, report) in &self.report.middlewares {
            for part in report.options.chain.iter().flat_map(|chain| &chain.middlewares) {
                chains.entry(qualify(part, provider_of(name))).or_default().push(name);
            }
        }
        chains
    }

    /// Whether a router of the entry point uses the middleware, directly or through chains.
    fn is_used_on<'a>(&self, middleware: &'a str, entry_point: &str, chains: &Chains<'a>) -> bool {
        let mut pending = vec![middleware];
        let mut seen = BTreeSet::new();
        while let Some(name) = pending.pop() {
            let users = self.report.middlewares.get(name).into_iter();
            let mut users = users.flat_map(|report| report.used_by.keys()).take(USERS_MAX);
            if users.any(|router| self.router_listens_on(router, entry_point)) {
                return true;
            }
            let enclosing = chains.get(name).into_iter().flatten().copied();
            pending.extend(enclosing.filter(|chain| seen.insert(*chain)));
        }
        false
    }

    /// Whether the router, or one of its ancestors, listens on the entry point.
    fn router_listens_on(&self, router: &str, entry_point: &str) -> bool {
        let mut pending = vec![router];
        let mut seen = BTreeSet::new();
        while let Some(name) = pending.pop() {
            let Some(report) = self.report.routers.get(name) else { continue };
            if report.valid_entry_points().iter().any(|valid| *valid == entry_point) {
                return true;
            }
            let parents = report.options.parent_refs.iter().map(|parent| &**parent);
            pending.extend(parents.filter(|parent| seen.insert(*parent)));
        }
        false
    }
}

fn warning(kind: &'static str, name: &Arc<str>, reason: Reason) -> Advice {
    Advice { severity: Severity::Weak, kind, name: name.clone(), reason }
}

/// Returns a warning if `caFiles` is set, but the type of client authentication does not verify against it.
fn unused_ca_warning(auth: &tls::options::ClientAuth) -> Option<Reason> {
    let kind = auth.client_auth_type.as_str();
    let verifies_nothing =
        matches!(kind, "NoClientCert" | "RequestClientCert" | "RequireAnyClientCert");
    (verifies_nothing && !auth.ca_files.is_empty()).then(|| {
        format!("clientAuthType: `{kind}` does not verify clients against `caFiles`: use `RequireAndVerifyClientCert`").into()
    })
}

const OPEN_PROXY_PROTOCOL: &str = "any client can choose its address with a PROXY header: list only your proxies in `proxyProtocol.trustedIPs`";

fn trusts_any_proxy_header(entry_point_settings: &EntryPointSettings) -> bool {
    entry_point_settings.proxy_protocol.as_ref().is_some_and(Proxies::trusts_everyone)
}

/// Returns a warning if the entry point's trust in proxies undermines a guard. `reliance` is what the guard identifies
/// clients by.
fn mismatch_warning(
    options: &middleware::Options,
    reliance: Reliance,
    entry_point_settings: &EntryPointSettings,
) -> Option<String> {
    const REMEDY: &str = "list only your proxies in `forwardedHeaders.trustedIPs`";
    let proxies = &entry_point_settings.forwarded_headers;
    match reliance {
        Reliance::ForwardedHeaders => proxies.trusts_everyone().then(|| {
            format!("any client can choose the host and path that the authentication server sees: {REMEDY}")
        }),
        // All remaining kinds depend on the connection's address, directly or to decide whether a sender is trusted.
        _ if trusts_any_proxy_header(entry_point_settings) => Some(OPEN_PROXY_PROTOCOL.to_owned()),
        Reliance::Client | Reliance::ForwardedFor if proxies.trusts_everyone() => {
            Some(format!("any client can choose its address with `X-Forwarded-For`: {REMEDY}"))
        }
        Reliance::VerifiedClient if proxies.trusts_everyone() => {
            Some(format!("an unlisted sender's `X-Forwarded-For` is ignored, since any client can choose its address with it: {REMEDY}"))
        }
        Reliance::ForwardedFor if proxies.trusts_nobody() => Some(
            "`ipStrategy` finds no address, since `X-Forwarded-For` is removed: set `forwardedHeaders.trustedIPs`".to_owned(),
        ),
        // The entry point is behind proxies, so the connection's address is that of a proxy, not of the client.
        Reliance::DefaultAddress if !proxies.listed.as_slice().is_empty() => {
            let effect = match options.source_range() {
                Some(allowed) => admitted_proxy(allowed, &proxies.listed)?,
                None => "all clients behind a trusted proxy share one limit".to_owned(),
            };
            Some(format!("{effect}: set `ipStrategy.address` to `client`, or to `connection` if that is intended"))
        }
        Reliance::DefaultAddress | Reliance::Connection | Reliance::Client | Reliance::VerifiedClient | Reliance::ForwardedFor => None,
    }
}

/// Describes a range of an allow list that contains a trusted proxy, and so admits all of that proxy's clients.
///
/// A range that lies within the network of a trusted proxy is not reported, because it is evidently meant to admit the
/// proxy. Nor is a universal range, which admits everybody anyway.
fn admitted_proxy(allowed: &[String], proxies: &Networks) -> Option<String> {
    let allowed = Networks::parse(allowed).ok()?;
    allowed.as_slice().iter().filter(|range| range.prefix_len() > 0).find_map(|range| {
        let is_meant = proxies.as_slice().iter().any(|proxy| proxy.contains(range));
        let proxy = proxies.as_slice().iter().find(|proxy| !is_meant && range.contains(*proxy))?;
        Some(format!("`{range}` admits every client of the trusted proxy `{proxy}`"))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::compile;
    use crate::testing::{example, settings, sources};

    fn proxies(insecure: bool, listed: &[&str]) -> Proxies {
        let listed: Vec<String> = listed.iter().map(ToString::to_string).collect();
        Proxies { insecure, listed: Networks::parse(&listed).unwrap() }
    }

    /// The warning about a middleware in a chain on `web`, which trusts `forwarded_headers`.
    fn warned(middleware: &Value, forwarded_headers: &Proxies) -> String {
        let mut configuration = example();
        configuration["http"]["middlewares"] =
            json!({"m": {"chain": {"middlewares": ["guard"]}}, "guard": middleware});
        let mut settings = settings();
        settings.entry_points.get_mut("web").unwrap().forwarded_headers = forwarded_headers.clone();
        let compiled = compile(&sources(&configuration), &settings, &Compiled::default());
        let found = compiled.weak_middlewares(&settings);
        found.first().map_or_default(|one| one.reason.to_string())
    }

    #[test]
    fn a_guard_must_fit_whom_its_entry_point_trusts() {
        let (nobody, one, all) =
            (proxies(false, &[]), proxies(false, &["10.0.0.5"]), proxies(true, &[]));
        let list = |range: &str, strategy: Value| json!({"ipAllowList": {"sourceRange": [range], "ipStrategy": strategy}});
        let limit =
            |criterion: Value| json!({"rateLimit": {"average": 1, "sourceCriterion": criterion}});
        let auth = json!({"forwardAuth": {"address": "http://a", "trustForwardHeader": true}});
        for (middleware, trusted, expected) in [
            (list("10.0.0.0/8", Value::Null), &one, "admits every client"),
            (list("10.0.0.0/8", json!({"depth": 1})), &nobody, "finds no address"),
            (list("10.0.0.0/8", json!({"depth": 1})), &all, "can choose its address"),
            (list("10.0.0.0/8", json!({"address": "client"})), &all, "can choose its address"),
            (limit(Value::Null), &one, "share one limit"),
            (auth.clone(), &all, "can choose the host"),
        ] {
            assert!(warned(&middleware, trusted).contains(expected), "{middleware}");
        }
        for (middleware, trusted) in [
            (list("10.0.0.0/8", Value::Null), &nobody),
            (list("10.0.0.5", Value::Null), &one),
            (list("192.168.0.0/16", Value::Null), &one),
            (list("10.0.0.0/8", json!({"depth": 1})), &one),
            (list("10.0.0.0/8", json!({"address": "client"})), &nobody),
            (list("10.0.0.0/8", json!({"address": "connection"})), &one),
            (limit(Value::Null), &nobody),
            (limit(json!({"requestHost": true})), &one),
            (auth, &one),
        ] {
            assert_eq!(warned(&middleware, trusted), "", "{middleware}");
        }
    }
}
