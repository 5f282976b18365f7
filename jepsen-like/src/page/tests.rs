//! Tests of both files of a report.

use std::time::Duration;

use serde_json::{Value, json};

use super::model::{
    Evidence, Fault, Lane, Outcome, Page, Request, Role, Row, Series, Table, Verdict, Violation,
};
use crate::history::{Span, Timestamp};

/// The HTML and the JSON of a page.
fn written(page: &Page) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    super::write(directory.path(), page).unwrap();
    let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
    (read("report.html"), read("report.json"))
}

fn request(start_ms: u64, latency_ms: u64, outcome: Outcome) -> Request {
    let start = Timestamp(start_ms * 1000);
    Request { start, latency: Duration::from_millis(latency_ms), outcome }
}

/// A page that has `text` in every place that takes one.
fn page_full_of(text: &str) -> Page {
    let text = || text.to_owned();
    let span = Span::from_seconds(1, 2);
    let operations = vec![Evidence { span, actor: text(), text: text() + "." }];
    let rows = vec![Row { cells: vec![text()], failed: true }];
    Page {
        title: text(),
        description: text(),
        verdict: Verdict { passed: false, text: text() },
        violations: vec![Violation { checker: text(), text: text(), operations }; 2],
        tables: vec![Table { title: text(), columns: vec![text()], rows }],
        series: vec![Series { name: text(), requests: vec![request(90_000, 5, Outcome::Ok)] }],
        faults: vec![Fault { span, kind: text(), peers: vec![text()], text: text() }],
        lanes: vec![Lane { peer: text(), roles: vec![(Timestamp(0), Role::Leader)] }],
        notes: vec![text()],
        secrets: Vec::new(),
    }
}

#[test]
fn foreign_text_is_never_markup() {
    let text = "</svg><script>alert('1')</script>\" onload=\"x\u{0}\u{202e}";
    let (html, json) = written(&page_full_of(text));
    for forbidden in ["<script", "\" onload", "'1'", "\u{0}", "\u{202e}"] {
        assert!(!html.contains(forbidden), "{forbidden:?}");
    }
    assert!(html.contains("&lt;script&gt;alert(&#39;1&#39;)"));
    let (harmless, _) = written(&page_full_of(&"x".repeat(text.chars().count())));
    assert_eq!(html.matches('<').count(), harmless.matches('<').count());
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["title"], text);
}

#[test]
fn no_credential_is_written() {
    let token = format!("pontoon_{}", "0a".repeat(32));
    let at_the_cut = format!("{}hunter2-known", "x".repeat(593));
    for (text, secret, kept) in [
        ("sent hunter2-known twice", "hunter2", "sent [redacted] twice"),
        (&at_the_cut, "hunter2", "xxx[redact"),
        ("https://ann:p@ss0@shop.test/a", "ss0", "https://[redacted]@shop.test/a"),
        ("https://shop.test/a?key=abc123 failed", "abc123", "shop.test/a?[redacted] failed"),
        ("Authorization: Bearer  abc123 was", "abc123", "Bearer  [redacted] was"),
        ("Authorization: Basic YW5uOng=", "YW5uOng", "Basic [redacted]"),
        (&format!("`{token}` pontoon_up"), "0a0a", "`[redacted]` pontoon_up"),
    ] {
        let secrets = ["known", "", "hunter2-known\n"].map(str::to_owned).into();
        let (html, json) = written(&Page { secrets, ..page_full_of(text) });
        for file in [html, json] {
            assert!(!file.contains(secret), "{text}");
            assert!(file.contains(kept), "{text}");
        }
    }
}

#[test]
fn the_page_refers_to_no_other_resource() {
    let (html, _) = written(&page_full_of("text"));
    let html = html.replace("xmlns=\"http://www.w3.org/2000/svg\"", "");
    let html = html.replace("href=\"data:,\"", "");
    for reference in ["://", "href=", "src=", "url(", "@import"] {
        assert!(!html.contains(reference), "{reference}");
    }
}

