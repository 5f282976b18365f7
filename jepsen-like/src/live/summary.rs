//! The result of a live run: its table and verdict for the terminal, and the contents of its report.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::loss::{Loss, Tally};
use super::site::Site;
use super::step::{Step, Stop};
use super::{Run, cause, say};
use crate::history::{self, Action, Operation, Span};
use crate::page::Page;
use crate::page::model::{
    Evidence, Fault, Lane, Outcome, Request, Row, Series, Table, Verdict, Violation,
};

/// A violation shows at most this many failed requests.
const EVIDENCE_MAX: usize = 4;
const COLUMNS: [&str; 7] =
    ["fault", "peer", "site", "failed by name", "at other peers", "longest gap", "cause"];

const REMEDIES: &str = "The guide \"Testing your cluster\" has a remedy for each cause.";

pub(super) struct Summary {
    pub(super) page: Page,
    /// 0 if it has passed, 1 if it has failed, and 2 without a verdict.
    pub(super) exit_status: u8,
}

impl Summary {
    /// `findings` are those of the checkers.
    pub(super) fn new(run: &Run, steps: &[Step], stop: Option<&Stop>, findings: &[String]) -> Self {
        let (table, mut violations) = judge(run, steps);
        let remedies = (!violations.is_empty()).then(|| REMEDIES.to_owned());
        violations.extend(findings.iter().map(|it| Violation::from_finding(it)));
        if let Some(Stop::NoRecovery(text)) = stop {
            violations
                .push(violation("recovery", format!("the cluster has not recovered: {text}")));
        }
        let (exit_status, verdict) = match (violations.is_empty(), stop) {
            (false, _) => (1, "FAILED"),
            (true, Some(_)) => (2, "no verdict"),
            (true, None) => (0, "passed"),
        };
        let why = stop.map(|stop| match stop {
            Stop::Interrupted => "it was interrupted",
            Stop::NoRecovery(_) => "the cluster has not recovered",
            Stop::Displaced => "another run has begun",
            Stop::Error(text) => text,
        });
        let stopped = why.map(|why| {
            format!("The run has stopped after {} of {} faults: {why}", steps.len(), run.steps())
        });
        let operations = run.operations.lock().clone();
        let names: Vec<&str> = run.cluster.peers.iter().map(|peer| peer.name.as_str()).collect();
        let seconds = run.clock.now().since(history::Timestamp::default()).as_secs();
        let page = Page {
            title: format!("Cluster of {}", names.join(", ")),
            description: format!(
                "Faults: {}, in {seconds} s. Budget: {}",
                steps.len(),
                run.budget()
            ),
            verdict: Verdict { passed: exit_status == 0, text: verdict.to_owned() },
            violations,
            tables: vec![overview(&table), table],
            series: run.sites.iter().flat_map(visits).chain(writes(&operations)).collect(),
            faults: steps.iter().map(|step| fault(run, step)).collect(),
            lanes: lanes(run),
            notes: describe_writes(&operations)
                .into_iter()
                .chain(remedies)
                .chain(stopped)
                .collect(),
            // The token is used once, before the run, and no text here comes from that request.
            secrets: Vec::new(),
        };
        Self { page, exit_status }
    }

    pub(super) fn print(&self) {
        let page = &self.page;
        // The overview comes last, where it stays on the screen.
        for table in page.tables.iter().rev().filter(|table| !table.rows.is_empty()) {
            say("");
            print_table(table);
        }
        say("");
        for note in &page.notes {
            say(note);
        }
        for Violation { checker, text, operations } in &page.violations {
            say(&format!("{checker}: {text}"));
            // The requests over the budget are already counted in the table.
            for it in operations.iter().filter(|_| checker != "budget") {
                say(&format!("  [{}, {}] {}", it.span, it.actor, it.text));
            }
        }
        say(&format!("Verdict: {}. {}", page.verdict.text, page.description));
    }
}

/// The visits from one fault until the next count for it.
fn judge(run: &Run, steps: &[Step]) -> (Table, Vec<Violation>) {
    let (mut rows, mut violations, mut excesses) = (Vec::new(), Vec::new(), Vec::new());
    let ends = steps.iter().skip(1).map(|next| next.span.from).chain([run.clock.now()]);
    for (step, to) in steps.iter().zip(ends) {
        let stayed_down = step.reaction.stayed_down.as_ref().map(|policy| {
            format!("{} did not restart after a kill: its service has `{policy}`", step.victim)
        });
        violations.extend(stayed_down.clone().map(|text| violation("restart", text)));
        let replaced = step.reaction.was_replaced.then(|| {
            let seconds = step.span.length().as_secs();
            format!(
                "the watchdog restarted {} after {seconds} s, which ended the freeze",
                step.victim
            )
        });
        for (site, reason) in run.sites.iter().zip(&step.reasons) {
            let loss = Loss::measure(site, step.peer, Span { from: step.span.from, to });
            let cause = cause::of_loss(&run.cluster, site, step, &loss, reason.as_deref());
            let is_over = loss.is_over_budget(&run.options);
            let (name, gap) = (site.target.shown(), format!("{:.1} s", loss.gap.as_secs_f64()));
            let share = |it: &Tally| format!("{} of {}", it.failed.len(), it.visits.len());
            if is_over {
                let (kind, victim, failed) = (step.kind, &step.victim, share(&loss.by_name));
                let text = format!(
                    "{kind} of {victim}: {name} lost {failed} requests by its name, with a gap of {gap}: {cause}"
                );
                let found = Violation { operations: evidence(&loss), ..violation("budget", text) };
                excesses.push((loss.failed(), found));
            }
            let causes: Vec<String> = [cause]
                .into_iter()
                .filter(|it| !it.is_empty())
                .chain(stayed_down.clone())
                .chain(replaced.clone())
                .collect();
            let cells = vec![
                step.kind.to_string(),
                step.target(),
                name.to_owned(),
                share(&loss.by_name),
                share(&loss.at_others),
                gap,
                causes.join("; "),
            ];
            rows.push(Row { cells, failed: is_over || stayed_down.is_some() });
        }
    }
    // The report shows only the first violations of a kind.
    excesses.sort_by_key(|(failed, _)| Reverse(*failed));
    violations.extend(excesses.into_iter().map(|(_, violation)| violation));
    let columns = COLUMNS.map(str::to_owned).into();
    (Table { title: "What visitors lost".to_owned(), columns, rows }, violations)
}

