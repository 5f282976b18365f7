//! Diagnoses the configured objects that have errors or warnings. These findings depend only on the compiled
//! configuration ([`Compiled`]), whose [`Report`] lists each object with its status and errors.
//!
//! Each [`Finding`] becomes an entry of `GET /api/problems`.

use pontoon_compile::source::{INTERNAL, split};
use pontoon_compile::{
    Compiled, HINTS_MAX, Report, Settings, Severity as AdviceSeverity, Sources, Status,
};
use pontoon_config::reason::Reason;

use super::finding::{Finding, Findings, Severity, source_location_in};
use crate::document::{dotted_path, object_name};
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

/// The findings about the objects of a compiled configuration. `sources` are the providers' documents that it was
/// compiled from.
pub(super) fn inspect(compiled: &Compiled, sources: &Sources) -> Findings {
    let mut findings = Findings::default();
    // Only the first `HINTS_MAX` errors get a "did you mean" suggestion, because each needs a search through all names.
    let mut listed_error_count = 0;
    for (provider, key, reason) in compiled.rejected() {
        findings.push_with(Severity::Bad, "object_over_budget", || {
            rejected_entry_finding(
                provider,
                key,
                reason,
                "object_over_budget",
                "exceeds the limits of the plan",
            )
        });
    }

    for kind in KINDS {
        for item in items_with_errors(kind, &compiled.report) {
            let severity = severity_of(item.status());
            findings.push_with(severity, "object_error", || {
                let suggests_name = listed_error_count < HINTS_MAX;
                listed_error_count += 1;
                object_finding(compiled, kind, item, severity, suggests_name)
            });
        }
    }

    for (provider, source) in sources {
        for (key, error) in &source.errors {
            findings.push_with(Severity::Bad, "object_unreadable", || {
                rejected_entry_finding(provider, key, error, "object_unreadable", "cannot be read")
            });
        }
    }

    for problem in compiled.tls_problems() {
        let kind = if problem.kind == "tls/certificates" { "certificates" } else { problem.kind };
        findings.push_with(Severity::Bad, "tls_error", || {
            let title = match problem.name.as_str() {
                "" => "The TLS configuration has an error".to_owned(),
                name if kind == "certificates" => {
                    format!("A certificate of the provider {} cannot be used", provider_of(name))
                }
                name => format!("{name} cannot be used for TLS"),
            };
            let hint = where_to_correct(provider_of(&problem.name));
            let finding = Finding::new(Severity::Bad, kind, &problem.name, "tls_error");
            finding.with_text(title, problem.text.clone(), hint)
        });
    }
    findings
}

/// Adds the advice that `pontoon check` gives in addition to the errors of objects.
pub(super) fn add_advice(compiled: &Compiled, settings: &Settings, findings: &mut Findings) {
    let weak_protection_title = |name: &str| format!("{name} protects less than it appears to");
    for remark in compiled.cached_advice(settings) {
        let item_kind = kind_of_key_prefix(remark.kind);
        let name = &*remark.name;
        let kind = item_kind.map_or(remark.kind, Kind::plural);
        let (severity, problem_kind, title) = match remark.severity {
            AdviceSeverity::Error => {
                (Severity::Bad, "object_unusable", format!("{name} cannot work as it is written"))
            }
            AdviceSeverity::Weak => {
                (Severity::Warn, "weak_protection", weak_protection_title(name))
            }
            // Skip the advice about a service that is reported anyway. A service with errors or warnings is listed as
            // `object_error`, and a service that is in use but has no servers is listed as `no_server`.
            AdviceSeverity::Warning
                if item_kind.is_some_and(|item_kind| {
                    is_service_with_other_problem(item_kind, name, &compiled.report)
                }) =>
            {
                continue;
            }
            AdviceSeverity::Warning => {
                (Severity::Warn, "object_advice", format!("{name} may not do what is intended"))
            }
        };
        findings.push_with(severity, problem_kind, || {
            let finding = Finding { item_kind, ..Finding::new(severity, kind, name, problem_kind) };
            finding.with_text(title, remark.reason.to_string(), where_to_correct(provider_of(name)))
        });
    }
    for (name, text) in settings.weak_entry_points() {
        findings.push_with(Severity::Warn, "weak_protection", || {
            let finding = Finding::new(Severity::Warn, "entryPoints", name, "weak_protection");
            finding.with_text(
                weak_protection_title(&format!("The entry point {name}")),
                text,
                where_to_correct(INTERNAL),
            )
        });
    }
}

