//! Services of which a server fails its checks, or that have none left.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use pontoon_compile::source::qualify;
use pontoon_compile::{Compiled, Report};
use pontoon_config::reason::Reason;
use pontoon_http::url::redact;
use pontoon_service::health::changes;
use pontoon_service::{ServerStatus, State};
use tokio::time::Instant;

use super::finding::{Finding, Findings, Severity};
use crate::items::{Item, Kind};

pub(super) const NO_SERVER: &str = "no_server";
pub(super) const UNHEALTHY: &str = "servers_unhealthy";
/// Most servers that a sentence names.
const NAMED_MAX: usize = 3;
/// A service without requests reads new addresses only when it is inspected. So all are, after this pause for each of them.
const PAUSE_PER_SERVICE: Duration = Duration::from_millis(20);

/// The services that failed in the last pass over all. Others are skipped until the plan or an endpoint changes.
#[derive(Default)]
pub(super) struct FailingServices {
    report: Weak<Report>,
    changes: u64,
    next_pass: Option<Instant>,
    /// With whether each is [`bypassed`].
    names: Vec<(Kind, String, bool)>,
}

impl FailingServices {
    pub(super) fn inspect(&mut self, compiled: &Compiled, findings: &mut Findings) {
        let report = &compiled.report;
        let (plan, changes, now) = (Arc::downgrade(report), changes::count(), Instant::now());
        if self.report.ptr_eq(&plan) && self.changes == changes && Some(now) < self.next_pass {
            for (kind, name, is_bypassed) in &self.names {
                if let Some(service) = kind.find(report, name) {
                    inspect(*kind, service, *is_bypassed, findings);
                }
            }
            return;
        }
        let (mut names, mut next_pass) = (Vec::new(), now);
        for kind in [Kind::HttpService, Kind::TcpService] {
            let services = kind.all(report);
            let bypassed = bypassed(&services);
            for service in services.into_iter().filter(|it| !it.is_empty_on_purpose(compiled)) {
                next_pass += PAUSE_PER_SERVICE;
                let is_bypassed = bypassed.contains(service.name);
                if inspect(kind, service, is_bypassed, findings) {
                    names.push((kind, service.name.to_owned(), is_bypassed));
                }
            }
        }
        *self = Self { report: plan, changes, next_pass: Some(next_pass), names };
    }
}

/// The child services on which no client depends now, such as a mirror, or one that its fallback has replaced.
fn bypassed(services: &[Item<'_>]) -> HashSet<String> {
    let by_name: HashMap<&str, Item<'_>> = services.iter().map(|it| (it.name, *it)).collect();
    let find = |name: &str| by_name.get(name).copied();
    let (mut parents, mut bypassed) = (services.to_vec(), HashSet::new());
    parents.retain(|it| !it.parts().is_empty() && it.is_up().is_some());
    for parent in &parents {
        bypassed.extend(parent.parts().into_iter().map(|it| qualify(it, parent.provider())));
    }
    bypassed.retain(|name: &String| !find(name).is_some_and(Item::has_router));
    let mut open: Vec<String> = parents
        .iter()
        .filter(|it| !bypassed.contains(it.name))
        .map(|it| it.name.to_owned())
        .collect();
    while let Some(name) = open.pop() {
        let Some(parent) = find(&name) else { continue };
        let find_child = |child: &str| find(&qualify(child, parent.provider()));
        let serving = parent.serving_parts(&find_child).into_iter();
        open.extend(serving.filter_map(|it| bypassed.take(&qualify(it, parent.provider()))));
    }
    bypassed
}

/// True if it adds a finding. A service that no router uses has none.
fn inspect(kind: Kind, service: Item<'_>, is_bypassed: bool, findings: &mut Findings) -> bool {
    match service.is_up() {
        None | Some((true, false)) => return false,
        Some((false, _)) => {
            // Alert rules take `no_server` for an outage, whatever its severity.
            let (severity, what) =
                if is_bypassed { (Severity::Warn, UNHEALTHY) } else { (Severity::Bad, NO_SERVER) };
            findings.add(severity, what, || all_down(kind, service, severity, what));
        }
        Some((true, true)) => {
            let statuses = service.server_statuses().unwrap_or_default();
            let statuses: Vec<_> = statuses.into_iter().flat_map(by_address).collect();
            if !statuses.iter().any(fails) {
                return false;
            }
            findings.add(Severity::Warn, UNHEALTHY, || partly_down(kind, service, &statuses));
        }
    }
    true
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

fn all_down(kind: Kind, service: Item<'_>, severity: Severity, what: &'static str) -> Finding {
    let statuses = service.server_statuses().unwrap_or_default();
    let effect = if severity == Severity::Warn {
        "Clients are sent to other services."
    } else if kind == Kind::HttpService && !service.errors().is_empty() {
        "Its requests fail."
    } else if kind == Kind::HttpService {
        "Its requests get 503."
    } else {
        "Its connections are closed."
    };
    let (title, reason, hint) = if service.type_name() != "loadbalancer" {
        ("has no service left", String::new(), "Check its child services.")
    } else if statuses.is_empty() && kind == Kind::HttpService && !service.errors().is_empty() {
        let errors = format!("{}. ", Reason::all(service.errors()));
        ("has no servers", errors, "Correct the URL of its server, as in `http://localhost:3000`.")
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
    let finding = Finding::new(severity, "services", service.name, what);
    let title = format!("{} {title}", service.name);
    let finding = finding.with_text(title, reason + effect, hint.to_owned());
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
