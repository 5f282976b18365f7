//! Sites whose visitors do not reach their router, whatever the components report.

use std::collections::HashSet;
use std::time::Duration;

use pontoon_base::waits;
use pontoon_compile::Compiled;

use super::finding::{Finding, Findings, LISTED_MAX, Severity};
use crate::health::{CERTIFICATE_OVERDUE, Fault, Health, Router, TLS_FAILING};

/// An order that neither succeeds nor fails becomes a problem after this time.
const ORDER_GRACE: Duration = Duration::from_mins(10);

pub(super) fn inspect<'a>(compiled: &'a Compiled, health: &Health<'a>) -> Findings {
    let (mut findings, mut seen) = (Findings::default(), HashSet::new());
    // Findings beyond the list are counted at once, without their grace period.
    let mut pending = 0..LISTED_MAX;
    for router in Router::all(&compiled.report) {
        for host in router.hosts(compiled) {
            if let (_, Some(fault)) = health.entrance(&host, router)
                && let Some(what) = fault.raises
                && seen.insert((what, host.clone()))
                && (what != CERTIFICATE_OVERDUE || pending.next().is_some())
            {
                findings.add(severity(what), what, || finding(what, host, router, fault));
            }
        }
    }
    findings
}

fn severity(what: &str) -> Severity {
    if what == CERTIFICATE_OVERDUE { Severity::Warn } else { Severity::Bad }
}

fn finding(what: &'static str, host: String, router: Router<'_>, fault: Fault) -> Finding {
    let (verdict, grace) = match what {
        CERTIFICATE_OVERDUE => ("is still waiting for its certificate", waits::capped(ORDER_GRACE)),
        TLS_FAILING => ("does not work over TLS", Duration::ZERO),
        _ => ("cannot be reached", Duration::ZERO),
    };
    let finding = Finding::new(severity(what), "routers", router.item.name, what).with_text(
        format!("{host} {verdict}"),
        fault.detail.into(),
        fault.hint.into(),
    );
    Finding {
        of: Some(router.kind),
        identity: Some(host.clone()),
        hosts: vec![host],
        grace_seconds: grace.as_secs().cast_signed(),
        ..finding
    }
}