/// One row for each site, with the faults in which it has failed the run.
fn overview(losses: &Table) -> Table {
    let mut failures: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for row in &losses.rows {
        let [fault, peer, site, ..] = row.cells.as_slice() else { continue };
        failures.entry(site).or_default().extend(row.failed.then(|| format!("{fault} of {peer}")));
    }
    let rows = failures.into_iter().map(|(site, faults)| {
        let failed = !faults.is_empty();
        let result =
            if failed { format!("failed: {}", faults.join(", ")) } else { "passed".to_owned() };
        Row { cells: vec![site.to_owned(), result], failed }
    });
    let columns = ["site", "result"].map(str::to_owned).into();
    Table { title: "Sites".to_owned(), columns, rows: rows.collect() }
}

fn violation(checker: &str, text: String) -> Violation {
    Violation { checker: checker.to_owned(), text, operations: Vec::new() }
}

/// A few failed requests, spread over the fault.
fn evidence(loss: &Loss) -> Vec<Evidence> {
    let mut failed: Vec<_> = loss.by_name.failed.iter().chain(&loss.at_others.failed).collect();
    failed.sort_by_key(|visit| visit.span.from);
    let spread = failed.iter().step_by(failed.len().div_ceil(EVIDENCE_MAX).max(1));
    let evidence = spread.map(|visit| Evidence {
        span: visit.span,
        actor: visit.address.map_or_else(|| "resolver".to_owned(), |it| it.to_string()),
        text: visit.describe(),
    });
    evidence.collect()
}

fn visits(site: &Site) -> [Series; 2] {
    [("by its name", true), ("at each peer, also the faulty one", false)].map(|(how, by_name)| {
        let routes = site.routes.iter().filter(|route| route.peer.is_none() == by_name);
        let requests = routes.flat_map(super::site::Route::visits).map(|visit| Request {
            start: visit.span.from,
            latency: visit.span.length(),
            outcome: if site.has_failed(&visit) { Outcome::Failed } else { Outcome::Ok },
        });
        Series { name: format!("{} {how}", site.target.shown()), requests: requests.collect() }
    })
}

fn writes(operations: &[Operation]) -> Option<Series> {
    let writes = operations.iter().filter(|it| it.action != Action::Read).map(|it| Request {
        start: it.start,
        latency: it.end.since(it.start),
        outcome: if it.acknowledged().is_some() { Outcome::Ok } else { Outcome::Unknown },
    });
    let requests: Vec<Request> = writes.collect();
    (!requests.is_empty()).then(|| Series { name: "Configuration writes".to_owned(), requests })
}

fn describe_writes(operations: &[Operation]) -> Option<String> {
    let writes = operations.iter().filter(|it| it.action != Action::Read).count();
    let acknowledged = operations.iter().filter_map(Operation::acknowledged).count();
    let reads = operations.iter().filter(|it| it.seen().is_some()).count() - acknowledged;
    (writes > 0).then(|| {
        format!("Configuration: {acknowledged} of {writes} writes were acknowledged, and {reads} reads succeeded. Writes at a faulty peer may fail; a lost one would be a violation.")
    })
}

fn fault(run: &Run, step: &Step) -> Fault {
    Fault {
        span: step.span,
        kind: step.kind.to_string(),
        peers: vec![step.victim.to_string()],
        text: format!("{}: {}", step.target(), step.kind.describe(run.options.fault_seconds)),
    }
}

fn lanes(run: &Run) -> Vec<Lane> {
    let changes = run.roles.lock();
    let lanes = run.cluster.peers.iter().enumerate().map(|(number, peer)| Lane {
        peer: peer.name.to_string(),
        roles: changes.iter().filter(|it| it.peer == number).map(|it| (it.at, it.role)).collect(),
    });
    lanes.collect()
}

/// Rows that fail the run begin with `!`.
fn print_table(table: &Table) {
    let header =
        Row { cells: table.columns.iter().map(|it| it.to_uppercase()).collect(), failed: false };
    let rows: Vec<&Row> = [&header].into_iter().chain(&table.rows).collect();
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.cells.get(column)).map(String::len).max().unwrap_or(0)
    };
    for row in &rows {
        let cells = row.cells.iter().enumerate();
        let cells: Vec<String> =
            cells.map(|(column, cell)| format!("{cell:<0$}", width(column))).collect();
        say(format!("{} {}", if row.failed { '!' } else { ' ' }, cells.join("  ")).trim_end());
    }
}
