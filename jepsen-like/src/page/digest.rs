//! Reduces a [`Page`] to what is written: aggregated, of bounded size, and without credentials.
//!
//! The JSON report is this digest, and the HTML report is drawn from it alone.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::model::{self, Outcome, Page, Role, Row, Table, Verdict};
use super::text::Redactor;
use crate::history::{Span, Timestamp};

/// The run is cut into at most this many slices, of at least [`SLICE_MIN`] each.
const SLICES_MAX: u32 = 300;
const SLICE_MIN: Duration = Duration::from_millis(500);
/// Each checker lists its first violations, so that a noisy checker hides no other.
const VIOLATIONS_PER_CHECKER_MAX: usize = 10;
const OPERATIONS_MAX: usize = 8;
/// A violation lists at most this many of the faults that overlap its operations.
const CONCURRENT_FAULTS_MAX: usize = 4;
const ROWS_MAX: usize = 1000;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Digest {
    pub(super) title: String,
    pub(super) description: String,
    pub(super) verdict: Verdict,
    pub(super) seconds: f64,
    pub(super) slice_seconds: f64,
    /// The number of all violations, including those that are not listed.
    pub(super) violation_count: usize,
    pub(super) violations: Vec<Violation>,
    pub(super) tables: Vec<Table>,
    pub(super) series: Vec<Series>,
    pub(super) faults: Vec<Fault>,
    pub(super) lanes: Vec<Lane>,
    pub(super) notes: Vec<String>,
}

/// An interval in seconds since the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Interval {
    pub(super) from: f64,
    pub(super) to: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct Violation {
    pub(super) checker: String,
    pub(super) text: String,
    pub(super) operations: Vec<Operation>,
    pub(super) faults: Vec<Fault>,
}

#[derive(Debug, Serialize)]
pub(super) struct Operation {
    #[serde(flatten)]
    pub(super) interval: Interval,
    pub(super) actor: String,
    pub(super) text: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Series {
    pub(super) name: String,
    pub(super) total: Statistics,
    /// Slices in which no request began are left out.
    pub(super) slices: Vec<Slice>,
}

#[derive(Debug, Serialize)]
pub(super) struct Slice {
    pub(super) from: f64,
    #[serde(flatten)]
    pub(super) statistics: Statistics,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Statistics {
    pub(super) ok: usize,
    pub(super) failed: usize,
    pub(super) unknown: usize,
    /// Only successful requests count, since a refused connection would look like a fast response.
    pub(super) latency_ms: Option<Latency>,
}

#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Latency {
    pub(super) median: f64,
    pub(super) p99: f64,
    pub(super) max: f64,
}

#[derive(Debug, Serialize)]
pub(super) struct Fault {
    #[serde(flatten)]
    pub(super) interval: Interval,
    pub(super) kind: String,
    pub(super) peers: Vec<String>,
    pub(super) text: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Lane {
    pub(super) peer: String,
    pub(super) roles: Vec<Tenure>,
}

/// An interval in which a peer kept one role.
#[derive(Debug, Serialize)]
pub(super) struct Tenure {
    #[serde(flatten)]
    pub(super) interval: Interval,
    pub(super) role: Role,
}

impl Digest {
    pub(super) fn new(page: &Page) -> Self {
        let redactor = Redactor::new(&page.secrets);
        let end = end_of(page);
        let slice = SLICE_MIN.max(end.since(Timestamp(0)) / SLICES_MAX);
        let verdict =
            Verdict { passed: page.verdict.passed, text: redactor.clean(&page.verdict.text) };
        Self {
            title: redactor.clean(&page.title),
            description: redactor.clean(&page.description),
            verdict,
            seconds: seconds(end),
            slice_seconds: slice.as_secs_f64(),
            violation_count: page.violations.len(),
            violations: violations(page, &redactor),
            tables: page.tables.iter().map(|one| table(one, &redactor)).collect(),
            series: page.series.iter().map(|one| Series::new(one, slice, &redactor)).collect(),
            faults: page.faults.iter().map(|one| Fault::new(one, &redactor)).collect(),
            lanes: page.lanes.iter().map(|one| Lane::new(one, end, &redactor)).collect(),
            notes: redactor.clean_all(&page.notes),
        }
    }
}

impl From<Span> for Interval {
    fn from(span: Span) -> Self {
        Self { from: seconds(span.from), to: seconds(span.to.max(span.from)) }
    }
}

impl Series {
    fn new(series: &model::Series, slice: Duration, redactor: &Redactor<'_>) -> Self {
        let slice_micros = u64::try_from(slice.as_micros()).unwrap_or(u64::MAX);
        let mut by_slice: BTreeMap<Timestamp, Vec<model::Request>> = BTreeMap::new();
        for request in &series.requests {
            let from = Timestamp(request.start.0 - request.start.0 % slice_micros);
            by_slice.entry(from).or_default().push(*request);
        }
        let slices = by_slice.into_iter().map(|(from, requests)| Slice {
            from: seconds(from),
            statistics: Statistics::new(&requests),
        });
        Self {
            name: redactor.clean(&series.name),
            total: Statistics::new(&series.requests),
            slices: slices.collect(),
        }
    }
}

impl Statistics {
    fn new(requests: &[model::Request]) -> Self {
        let with = |outcome| requests.iter().filter(move |request| request.outcome == outcome);
        let mut latencies: Vec<Duration> = with(Outcome::Ok).map(|one| one.latency).collect();
        latencies.sort_unstable();
        Self {
            ok: latencies.len(),
            failed: with(Outcome::Failed).count(),
            unknown: with(Outcome::Unknown).count(),
            latency_ms: Latency::new(&latencies),
        }
    }

