//! Starts what writes certificates to files, `acme.json` and the exports, and reports their problems.

use std::sync::Arc;
use std::time::Duration;

use pontoon_base::waits::capped;
use pontoon_control::tls::export::{Exports, Fault};
use pontoon_feature::{Diagnostic, Severity, Subject};

use super::components::{Base, Components};

/// The first order for an exported host takes a while.
const ORDER_TIME: Duration = Duration::from_mins(1);

pub(super) fn start(components: &Components) {
    let Base { startup, plane, tasks, .. } = &components.base;
    let (replica, resolvers) = (plane.store.replica(), components.resolvers.clone());
    tasks.spawn(replica.until_released(resolvers.clone().keep(tasks.stop_token())));
    let exports = Arc::new(Exports::new(plane.store.clone(), plane.readiness.view.clone()));
    let run = exports.clone().run(startup.subscribe(), tasks.stop_token());
    tasks.spawn(replica.until_released(run));
    let peer = plane.name().to_owned();
    plane.diagnosis.add_source(move || problems(&peer, &resolvers.write_errors(), &exports));
}

fn problems(peer: &str, write_errors: &[String], exports: &Exports) -> Vec<Diagnostic> {
    let (mut failing, mut stale) = (Vec::new(), Vec::new());
    for (name, fault) in exports.faults() {
        match fault {
            Fault::Failing(text) => failing.push(format!("certificateExports.{name}: {text}")),
            Fault::Stale(text) => stale.push(format!("certificateExports.{name}: {text}")),
        }
    }
    let problem = |kind, title: &str, details: &[String], hint| Diagnostic {
        severity: Severity::Warn,
        kind,
        subject: Subject::ThisPeer,
        title: format!("{peer} {title}"),
        detail: details.join("; "),
        hint,
        grace: Duration::ZERO,
    };
    let storage = problem(
        "acme_storage_failing",
        "cannot write its certificates to `storage`",
        write_errors,
        "Make the file writable for Pontoon's user, with mode 0600. In a cluster, you can remove it if no program reads it.",
    );
    let failing = problem(
        "certificate_export_failing",
        "cannot export a certificate",
        &failing,
        "Check that Pontoon's user may write the files and run the command, whose arguments are a list. It is retried.",
    );
    let stale = problem(
        "certificate_export_stale",
        "has no current certificate to export",
        &stale,
        "The host needs a router with `tls.certResolver`, or an entry in `tls.certificates`. See `pontoon certificate list`.",
    );
    let all = [storage, failing, Diagnostic { grace: capped(ORDER_TIME), ..stale }];
    all.into_iter().filter(|problem| !problem.detail.is_empty()).collect()
}
