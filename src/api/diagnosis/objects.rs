//! Objects with errors or warnings. They depend only on the plan.

use pontoon_compile::source::{INTERNAL, split};
use pontoon_compile::{
    Compiled, HINTS_MAX, Report, Settings, Severity as Advised, Sources, Status,
};
use pontoon_config::reason::Reason;

use super::finding::{Finding, Findings, Severity, place_in};
use crate::document::{name_of, path_of};
use crate::items::{Item, Kind};

const KINDS: [Kind; 8] = [
    Kind::HttpRouter,
    Kind::TcpRouter,
    Kind::UdpRouter,
    Kind::HttpService,
    Kind::TcpService,
    Kind::UdpService,
    Kind::HttpMiddleware,
    Kind::TcpMiddleware,
];

/// Those of a plan that was made of `sources`.
pub(super) fn inspect(compiled: &Compiled, sources: &Sources) -> Findings {
    let mut findings = Findings::default();
    let mut hints = 0..HINTS_MAX;
    for (provider, key, reason) in compiled.rejected() {
        findings.add(Severity::Bad, "object_over_budget", || {
            entry(provider, key, reason, "object_over_budget", "exceeds the limits of the plan")
        });
    }
    for kind in KINDS {
        for one in faulty(kind, &compiled.report) {
            let severity = severity(one.status());
            findings.add(severity, "object_error", || {
                object(compiled, kind, one, severity, hints.next())
            });
        }
    }
    for (provider, source) in sources {
        for (key, error) in &source.errors {
            findings.add(Severity::Bad, "object_unreadable", || {
                entry(provider, key, error, "object_unreadable", "cannot be read")
            });
        }
    }
    for problem in compiled.tls_problems() {
        let kind = if problem.kind == "tls/certificates" { "certificates" } else { problem.kind };
        findings.add(Severity::Bad, "tls_error", || {
            let title = match problem.name.as_str() {
                "" => "The TLS configuration has an error".to_owned(),
                name if kind == "certificates" => {
                    format!("A certificate of the provider {} cannot be used", split(name).1)
                }
                name => format!("{name} cannot be used for TLS"),
            };
            let hint = advice(split(&problem.name).1);
            let finding = Finding::new(Severity::Bad, kind, &problem.name, "tls_error");
            finding.with_text(title, problem.text.clone(), hint)
        });
    }
    findings
}

/// Adds what `pontoon check` reports beside the errors of objects.
pub(super) fn add_advice(compiled: &Compiled, settings: &Settings, findings: &mut Findings) {
    let title = |name: &str| format!("{name} protects less than it appears to");
    for one in compiled.cached_advice(settings) {
        let (of, name) = (kind_of(one.kind), &*one.name);
        let kind = of.map_or(one.kind, Kind::plural);
        let (severity, what, title) = match one.severity {
            Advised::Error => {
                (Severity::Bad, "object_unusable", format!("{name} cannot work as it is written"))
            }
            Advised::Weak => (Severity::Warn, "weak_protection", title(name)),
            // A service shows its warnings in its status, and an empty one that is used has no server left.
            Advised::Warning if of.is_some_and(|of| is_reported(of, name, &compiled.report)) => {
                continue;
            }
            Advised::Warning => {
                (Severity::Warn, "object_advice", format!("{name} may not do what is intended"))
            }
        };
        findings.add(severity, what, || {
            let finding = Finding { of, ..Finding::new(severity, kind, name, what) };
            finding.with_text(title, one.reason.to_string(), advice(split(name).1))
        });
    }
    for (name, text) in settings.weak_entry_points() {
        findings.add(Severity::Warn, "weak_protection", || {
            let finding = Finding::new(Severity::Warn, "entryPoints", name, "weak_protection");
            finding.with_text(title(&format!("The entry point {name}")), text, advice(INTERNAL))
        });
    }
}

fn is_reported(kind: Kind, name: &str, report: &Report) -> bool {
    let service = kind.find(report, name).filter(|_| kind.word() == "service");
    service
        .is_some_and(|it| it.status() != Status::Enabled || matches!(it.is_up(), Some((false, _))))
}

/// The kind at a place such as `http/routers`.
fn kind_of(place: &str) -> Option<Kind> {
    let place = place.split_once('/')?;
    KINDS.into_iter().find(|one| (one.protocol(), one.plural()) == place)
}

