//! Services of which a server fails its checks, or that have none left.

use pontoon_compile::Report;
use pontoon_http::url::redact;
use pontoon_service::{ServerStatus, State};

use super::finding::{Finding, Findings, Severity};
use crate::items::{Item, Kind};

pub(super) const NO_SERVER: &str = "no_server";
pub(super) const UNHEALTHY: &str = "servers_unhealthy";
/// Most servers that a sentence names.
const NAMED_MAX: usize = 3;

/// Looks at the services that routers use.
pub(super) fn inspect(report: &Report, findings: &mut Findings) {
    for kind in [Kind::HttpService, Kind::TcpService] {
        for service in kind.all(report) {
            let Some((up, checked)) = service.is_up() else { continue };
            if !up {
                findings.add(Severity::Bad, NO_SERVER, || all_down(kind, service));
            } else if checked {
                let statuses = service.server_statuses().unwrap_or_default();
                let statuses: Vec<_> = statuses.into_iter().flat_map(by_address).collect();
                if statuses.iter().any(fails) {
                    findings
                        .add(Severity::Warn, UNHEALTHY, || partly_down(kind, service, &statuses));
                }
            }
        }
    }
}

/// Each address of a name that has several counts as a server.
fn by_address(status: ServerStatus) -> Vec<ServerStatus> {
    if status.addresses.len() < 2 {
        return vec![status];
    }
    let split = status.addresses.into_iter().map(|one| ServerStatus {
        server: format!("{} at {}", redact(&status.server), one.address).into(),
        healthy: one.healthy,
        state: status.state,
        checked: one.checked,
        addresses: Vec::new(),
        via: status.via.clone(),
    });
    split.collect()
}

/// What an operator has taken down may fail.
pub(crate) fn fails(status: &ServerStatus) -> bool {
    !status.healthy && status.state != State::Down
}

/// The servers that fail, with what they said last.
fn failure_texts(statuses: &[ServerStatus]) -> String {
    let failing: Vec<&ServerStatus> = statuses.iter().filter(|one| fails(one)).collect();
    let mut failure_texts: Vec<String> = failing
        .iter()
        .take(NAMED_MAX)
        .map(|one| match &one.checked {
            Some(checked) => format!("{}: {}", redact(&one.server), checked.said),
            None => format!("{}: requests to it fail", redact(&one.server)),
        })
        .collect();
    if failing.len() > NAMED_MAX {
        failure_texts.push(format!("and {} more", failing.len() - NAMED_MAX));
    }
    failure_texts.join("; ")
}

/// Since when the first, or the last, of those that fail does.
fn since(statuses: &[ServerStatus], last: bool) -> Option<i64> {
    let times = statuses.iter().filter(|one| fails(one));
    let times = times.filter_map(|one| i64::try_from(one.checked.as_ref()?.since).ok());
    if last { times.max() } else { times.min() }
}

fn all_down(kind: Kind, service: Item<'_>) -> Finding {
    let statuses = service.server_statuses().unwrap_or_default();
    let refused = if kind == Kind::HttpService {
        "Its requests get 503."
    } else {
        "Its connections are closed."
    };
    let (title, reason, hint) = if service.type_name() != "loadbalancer" {
        ("has no service left", String::new(), "Check its child services.")
    } else if statuses.is_empty() {
        ("has no servers", String::new(), "Add a server, or check why its provider finds none.")
    } else if !statuses.iter().any(fails) {
        (
            "has no server left",
            "All are drained or down. ".to_owned(),
            "Put one of them back into rotation.",
        )
    } else {
        (
            "has no server left",
            failure_texts(&statuses) + ". ",
            "Start one of them, and the peer that owns it if there is one, or review the health check.",
        )
    };
    let finding = Finding::new(Severity::Bad, "services", service.name, NO_SERVER);
    let title = format!("{} {title}", service.name);
    let finding = finding.with_text(title, reason + refused, hint.to_owned());
    let since = since(&statuses, true);
    Finding { of: Some(kind), since, ..finding }
}

fn partly_down(kind: Kind, service: Item<'_>, statuses: &[ServerStatus]) -> Finding {
    let (failing, all) = (statuses.iter().filter(|one| fails(one)).count(), statuses.len());
    let verb = if failing == 1 { "fails" } else { "fail" };
    let title = format!("{}: {failing} of {all} servers {verb}", service.name);
    let hint = "Start the failing servers, or take them down until they are fixed.".to_owned();
    let finding = Finding::new(Severity::Warn, "services", service.name, UNHEALTHY);
    let finding = finding.with_text(title, failure_texts(statuses), hint);
    Finding { of: Some(kind), since: since(statuses, false), ..finding }
}
