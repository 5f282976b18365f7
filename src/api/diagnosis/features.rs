//! Findings of features, and about routers in maintenance.

use pontoon_control::plan::maintenance::{DOCUMENT, notices};
use pontoon_feature::{Diagnostic, Subject};

use super::finding::{Finding, Severity};
use crate::parts::Parts;

pub(super) fn inspect(parts: &Parts) -> Vec<Finding> {
    let convert = |Diagnostic { severity, kind, subject, title, detail, hint, grace }| {
        let (object, name) = match &subject {
            Subject::ThisPeer => ("peers", &parts.name),
            Subject::Cluster(name) => ("peers", name),
            Subject::Middleware(name) => ("middlewares", name),
        };
        let finding =
            Finding::new(severity, object, name, kind).with_text(title, detail, hint.to_owned());
        Finding { grace_seconds: i64::try_from(grace.as_secs()).unwrap_or(0), ..finding }
    };
    let document = parts.store.document(DOCUMENT).unwrap_or_default();
    let closed = notices(&document).map(|(router, notice)| {
        Finding::new(Severity::Warn, "routers", router, "maintenance").with_text(
            format!("{router} is in maintenance"),
            format!("Its requests get 503 since {}.", notice.since),
            "`pontoon maintenance off ROUTER` ends it.".to_owned(),
        )
    });
    parts
        .features
        .all
        .iter()
        .flat_map(|feature| feature.problems())
        .map(convert)
        .chain(closed)
        .collect()
}