fn severity(status: Status) -> Severity {
    if status == Status::Disabled { Severity::Bad } else { Severity::Warn }
}

/// Those that are not just enabled. Of HTTP routers, which may be a hundred thousand, a list is kept.
fn faulty(kind: Kind, report: &Report) -> Vec<Item<'_>> {
    if kind == Kind::HttpRouter {
        let names = report.faulty.iter().map(|(name, _)| &**name);
        return names.filter_map(|name| kind.find(report, name)).collect();
    }
    let all = kind.all(report).into_iter();
    all.filter(|one| one.status() != Status::Enabled).collect()
}

fn object(
    compiled: &Compiled,
    kind: Kind,
    one: Item<'_>,
    severity: Severity,
    hint: Option<usize>,
) -> Finding {
    let errors = Reason::all(one.errors());
    let protocol = match kind.protocol() {
        "http" => "",
        "tcp" => "TCP ",
        _ => "UDP ",
    };
    let word = kind.word();
    let near = hint.and_then(|_| compiled.hint(&errors));
    let near = near.map(|near| format!("Did you mean `{near}`? ")).unwrap_or_default();
    let title = match severity {
        Severity::Bad => format!("The {protocol}{word} {} is disabled", one.name),
        Severity::Warn => format!("The {protocol}{word} {} has an error", one.name),
    };
    let finding = Finding::new(severity, kind.plural(), one.name, "object_error");
    let source = one.errors().iter().find_map(|reason| place_in(reason));
    let finding = finding.with_text(title, errors.to_string(), near + &advice(one.provider()));
    Finding { of: Some(kind), source, ..finding }
}

/// An entry that has not become an object.
fn entry(provider: &str, key: &str, error: &str, what: &'static str, verdict: &str) -> Finding {
    let (place, _) = key.rsplit_once('/').unwrap_or_default();
    let known = kind_of(place);
    let name = format!("{}@{provider}", name_of(key));
    let title = format!("{} of {provider} {verdict}", path_of(key));
    let finding = Finding::new(Severity::Bad, known.map_or("objects", Kind::plural), &name, what);
    let finding = finding.with_text(title, error.to_owned(), advice(provider));
    Finding { of: known, source: place_in(error), ..finding }
}

/// Where to mend what a provider said.
pub(crate) fn advice(provider: &str) -> String {
    match provider {
        "file" => "Change it in its file; all peers pick up the change.".to_owned(),
        "cluster" => "Change it through the API, or roll back to an earlier revision.".to_owned(),
        INTERNAL | "" => "Change it in the startup configuration.".to_owned(),
        other => format!("Change it in the source of the provider {other}."),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_compile::testing::{compiled, example, source};
    use serde_json::json;

    use super::*;

    #[test]
    fn each_mistake_says_what_and_what_to_do() {
        let mut configuration = example();
        configuration["http"]["services"]["web"] = json!({"loadBalancer": {}});
        configuration["http"]["routers"]["a"]["service"] = json!("wbe");
        configuration["http"]["routers"]["b"]["entryPoints"] = json!(["web", "wbe"]);
        configuration["tcp"] =
            json!({"routers": {"t": {"rule": "HostSNI(`*`)", "service": "none"}}});
        let bad = source(&configuration).with([("http/services/x", Some(&b"{\"a\": 1}"[..]))]);
        let mut found =
            inspect(&compiled(&configuration), &Sources::from([("file".into(), Arc::new(bad))]))
                .listed;
        found.sort_by_key(|one| one.severity);
        let told: Vec<_> =
            found.iter().map(|one| (one.severity, one.kind, one.name.as_str())).collect();
        assert_eq!(
            told,
            [
                (Severity::Bad, "routers", "a@file"),
                (Severity::Bad, "routers", "t@file"),
                (Severity::Bad, "services", "x@file"),
                (Severity::Warn, "routers", "b@file"),
            ]
        );
        let first = &found[0];
        assert_eq!(first.title, "The router a@file is disabled");
        assert_eq!(first.detail, "the service \"wbe@file\" does not exist");
        assert!(first.hint.starts_with("Did you mean `web@file`? Change it"));
    }
}
