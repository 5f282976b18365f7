//! Connects the status of DNS and floating addresses to the core.

use pontoon_feature::{Diagnostic, Feature, Severity, Subject};
use pontoon_json::set;
use pontoon_observe::family::Family;
use serde_json::{Value, json};

use crate::Presence;
use crate::status::Problem;

impl Feature for Presence {
    fn problems(&self) -> Vec<Diagnostic> {
        let convert = |Problem { kind, subject, title, detail, hint, is_severe, grace }| {
            let severity = if is_severe { Severity::Bad } else { Severity::Warn };
            Diagnostic {
                severity,
                kind,
                subject: Subject::Cluster(subject),
                title,
                detail,
                hint,
                grace,
            }
        };
        self.current_problems().into_iter().map(convert).collect()
    }

    fn metrics(&self) -> Vec<Family> {
        self.families()
    }

    fn extend_status(&self, status: &mut Value) {
        set(status, "dns", json!(self.dns()));
        set(status, "floatingAddresses", json!(self.floating_addresses()));
    }
}
