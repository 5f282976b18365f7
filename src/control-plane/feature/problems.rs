//! The problems of the whole cluster, as the API, the metrics and webhooks report them. Peers exchange these types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_peers::MissingPeers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Severity;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct ReportedProblem {
    /// Derived from the kind and the object, so it is equal on all peers and outlasts changes of the text.
    pub id: String,
    /// Such as `site_failing`.
    pub kind: String,
    pub severity: Severity,
    pub object: ProblemObject,
    /// The server of a service that it is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    /// The first host names that it affects.
    pub sites: Vec<String>,
    /// The peers that see it.
    pub peers: BTreeSet<String>,
    pub title: String,
    pub detail: String,
    /// The remedy.
    pub hint: String,
    pub since: String,
    pub source: SourceLocation,
    /// The `id` of the problem that has the same cause, and stands for this one in commands, the dashboard and counts.
    #[serde(rename = "partOf", skip_serializing_if = "Option::is_none")]
    pub part_of: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct ProblemObject {
    /// Such as `routers`, `services`, `certificates`, `providers` or `peers`.
    pub kind: String,
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
}

/// Where an object is written, if that is in a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct SourceLocation {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<u32>,
}

/// The result of one diagnosis.
#[derive(Debug, Default)]
pub struct ClusterProblems {
    /// Worst first.
    pub listed: Vec<ReportedProblem>,
    /// How many did not fit into the list, by severity and kind.
    pub omitted: BTreeMap<(Severity, String), usize>,
    /// The ids of problems with too little evidence to be listed, but too much to count as ended.
    pub undecided: BTreeSet<String>,
    pub missing_peers: MissingPeers,
}

impl ClusterProblems {
    /// Counts one problem for each cause.
    pub fn count(&self, severity: Severity) -> usize {
        let omitted =
            self.omitted.iter().filter(|((it, _), _)| *it == severity).map(|(_, count)| count);
        let causes = self.listed.iter().filter(|it| it.part_of.is_none());
        causes.filter(|it| it.severity == severity).count() + omitted.sum::<usize>()
    }
}

#[async_methods]
pub trait ProblemSource: Send + Sync {
    /// About a second old at most. `None` while this peer starts or shuts down.
    async fn problems(&self) -> Option<Arc<ClusterProblems>>;
}
