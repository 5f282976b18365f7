//! Validates objects before they are stored, by compiling the resulting documents in a dry run.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use pontoon_config::entry_key::entry_key;
use pontoon_config::reason::{Kind, Reason};
use pontoon_router as router;
use pontoon_service as service;
use pontoon_tcp as tcp;
use pontoon_udp as udp;

use super::compilation::{Compiled, compile};
use super::hint::HINTS_MAX;
use super::object_report::{RouterReport, Status};
use super::settings::Settings;
use super::source::{INTERNAL, Source, Sources, split};
use super::tls::Problem;

/// The provider of synthetic routers, which force unreferenced objects to be built.
pub(super) const PROBE: &str = "probe of a write";

/// The result of a validation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The objects that would be disabled.
    pub faults: Vec<Fault>,
    /// Warnings for the author of the write.
    pub warnings: Vec<String>,
}

/// The error of one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub key: String,
    pub reason: Reason,
    pub hint: Option<String>,
}

/// Validates the objects of `provider` that `keys` name. `sources` already contains the change.
pub fn judge(
    sources: &Sources,
    settings: &Settings,
    current: &Compiled,
    provider: &str,
    keys: &[&str],
) -> Verdict {
    trial(sources, settings, current, provider, keys).0
}

/// As [`judge`], with the compilation, which also has the routers of probes.
pub fn trial(
    sources: &Sources,
    settings: &Settings,
    current: &Compiled,
    provider: &str,
    keys: &[&str],
) -> (Verdict, Compiled) {
    let mut with_probes = sources.clone();
    with_probes.insert(PROBE.into(), Arc::new(probes(settings, provider, keys)));
    let after = compile(&with_probes, settings, current);
    let empty = Source::default();
    let source = after.memory.sources.get(provider).map_or(&empty, |source| &**source);
    let mut verdict = Verdict::default();
    for key in keys {
        if let Some(error) = source.errors.get(*key) {
            verdict.fault(key, (&**error).into(), &after);
            continue;
        }
        let (kind, name) = key.rsplit_once('/').unwrap_or(("", key));
        let name = percent_decode_str(name).decode_utf8_lossy();
        let full = format!("{name}@{provider}");
        match kind {
            "http/routers" => router_of(&full, key, &after, &mut verdict),
            "tcp/routers" => {
                let router = after.report.streams.tcp.routers.get(full.as_str());
                verdict.stream_router(key, router.map(|one| &*one.report), &after);
            }
            "udp/routers" => {
                let router = after.report.streams.udp.routers.get(full.as_str());
                verdict.stream_router(key, router.map(|one| &**one), &after);
            }
            "tcp/services" | "tcp/middlewares" | "tcp/serversTransports" => {
                let probe = format!("{key}@{PROBE}");
                let probe = after.report.streams.tcp.routers.get(probe.as_str());
                verdict.stream_router(key, probe.map(|one| &*one.report), &after);
            }
            "udp/services" => {
                let probe = format!("{key}@{PROBE}");
                let probe = after.report.streams.udp.routers.get(probe.as_str());
                let disabled = probe.filter(|one| one.status == Status::Disabled);
                verdict.stream_router(key, disabled.map(|one| &**one), &after);
            }
            _ => {
                let probe = after.memory.routers.get(&format!("{key}@{PROBE}"));
                if let Some(probe) = probe.filter(|one| one.report.status == Status::Disabled) {
                    verdict.fault(key, Reason::all(&probe.report.errors), &after);
                } else if kind == "http/middlewares"
                    && let Some(one) = after.report.middlewares.get(full.as_str())
                {
                    let warnings = one.errors.iter();
                    verdict.warnings.extend(warnings.map(|text| format!("{key}: {text}")));
                }
            }
        }
    }
    tls(provider, keys, current, &after, &mut verdict);
    displaced(provider, keys, current, &after, &mut verdict);
    let objects = keys.iter().filter_map(|key| key.rsplit_once('/'));
    let objects = objects
        .map(|(kind, name)| (kind, percent_decode_str(name).decode_utf8_lossy().into_owned()));
    for advice in after.advice_about(settings, provider, &objects.collect()) {
        verdict.warnings.push(format!(
            "{}: {}",
            entry_key(advice.kind, split(&advice.name).0),
            advice.reason
        ));
    }
    (verdict, after)
}

impl Verdict {
    fn fault(&mut self, key: &str, reason: Reason, after: &Compiled) {
        let hint = if self.faults.len() < HINTS_MAX { hint(&reason, after) } else { None };
        self.faults.push(Fault { key: key.to_owned(), reason, hint });
    }

    fn stream_router<O>(&mut self, key: &str, router: Option<&RouterReport<O>>, after: &Compiled) {
        let Some(router) = router else { return };
        let errors = Reason::all(&router.errors);
        match router.status {
            Status::Enabled => {}
            Status::Warning => self.warnings.push(format!("{key}: {errors}")),
            Status::Disabled => self.fault(key, errors, after),
        }
    }
}