/// Whether the object is a service that already has another problem: an error, a warning, or no usable server.
fn is_service_with_other_problem(kind: Kind, name: &str, report: &Report) -> bool {
    if kind.singular() != "service" {
        return false;
    }
    kind.find(report, name)
        .is_some_and(|service| service.status() != Status::Enabled || service.is_down())
}

/// The kind that a key prefix such as `http/routers` stands for.
fn kind_of_key_prefix(prefix: &str) -> Option<Kind> {
    let prefix = prefix.split_once('/')?;
    KINDS.into_iter().find(|kind| (kind.protocol(), kind.plural()) == prefix)
}

/// The provider in a name of the form `NAME@PROVIDER`.
fn provider_of(qualified_name: &str) -> &str {
    let (_short_name, provider) = split(qualified_name);
    provider
}

fn severity_of(status: Status) -> Severity {
    if status == Status::Disabled { Severity::Bad } else { Severity::Warn }
}

/// The objects of a kind that have an error or a warning. There may be a hundred thousand HTTP routers, so the report
/// keeps a list of the faulty ones.
fn items_with_errors(kind: Kind, report: &Report) -> Vec<Item<'_>> {
    if kind == Kind::HttpRouter {
        let names = report.faulty.iter().map(|(name, _)| &**name);
        return names.filter_map(|name| kind.find(report, name)).collect();
    }
    let items = kind.all(report).into_iter();
    items.filter(|item| item.status() != Status::Enabled).collect()
}

/// The finding about an object with errors. With `suggests_name`, its hint proposes a similar existing name.
fn object_finding(
    compiled: &Compiled,
    kind: Kind,
    item: Item<'_>,
    severity: Severity,
    suggests_name: bool,
) -> Finding {
    let errors = Reason::all(item.errors());
    let protocol = match kind.protocol() {
        "http" => "",
        "tcp" => "TCP ",
        _ => "UDP ",
    };
    let kind_name = kind.singular();
    let suggestion = if suggests_name { compiled.hint(&errors) } else { None };
    let suggestion =
        suggestion.map_or_default(|suggestion| format!("Did you mean `{suggestion}`? "));
    let title = match severity {
        Severity::Bad => format!("The {protocol}{kind_name} {} is disabled", item.name),
        Severity::Warn => format!("The {protocol}{kind_name} {} has an error", item.name),
    };
    let finding = Finding::new(severity, kind.plural(), item.name, "object_error");
    let source = item.errors().iter().find_map(|reason| source_location_in(reason));
    let finding = finding.with_text(
        title,
        errors.to_string(),
        suggestion + &where_to_correct(item.provider()),
    );
    Finding { item_kind: Some(kind), source, ..finding }
}

/// The finding about an entry of a document that could not become an object.
fn rejected_entry_finding(
    provider: &str,
    key: &str,
    error: &str,
    problem_kind: &'static str,
    title_ending: &str,
) -> Finding {
    let (prefix, _) = key.rsplit_once('/').unwrap_or_default();
    let item_kind = kind_of_key_prefix(prefix);
    let name = format!("{}@{provider}", object_name(key));
    let title = format!("{} of {provider} {title_ending}", dotted_path(key));
    let finding =
        Finding::new(Severity::Bad, item_kind.map_or("objects", Kind::plural), &name, problem_kind);
    let finding = finding.with_text(title, error.to_owned(), where_to_correct(provider));
    Finding { item_kind, source: source_location_in(error), ..finding }
}

/// The hint that says where to correct an object of this provider.
pub(crate) fn where_to_correct(provider: &str) -> String {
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
            found.iter().map(|one| (one.severity, one.object_kind, one.name.as_str())).collect();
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