    pub(super) fn unsuccessful(&self) -> usize {
        self.failed + self.unknown
    }
}

impl Latency {
    fn new(sorted: &[Duration]) -> Option<Self> {
        let percentile = |percent: usize| {
            let rank = (sorted.len() * percent).div_ceil(100);
            let latency = sorted.get(rank.checked_sub(1)?)?;
            Some(latency.as_micros() as f64 / 1000.0)
        };
        Some(Self { median: percentile(50)?, p99: percentile(99)?, max: percentile(100)? })
    }
}

impl Fault {
    fn new(fault: &model::Fault, redactor: &Redactor<'_>) -> Self {
        Self {
            interval: fault.span.into(),
            kind: redactor.clean(&fault.kind),
            peers: redactor.clean_all(&fault.peers),
            text: redactor.clean(&fault.text),
        }
    }
}

impl Lane {
    fn new(lane: &model::Lane, end: Timestamp, redactor: &Redactor<'_>) -> Self {
        let mut changes = lane.roles.clone();
        changes.dedup_by_key(|(_, role)| *role);
        let ends = changes.iter().skip(1).map(|(at, _)| *at).chain([end]);
        let roles = changes
            .iter()
            .zip(ends)
            .map(|(&(from, role), to)| Tenure { interval: Span { from, to }.into(), role });
        Self { peer: redactor.clean(&lane.peer), roles: roles.collect() }
    }
}

fn seconds(moment: Timestamp) -> f64 {
    (moment.0 / 1000) as f64 / 1000.0
}

/// The last moment that the page mentions, and at least one second, so that the time axis is never empty.
fn end_of(page: &Page) -> Timestamp {
    let requests = page.series.iter().flat_map(|series| &series.requests);
    let responses = requests.map(|request| request.start.after(request.latency));
    let faults = page.faults.iter().map(|fault| fault.span.to);
    let roles = page.lanes.iter().flat_map(|lane| &lane.roles).map(|(at, _)| *at);
    responses.chain(faults).chain(roles).fold(Timestamp(1_000_000), Timestamp::max)
}

fn violations(page: &Page, redactor: &Redactor<'_>) -> Vec<Violation> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut listed = Vec::new();
    for violation in &page.violations {
        let count = counts.entry(&violation.checker).or_default();
        *count += 1;
        if *count > VIOLATIONS_PER_CHECKER_MAX {
            continue;
        }
        let shown = violation.operations.iter().take(OPERATIONS_MAX);
        let operations = shown.clone().map(|operation| Operation {
            interval: operation.span.into(),
            actor: redactor.clean(&operation.actor),
            text: redactor.clean(&operation.text),
        });
        let concurrent = page.faults.iter().filter(|fault| {
            shown
                .clone()
                .any(|one| one.span.from <= fault.span.to && fault.span.from <= one.span.to)
        });
        let faults = concurrent.take(CONCURRENT_FAULTS_MAX).map(|one| Fault::new(one, redactor));
        listed.push(Violation {
            checker: redactor.clean(&violation.checker),
            text: redactor.clean(&violation.text),
            operations: operations.collect(),
            faults: faults.collect(),
        });
    }
    listed
}

fn table(table: &Table, redactor: &Redactor<'_>) -> Table {
    let mut title = redactor.clean(&table.title);
    let mut rows: Vec<&Row> = table.rows.iter().collect();
    if rows.len() > ROWS_MAX {
        title = format!("{title} ({ROWS_MAX} of {} rows, failed ones first)", rows.len());
        rows.sort_by_key(|row| !row.failed);
        rows.truncate(ROWS_MAX);
    }
    let rows =
        rows.iter().map(|row| Row { cells: redactor.clean_all(&row.cells), failed: row.failed });
    Table { title, columns: redactor.clean_all(&table.columns), rows: rows.collect() }
}
