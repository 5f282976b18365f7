//! Sites whose visitors do not reach their router, whatever the components report.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pontoon_acme::inventory::Inventory;
use pontoon_base::waits;
use pontoon_compile::Compiled;
use pontoon_feature::problems::ClusterProblems;
use pontoon_startup::Startup;
use tokio::time::Instant;

use super::finding::{Finding, Findings, LISTED_MAX, Severity};
use crate::ControlPlane;
use crate::health::{CERTIFICATE_OVERDUE, Fault, Health, Router, TLS_FAILING};

/// An order that neither succeeds nor fails becomes a problem after this time.
const ORDER_GRACE: Duration = Duration::from_mins(10);
/// The status of a resolver expires without any change to the state.
const RESULT_TTL: Duration = Duration::from_mins(1);

/// The last result, which is valid while its inputs stay the same.
#[derive(Default)]
pub(super) struct Cache {
    inputs: (Weak<Compiled>, Weak<Inventory>, Weak<Startup>),
    made: Option<Instant>,
    findings: Findings,
}

impl Cache {
    pub(super) fn inspect(&mut self, plane: &ControlPlane, compiled: &Arc<Compiled>) -> Findings {
        let inventory = plane.store.inventory();
        let startup = plane.features.context.startup.borrow().clone();
        let inputs =
            (Arc::downgrade(compiled), Arc::downgrade(&inventory), Arc::downgrade(&startup));
        let old = &self.inputs;
        let is_same = old.0.ptr_eq(&inputs.0) && old.1.ptr_eq(&inputs.1) && old.2.ptr_eq(&inputs.2);
        if !is_same || self.made.is_none_or(|at| at.elapsed() >= RESULT_TTL) {
            let none = ClusterProblems::default();
            let findings = inspect(compiled, &Health::new(compiled, inventory, startup, &none));
            *self = Self { inputs, made: Some(Instant::now()), findings };
        }
        self.findings.clone()
    }
}

fn inspect<'a>(compiled: &'a Compiled, health: &Health<'a>) -> Findings {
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
