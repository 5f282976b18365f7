//! Reports the deployments that `pontoon apply --watch` has found to fail.
//!
//! `pontoon apply` writes a named group of objects, a *set*. A *watch* then observes the traffic, and if that fails, it
//! rolls the change back, or proposes a rollback to the operator. Its [`WatchReport`] is stored in the replicated
//! document that holds the sets. This module turns the reports of failed watches into entries of `GET /api/problems`.

use pontoon_base::clock;
use pontoon_cluster::{API_DOCUMENT, Revision};
use pontoon_sets::watch::{WatchReport, WatchState, reports};

use super::finding::{Finding, Severity};
use crate::ControlPlane;

/// How long a failed watch is reported, unless the set is applied again first.
const REPORTED_FOR_MS: u64 = 24 * 3600 * 1000;

/// Caches the reports of failed watches, so that they are decoded only when the API's document changes.
#[derive(Default)]
pub(super) struct FailedWatches {
    /// The revision of the document that `reports` were decoded from.
    revision: Revision,
    reports: Vec<WatchReport>,
}

impl FailedWatches {
    pub(super) fn inspect(&mut self, plane: &ControlPlane) -> Vec<Finding> {
        let document = plane.store.document(API_DOCUMENT).unwrap_or_default();
        if self.revision != document.revision {
            *self = Self { revision: document.revision, reports: reports(&document.entries) };
            self.reports.retain(|report| report.state.has_failed());
        }
        let is_recent = |report: &&WatchReport| {
            clock::now_ms().saturating_sub(report.started_ms) < REPORTED_FOR_MS
        };
        self.reports.iter().filter(is_recent).map(failed_watch_finding).collect()
    }
}

fn failed_watch_finding(report: &WatchReport) -> Finding {
    let WatchReport { set, revision, reason, .. } = report;
    // `evidence` lists the failures that the watch has observed, worst first.
    let worst_failure = report.evidence.first().map_or_default(ToString::to_string);
    if report.state == WatchState::RolledBack {
        return Finding::new(Severity::Warn, "sets", set, "change_rolled_back").with_text(
            format!("A change of the set {set} was rolled back"),
            format!("With revision {revision}, {worst_failure}."),
            "Correct its files, and apply them again.".to_owned(),
        );
    }
    Finding::new(Severity::Bad, "sets", set, "rollback_proposed").with_text(
        format!("A change of the set {set} fails, and needs a decision"),
        format!("With revision {revision}, {worst_failure}. It is still active, because {reason}."),
        format!("Apply a correction, or run `{}`.", report.rollback_command()),
    )
}
