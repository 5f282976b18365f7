//! The contents of a report, as plain data. All text is plain text, and all times count from the start of the run.

use std::time::Duration;

use serde::Serialize;

use crate::history::{Span, Timestamp};

/// Everything that a report shows. Empty parts are left out of the page.
#[derive(Debug, Clone, Default)]
pub(crate) struct Page {
    /// What was tested, such as `Seed 7` or the address of a cluster.
    pub(crate) title: String,
    /// One line about the run, such as its peers and its length.
    pub(crate) description: String,
    pub(crate) verdict: Verdict,
    pub(crate) violations: Vec<Violation>,
    /// The summary. The page shows these tables above the plots.
    pub(crate) tables: Vec<Table>,
    pub(crate) series: Vec<Series>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) lanes: Vec<Lane>,
    /// Further measurements and remarks, one sentence each.
    pub(crate) notes: Vec<String>,
    /// Credentials of the run. They are removed from every text above before it is written.
    pub(crate) secrets: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Verdict {
    pub(crate) passed: bool,
    /// A few words, such as `all held` or `over the budget`.
    pub(crate) text: String,
}

/// A guarantee that did not hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the checker that found it.
    pub(crate) checker: String,
    pub(crate) text: String,
    /// The few operations that show it.
    pub(crate) operations: Vec<Evidence>,
}

/// One operation of a violation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Evidence {
    pub(crate) span: Span,
    /// Who did it and where, such as `client 2, peer 1`.
    pub(crate) actor: String,
    /// What was done, and its result.
    pub(crate) text: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Table {
    pub(crate) title: String,
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Row>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Row {
    /// One cell for each column.
    pub(crate) cells: Vec<String>,
    /// The page highlights such a row.
    pub(crate) failed: bool,
}

/// The requests of one kind, such as those to one site. Each series gets one plot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Series {
    pub(crate) name: String,
    /// Any number of requests, in any order. The report aggregates them.
    pub(crate) requests: Vec<Request>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) start: Timestamp,
    /// The time until the response or the error.
    pub(crate) latency: Duration,
    pub(crate) outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    /// The request got an error, a wrong response or none.
    Failed,
    /// A write may or may not have taken effect.
    Unknown,
}

/// A fault, from its injection until it was undone. The plots shade its span.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) span: Span,
    /// One word, such as `kill`.
    pub(crate) kind: String,
    /// The affected peers, by the names of their lanes.
    pub(crate) peers: Vec<String>,
    pub(crate) text: String,
}

/// The roles of one peer over time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Lane {
    pub(crate) peer: String,
    /// Observations in ascending order of time. Each role lasts until the next observation, and may be repeated.
    pub(crate) roles: Vec<(Timestamp, Role)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Role {
    Leader,
    Follower,
    /// The peer responds, but knows no leader.
    Leaderless,
    /// The peer has been taken out of traffic.
    Drained,
    /// The peer does not respond.
    Down,
}