/// A router for each object, so that it is built.
fn probes(settings: &Settings, provider: &str, keys: &[&str]) -> Source {
    let mut probes = Source::default();
    let usable = || settings.entry_points.iter().filter(|(_, model)| !model.udp);
    let plain = usable().find(|(_, model)| !model.changes_routers());
    let Some((entry_point, _)) = plain.or_else(|| usable().next()) else { return probes };
    for key in keys {
        let (kind, name) = key.rsplit_once('/').unwrap_or(("", key));
        let name = percent_decode_str(name).decode_utf8_lossy();
        let name = format!("{name}@{provider}");
        let mut options = router::Options {
            entry_points: vec![entry_point].into(),
            rule: "PathPrefix(`/`)".into(),
            service: "noop@internal".into(),
            ..router::Options::default()
        };
        if kind.starts_with("tcp/") || kind.starts_with("udp/") {
            stream_probe(&mut probes, settings, kind, key, name);
            continue;
        }
        match kind {
            "http/services" => options.service = name.into(),
            "http/middlewares" => options.middlewares = vec![name].into(),
            "http/serversTransports" => {
                let probe: Arc<str> = Arc::from(*key);
                probes.services.insert(probe, Arc::new(service::Options::through(name)));
                options.service = format!("{key}@{PROBE}").into();
            }
            _ => continue,
        }
        probes.routers.insert(Arc::from(*key), Arc::new(options));
    }
    probes
}

/// Adds a router that forces a TCP or UDP object to be built.
fn stream_probe(probes: &mut Source, settings: &Settings, kind: &str, key: &str, name: String) {
    let all = |udp| settings.entry_points.iter().find(move |(_, model)| model.udp == udp);
    let entry_points = |udp| all(udp).map(|(name, _)| vec![name.clone()]);
    let key: Arc<str> = key.into();
    if kind == "udp/services" {
        if let Some(entry_points) = entry_points(true) {
            let router = udp::options::Router { entry_points, service: name };
            probes.udp_routers.insert(key, Arc::new(router));
        }
        return;
    }
    let Some(entry_points) = entry_points(false) else { return };
    let through = |servers_transport: String| {
        let balancer = tcp::options::LoadBalancer { servers_transport, ..Default::default() };
        Arc::new(tcp::options::Service { load_balancer: Some(balancer), weighted: None })
    };
    let own = format!("{key}@{PROBE}");
    let mut router = tcp::options::Router {
        entry_points,
        rule: "HostSNI(`*`)".to_owned(),
        ..tcp::options::Router::default()
    };
    match kind {
        "tcp/services" => router.service = name,
        "tcp/middlewares" => {
            probes.tcp_services.insert(key.clone(), through(String::new()));
            (router.service, router.middlewares) = (own, vec![name]);
        }
        "tcp/serversTransports" => {
            probes.tcp_services.insert(key.clone(), through(name));
            router.service = own;
        }
        _ => return,
    }
    probes.tcp_routers.insert(key, Arc::new(router));
}

fn router_of(name: &str, key: &str, after: &Compiled, verdict: &mut Verdict) {
    // A router may have one copy per entry point.
    for router in after.memory.routers.of(name) {
        let errors = Reason::all(&router.report.errors);
        match router.report.status {
            Status::Enabled => {}
            Status::Warning => verdict.warnings.push(format!("router `{}`: {errors}", router.name)),
            Status::Disabled => {
                // Report only the first disabled copy.
                if verdict.faults.last().is_none_or(|fault| fault.key != key) {
                    verdict.fault(key, errors, after);
                }
            }
        }
    }
}

/// Problems of certificates, options and stores that were not there before.
fn tls(provider: &str, keys: &[&str], current: &Compiled, after: &Compiled, verdict: &mut Verdict) {
    let written_keys: BTreeSet<&str> =
        keys.iter().copied().filter(|key| key.starts_with("tls/")).collect();
    let Some(first) = written_keys.first() else { return };
    let known: HashSet<&Problem> = current.memory.tls.problems.iter().collect();
    let mut reported: HashSet<String> =
        verdict.faults.iter().map(|fault| fault.key.clone()).collect();
    for problem in after.memory.tls.problems.iter().filter(|problem| !known.contains(problem)) {
        let (short, of) = split(&problem.name);
        let key = entry_key(problem.kind, short);
        let own = written_keys.get(key.as_str()).filter(|_| of.is_empty() || of == provider);
        let key = own.unwrap_or(first);
        if reported.insert((*key).to_owned()) {
            verdict.fault(key, problem.text.as_str().into(), after);
        }
    }
}

/// A write that fits must not push another object over the budget. Other providers that already exceed it do not count: they
/// would block all writes.
fn displaced(
    writer: &str,
    keys: &[&str],
    current: &Compiled,
    after: &Compiled,
    verdict: &mut Verdict,
) {
    let Some(first) = keys.first().filter(|_| verdict.faults.is_empty()) else { return };
    let new = after.rejected().find(|(provider, key, _)| {
        let known = current.memory.sources.get(*provider).map(|source| &source.rejected);
        known.is_none_or(|known| known.is_empty() || *provider == writer && !known.contains(*key))
    });
    if let Some((provider, key, reason)) = new {
        let text = format!("{key} of provider {provider} would be rejected: {reason}");
        verdict.fault(first, text.into(), after);
    }
}

/// Suggests a remedy for an unresolved reference.
fn hint(reason: &Reason, after: &Compiled) -> Option<String> {
    let (kind, name) = reason.missing_name()?;
    match after.hint(reason) {
        Some(known) => Some(format!("did you mean `{known}`?")),
        None if matches!(kind, Kind::EntryPoint | Kind::Matcher | Kind::TcpMatcher) => None,
        None if split(name).1 == INTERNAL => None,
        None => Some(format!("write `{name}` first, or in the same request")),
    }
}
