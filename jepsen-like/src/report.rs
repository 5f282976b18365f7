//! Turns the history of `run` into the contents of its report.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::checker::traffic;
use crate::figures::figures;
use crate::history::{self, Action, Loss, Span, Timing};
use crate::journal::{FaultPeriod, History};
use crate::page::Page;
use crate::page::model::{Fault, Lane, Outcome, Request, Row, Series, Table, Verdict, Violation};
use crate::peers;
use crate::schedule::Length;

pub(crate) fn page(history: &History, wrong: &[String]) -> Page {
    let plan = &history.plan;
    let passed = wrong.is_empty();
    let text = if passed { "all held" } else { "NOT all held" }.to_owned();
    let length = match plan.length {
        Length::Steps(steps) => format!("{steps} steps"),
        Length::Minutes(minutes) => format!("{minutes} min"),
    };
    let workloads: Vec<&str> = plan.workloads.iter().map(|workload| workload.name()).collect();
    let mut series = visits(history);
    series.extend(api_calls(history));
    Page {
        title: format!("Seed {}", plan.seed),
        description: format!(
            "{} peers; {length} of faults; liveness rounds: {}; workloads: {}",
            plan.peers,
            history.rounds.len(),
            workloads.join(", ")
        ),
        verdict: Verdict { passed, text },
        violations: wrong.iter().map(|text| Violation::from_finding(text)).collect(),
        tables: vec![losses_by_fault(history)],
        series,
        faults: history.troubles.iter().map(fault).collect(),
        lanes: (0..plan.peers).map(|peer| lane(peer, history)).collect(),
        notes: figures(history),
        // The only credential of such a run is an API token, which the page recognizes by its form.
        secrets: Vec::new(),
    }
}

/// The proxied requests, by protocol.
fn visits(history: &History) -> Vec<Series> {
    let others = history.protocols.iter();
    let others =
        others.map(|(protocol, seen)| proxied(protocol.name(), &seen.timings, &seen.losses));
    [proxied("HTTP/1.1", &history.timings, &history.losses)].into_iter().chain(others).collect()
}

fn proxied(name: &str, served: &[Timing], losses: &[Loss]) -> Series {
    let served = served.iter().map(|timing| request(timing.span(), Outcome::Ok));
    let lost =
        losses.iter().map(|it| request(Span { from: it.start, to: it.end }, Outcome::Failed));
    Series { name: name.to_owned(), requests: served.chain(lost).collect() }
}

fn api_calls(history: &History) -> [Series; 2] {
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    for one in &history.operations {
        let calls = if one.action == Action::Read { &mut reads } else { &mut writes };
        calls.push(request(Span { from: one.start, to: one.end }, outcome(&one.outcome)));
    }
    for one in &history.adds {
        writes.push(request(Span { from: one.start, to: one.end }, outcome(&one.outcome)));
    }
    [("API writes", writes), ("API reads", reads)]
        .map(|(name, requests)| Series { name: name.to_owned(), requests })
}

fn request(span: Span, outcome: Outcome) -> Request {
    Request { start: span.from, latency: span.length(), outcome }
}

fn outcome(outcome: &history::Outcome) -> Outcome {
    match outcome {
        // An unmet condition is the right response to a race between clients.
        history::Outcome::Ok { .. } | history::Outcome::Fail { current: Some(_), .. } => {
            Outcome::Ok
        }
        history::Outcome::Fail { .. } | history::Outcome::Wrong { .. } => Outcome::Failed,
        history::Outcome::Unknown { .. } => Outcome::Unknown,
    }
}

fn fault(trouble: &FaultPeriod) -> Fault {
    Fault {
        span: Span { from: trouble.from, to: trouble.to },
        kind: trouble.fault.clone(),
        peers: trouble.peers.iter().copied().map(peers::name).collect(),
        text: trouble.text.clone(),
    }
}

fn lane(peer: usize, history: &History) -> Lane {
    let changes = history.roles.iter().filter(|change| change.peer == peer);
    Lane {
        peer: peers::name(peer),
        roles: changes.map(|change| (change.at, change.role)).collect(),
    }
}

/// One row for each kind of fault. A request counts for every kind that it overlaps.
fn losses_by_fault(history: &History) -> Table {
    let mut kinds: BTreeMap<&str, Vec<Span>> = BTreeMap::new();
    for FaultPeriod { fault, from, to, .. } in &history.troubles {
        kinds.entry(fault).or_default().push(Span { from: *from, to: *to });
    }
    let absences = history.absences();
    let others = history.protocols.values().flat_map(|seen| &seen.losses);
    let mut losses: Vec<&Loss> = history.losses.iter().chain(others).collect();
    losses.retain(|loss| !traffic::excused(loss, &absences, &history.stalls));
    let rows = kinds.into_iter().map(|(kind, spans)| {
        let overlaps =
            |loss: &Loss| spans.iter().any(|it| it.from <= loss.end && loss.start <= it.to);
        let lost = losses.iter().filter(|loss| overlaps(loss)).count();
        let length: Duration = spans.iter().map(|span| span.length()).sum();
        let cells = vec![
            kind.to_owned(),
            spans.len().to_string(),
            format!("{:.1} s", length.as_secs_f64()),
            lost.to_string(),
        ];
        Row { cells, failed: lost > 0 }
    });
    let columns = ["fault", "times", "total length", "requests lost at peers that were up"];
    Table {
        title: "Summary".to_owned(),
        columns: columns.map(str::to_owned).into(),
        rows: rows.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Outage, Timestamp};
    use crate::page::model::Role;
    use crate::roles::RoleChange;

    #[test]
    fn a_page_has_the_requests_faults_and_roles_of_its_history() {
        let loss = |second| {
            let (start, end) = (Timestamp::second(second), Timestamp::second(second + 1));
            Loss { peer: 1, start, sent: None, end, reason: "reset".to_owned() }
        };
        let kill = FaultPeriod {
            from: Timestamp::second(2),
            to: Timestamp::second(4),
            fault: "kill".to_owned(),
            peers: vec![1],
            ..FaultPeriod::default()
        };
        let history = History {
            timings: vec![Timing::new(Span::from_seconds(1, 3))],
            losses: vec![loss(1), loss(3), loss(7)],
            outages: vec![Outage {
                peer: 1,
                from: Timestamp::second(3),
                to: Some(kill.to),
                graceful: false,
            }],
            troubles: vec![kill],
            roles: vec![RoleChange { peer: 1, at: Timestamp::second(2), role: Role::Down }],
            ..History::default()
        };
        let page = page(&history, &["traffic: [7.000s to 8.000s] lost".to_owned()]);
        assert!(!page.verdict.passed);
        assert_eq!(page.violations[0].operations[0].span, Span::from_seconds(7, 8));
        assert_eq!(page.series[0].requests[0], request(Span::from_seconds(1, 3), Outcome::Ok));
        assert_eq!(page.tables[0].rows[0].cells, ["kill", "1", "2.0 s", "1"]);
        assert_eq!(page.faults[0].peers, [page.lanes[1].peer.as_str()]);
        assert_eq!(page.lanes[1].roles, [(Timestamp::second(2), Role::Down)]);
    }
}