#[test]
fn requests_are_aggregated_and_roles_are_merged() {
    let mut requests: Vec<Request> = (1..=100).map(|ms| request(ms, ms, Outcome::Ok)).collect();
    requests.extend([request(2100, 900, Outcome::Failed), request(2200, 1, Outcome::Unknown)]);
    let roles = [(0, Role::Leader), (1, Role::Leader), (2, Role::Down)];
    let roles = roles.map(|(second, role)| (Timestamp::second(second), role)).into();
    let page = Page {
        series: vec![Series { name: "shop".to_owned(), requests }],
        lanes: vec![Lane { peer: "edge-1".to_owned(), roles }],
        ..Page::default()
    };
    let (html, json) = written(&page);
    let html = html.replace("<span>", "").replace("</span>", "");
    assert!(html.contains("100 succeeded, 1 failed, 1 unknown, median 50 ms, p99 99 ms"));
    let json: Value = serde_json::from_str(&json).unwrap();
    let latency = json!({ "median": 50.0, "p99": 99.0, "max": 100.0 });
    let slices = json!([
        { "from": 0.0, "ok": 100, "failed": 0, "unknown": 0, "latencyMs": latency },
        { "from": 2.0, "ok": 0, "failed": 1, "unknown": 1, "latencyMs": null },
    ]);
    assert_eq!(json["series"][0]["slices"], slices);
    let roles = json!([
        { "from": 0.0, "to": 2.0, "role": "leader" },
        { "from": 2.0, "to": 3.0, "role": "down" },
    ]);
    assert_eq!(json["lanes"][0]["roles"], roles);
}

#[test]
fn a_violation_lists_only_the_faults_that_overlap_its_operations() {
    let mut page = page_full_of("overlapping");
    page.faults.push(Fault { span: Span::from_seconds(3, 4), ..Fault::default() });
    let json: Value = serde_json::from_str(&written(&page).1).unwrap();
    let faults = json["violations"][0]["faults"].as_array().unwrap();
    assert_eq!(faults.len(), 1);
    assert_eq!(faults[0]["text"], "overlapping");
}

#[test]
fn an_empty_page_has_only_its_verdict() {
    let verdict = Verdict { passed: true, text: "all held".to_owned() };
    let (html, _) = written(&Page { verdict, ..Page::default() });
    assert!(html.contains("all held") && !html.contains("<h2>"));
}

#[test]
fn the_report_of_an_hour_full_of_failures_stays_small() {
    let outcomes = [Outcome::Ok, Outcome::Failed, Outcome::Unknown].into_iter().cycle();
    let requests: Vec<Request> =
        (0..7200).zip(outcomes).map(|(index, it)| request(index * 500, index % 900, it)).collect();
    let roles = [Role::Leader, Role::Down, Role::Leaderless, Role::Follower].into_iter().cycle();
    let roles: Vec<_> = (0..3600).map(Timestamp::second).zip(roles).collect();
    let fault = |index: u64| Fault {
        span: Span::from_seconds(index * 3, index * 3 + 1),
        kind: "kill".to_owned(),
        peers: vec!["edge".to_owned()],
        text: "killed edge (with the leader)".to_owned(),
    };
    let noisy =
        Violation { checker: "noisy".to_owned(), text: "x".repeat(999), operations: vec![] };
    let mut violations = vec![noisy; 5000];
    violations.push(Violation { checker: "quiet".to_owned(), ..Violation::default() });
    let page = Page {
        violations,
        series: vec![Series { name: "shop".to_owned(), requests }; 30],
        faults: (0..1200).map(fault).collect(),
        lanes: vec![Lane { peer: "edge".to_owned(), roles }; 5],
        ..Page::default()
    };
    let (html, json) = written(&page);
    assert!(html.len() < 2 << 20, "{} bytes of HTML", html.len());
    assert!(json.len() < 2 << 20, "{} bytes of JSON", json.len());
    assert!(html.contains("11 of 5001 violations") && html.contains("quiet"));
    assert!(html.contains("24 of 30 series") && html.contains("1000 of 1200 faults"));
}
