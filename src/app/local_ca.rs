//! Reports a peer whose files of the operator's CA are unusable, or differ from the leader's.

use std::sync::Arc;
use std::time::Duration;

use pontoon_api::ControlPlane;
use pontoon_base::waits;
use pontoon_control::tls::acme::Resolvers;
use pontoon_feature::{Diagnostic, Severity, Subject};

use super::services::own_name;

/// The peers are reloaded one after another.
const GRACE: Duration = Duration::from_mins(1);

pub(super) fn add_problems(plane: &ControlPlane, resolvers: &Arc<Resolvers>) {
    if plane.store.cluster().is_none() {
        return;
    }
    let (peer, resolvers) = (own_name(&plane.store), resolvers.clone());
    plane.diagnosis.add_source(move || {
        let reasons = resolvers.deviating_cas().into_iter();
        let reasons: Vec<_> = reasons.map(|(name, why)| format!("resolver {name}: {why}")).collect();
        Vec::from_iter((!reasons.is_empty()).then(|| Diagnostic {
            severity: Severity::Warn,
            kind: "ca_files_differ",
            subject: Subject::ThisPeer,
            title: format!("{peer} cannot sign with the cluster's CA"),
            detail: reasons.join("; "),
            hint: "Give every peer the same `certFile` and `keyFile`, and run `pontoon reload` there.",
            grace: waits::capped(GRACE),
        }))
    });
}
