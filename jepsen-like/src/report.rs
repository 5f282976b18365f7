//! The report of a run: a self-contained HTML page with the violations, and a timeline of faults and operations.

use crate::history::{Outcome, Timestamp};
use crate::journal::History;
use crate::nemesis::KINDS;

/// Width of the timeline, and of the names before it.
const WIDTH: f64 = 1200.0;
const NAMES: f64 = 130.0;
/// Height of a peer's row and of one that shows how much was done.
const PEER_ROW: f64 = 26.0;
const WORK_ROW: f64 = 44.0;
/// Slices that the time is counted in.
const SLICES: usize = 300;
/// Violations and faults that are listed.
const LISTED_MAX: usize = 500;

const STYLE: &str = "
body { font: 15px/1.5 system-ui, sans-serif; margin: 2rem auto; max-width: 84rem; padding: 0 1rem; color: #1c2430; background: #fff }
h1 { font-size: 1.5rem } h2 { font-size: 1.1rem; margin-top: 2rem }
.held { color: #11703c } .wrong { color: #b3261e }
svg { width: 100%; height: auto; background: #f6f7f9; border-radius: 6px } svg text { font-size: 12px; fill: #4a5568 }
li.wrong, td { overflow-wrap: anywhere } table { border-collapse: collapse } td, th { text-align: left; padding: .2rem .9rem .2rem 0; vertical-align: top }
td:first-child, td:nth-child(2) { white-space: nowrap; font-variant-numeric: tabular-nums }
.down { fill: #9aa5b1 } .ok { fill: #4c9f70 } .fail { fill: #e0a030 } .unknown { fill: #b3261e }
.kill { fill: #7a1f1f } .restart { fill: #a0522d } .pause { fill: #5b5ea6 } .partition { fill: #c2410c } .link { fill: #d9a441 }
.clock { fill: #0e7490 } .sync { fill: #6b7280 } .full { fill: #9d174d } .outside { fill: #4d7c0f } .packets { fill: #b45309 } .damage { fill: #111827 }
.key { display: inline-block; width: .8em; height: .8em; margin: 0 .3em 0 1em; vertical-align: baseline }
@media (prefers-color-scheme: dark) { body { color: #e3e8ef; background: #12161c } svg { background: #1b212a } svg text { fill: #aab4c0 } .held { color: #6fcf97 } .wrong { color: #ff8a80 } .damage { fill: #e3e8ef } }
";

/// What may stand in HTML, in a text as in an attribute.
fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            // Nothing that a page must not hold.
            control if control.is_control() && control != '\n' => safe.push('\u{fffd}'),
            plain => safe.push(plain),
        }
    }
    safe
}

/// The whole page.
pub(crate) fn page(history: &History, wrong: &[String], figures: &[String]) -> String {
    let plan = &history.plan;
    let (class, verdict) =
        if wrong.is_empty() { ("held", "all held") } else { ("wrong", "NOT all held") };
    let faults: Vec<&str> = plan.faults.iter().map(|kind| kind.name()).collect();
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>pontoon-jepsen, seed {seed}: {verdict}</title><style>{STYLE}</style>\n\
         <h1>Seed {seed}: <span class=\"{class}\">{verdict}</span></h1>\n<p>{peers} peers, {length}, {end}; faults: {faults}</p>\n",
        seed = plan.seed,
        peers = plan.peers,
        length = escape(&format!("{:?}", plan.length)),
        end = history.end(),
        faults = escape(&faults.join(", ")),
    );
    if !wrong.is_empty() {
        page.push_str("<h2>Violations</h2>\n<ol>\n");
        for text in wrong.iter().take(LISTED_MAX) {
            page.extend(["<li class=\"wrong\">", &escape(text), "</li>\n"]);
        }
        page.push_str("</ol>\n");
    }
    page.push_str("<h2>Timeline</h2>\n");
    page.push_str(&timeline(history));
    page.push_str("<h2>Figures</h2>\n<ul>\n");
    for text in figures {
        page.extend(["<li>", &escape(text), "</li>\n"]);
    }
    page.push_str("</ul>\n<h2>Faults</h2>\n<table><tr><th>from<th>to<th>what</tr>\n");
    for trouble in history.troubles.iter().take(LISTED_MAX) {
        let (from, to, text) = (trouble.from, trouble.to, escape(&trouble.text));
        let row = format!("<tr><td>{from}<td>{to}<td>{text}</tr>\n");
        page.push_str(&row);
    }
    page.push_str("</table>\n</html>\n");
    page
}

/// The operations in one row of the timeline, with their times and outcomes.
type Activity<'a> = (&'a str, Vec<(Timestamp, &'static str)>);

fn class(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Ok { .. } => "ok",
        Outcome::Fail { .. } => "fail",
        Outcome::Unknown { .. } | Outcome::Wrong { .. } => "unknown",
    }
}

fn activities(history: &History) -> Vec<Activity<'static>> {
    let operations = history.operations.iter().map(|one| (one.end, class(&one.outcome)));
    let adds = history.adds.iter().map(|one| (one.end, class(&one.outcome)));
    let told = history.told.iter().map(|one| (one.at, "ok"));
    let losses = history.losses.iter().map(|one| (one.end, "fail"));
    let passed = history.passed.iter().map(|one| (one.end, "ok"));
    let visits = history.visits.iter().map(|one| (one.end, "ok"));
    let completions = history
        .completions
        .iter()
        .map(|one| (one.end, if one.tokens() > 0 { "ok" } else { "fail" }));
    let mut works: Vec<Activity<'static>> = vec![
        ("registers", operations.collect()),
        ("sets", adds.collect()),
        ("changes watched", told.collect()),
        ("requests lost", losses.collect()),
        ("within the limit", passed.collect()),
        ("sessions", visits.collect()),
        ("completions", completions.collect()),
    ];
    works.retain(|(_, done)| !done.is_empty());
    works
}

fn timeline(history: &History) -> String {
    let works = activities(history);
    let end = history.end().0.max(1);
    let place =
        |moment: Timestamp| NAMES + (moment.0.min(end) as f64 / end as f64) * (WIDTH - NAMES);
    let height = history.plan.peers as f64 * PEER_ROW + works.len() as f64 * WORK_ROW + 20.0;
    let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {height:.0}\" role=\"img\">\n");
    let bar = |from: Timestamp,
               to: Timestamp,
               (top, high): (f64, f64),
               class: &str,
               title: &str| {
        let (left, right) = (place(from), place(to));
        format!(
            "<rect x=\"{left:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"{high:.1}\" class=\"{class}\"><title>{}</title></rect>\n",
            (right - left).max(1.0),
            escape(title)
        )
    };
    for peer in 0..history.plan.peers {
        let top = peer as f64 * PEER_ROW + 4.0;
        svg.push_str(&name(&format!("peer {}", peer + 1), top + 14.0));
        for outage in history.outages.iter().filter(|outage| outage.peer == peer) {
            let to = outage.to.unwrap_or(Timestamp(end));
            svg.push_str(&bar(outage.from, to, (top + 10.0, 9.0), "down", "not listening"));
        }
        for trouble in history.troubles.iter().filter(|trouble| trouble.peers.contains(&peer)) {
            let title = format!("{}: {}", trouble.from, trouble.text);
            let (from, to) = (trouble.from, trouble.to);
            svg.push_str(&bar(from, to, (top, 9.0), &trouble.fault, &title));
        }
    }
    let mut top = history.plan.peers as f64 * PEER_ROW + 8.0;
    for (what, done) in &works {
        svg.push_str(&name(what, top + WORK_ROW / 2.0));
        svg.push_str(&slices(done, end, top));
        top += WORK_ROW;
    }
    svg.push_str("</svg>\n<p>");
    for (_, kind, _) in KINDS {
        key(&mut svg, kind, kind);
    }
    for (class, what) in [
        ("down", "not listening"),
        ("ok", "done"),
        ("fail", "rejected or lost"),
        ("unknown", "unknown"),
    ] {
        key(&mut svg, class, what);
    }
    svg + "</p>\n"
}

fn name(text: &str, top: f64) -> String {
    format!("<text x=\"6\" y=\"{top:.1}\">{}</text>\n", escape(text))
}

fn key(page: &mut String, class: &str, what: &str) {
    let key = format!(
        "<svg class=\"key\" viewBox=\"0 0 1 1\"><rect width=\"1\" height=\"1\" class=\"{class}\"/></svg>{what}"
    );
    page.push_str(&key);
}

/// How much was done in each slice of the time, by how it ended.
fn slices(done: &[(Timestamp, &'static str)], end: u64, top: f64) -> String {
    const CLASSES: [&str; 3] = ["ok", "fail", "unknown"];
    let mut counts = vec![[0_u32; CLASSES.len()]; SLICES];
    for (moment, class) in done {
        let slice = usize::try_from(u128::from(moment.0) * SLICES as u128 / (u128::from(end) + 1));
        let row = slice.ok().and_then(|slice| counts.get_mut(slice));
        let column = CLASSES.iter().position(|known| known == class);
        if let Some(count) = row.zip(column).and_then(|(row, column)| row.get_mut(column)) {
            *count += 1;
        }
    }
    let most = counts.iter().map(|row| row.iter().sum::<u32>()).max().unwrap_or(1).max(1);
    let width = (WIDTH - NAMES) / SLICES as f64;
    let (high, mut text) = (WORK_ROW - 8.0, String::new());
    for (slice, row) in counts.iter().enumerate() {
        let (left, mut bottom) = (NAMES + slice as f64 * width, top + high);
        for (class, count) in CLASSES.iter().zip(row).filter(|(_, count)| **count > 0) {
            let tall = high * f64::from(*count) / f64::from(most);
            bottom -= tall;
            let bar = format!(
                "<rect x=\"{left:.1}\" y=\"{bottom:.1}\" width=\"{width:.1}\" height=\"{tall:.1}\" class=\"{class}\"/>\n"
            );
            text.push_str(&bar);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Loss, Outage};
    use crate::journal::FaultPeriod;

    #[test]
    fn a_page_holds_what_happened_and_nothing_that_others_wrote_is_markup() {
        let evil = "<script>alert('1')</script>\" onload=\"x\u{0}";
        let mut history = History::default();
        let (start, end, to) = (Timestamp(1), Timestamp(2_000_000), Timestamp(900_000));
        history.losses.push(Loss { peer: 0, start, sent: None, end, reason: evil.to_owned() });
        history.outages.push(Outage { peer: 0, from: start, to: None, graceful: false });
        history.troubles.push(FaultPeriod {
            from: start,
            to,
            fault: "kill".to_owned(),
            peers: vec![0],
            leader_alone: false,
            text: evil.to_owned(),
        });
        let page = page(&history, &[evil.to_owned()], &[evil.to_owned()]);
        assert!(page.contains("NOT all held") && page.contains("requests lost"));
        assert!(page.contains("&lt;script&gt;alert(&#39;1&#39;)"));
        assert!(
            !page.contains("<script") && !page.contains("\" onload") && !page.contains('\u{0}')
        );
    }
}
