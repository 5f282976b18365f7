//! Lays out a report as one HTML page, which has no script and loads nothing.

use std::io;

use plotters::style::RGBColor;

use super::digest::{Digest, Interval, Series, Violation};
use super::model::{Row, Table};
use super::plot::{self, Plotter, latency_label};
use super::text::escape;

const STYLE: &str = include_str!("style.css");
/// Even markup that escaped by mistake could run no script and load nothing.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:";
/// Each plot is drawn at two widths, because the labels of a scaled plot would be illegible on a phone.
const WIDTHS: [(&str, u32); 2] = [("wide", 1100), ("narrow", 370)];
const PLOTS_MAX: usize = 24;
const FAULT_ROWS_MAX: usize = 1000;
/// The page folds a longer list of faults.
const UNFOLDED_FAULTS_MAX: usize = 30;

pub(super) fn render(digest: &Digest) -> io::Result<String> {
    let title = escape(&digest.title);
    let verdict = escape(&digest.verdict.text);
    let class = if digest.verdict.passed { "passed" } else { "failed" };
    let mut parts = vec![format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{POLICY}\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <link rel=\"icon\" href=\"data:,\"><title>pontoon-jepsen, {title}: {verdict}</title>\n\
         <style>{STYLE}</style></head><body>\n\
         <h1>{title}: <span class=\"{class}\">{verdict}</span></h1>\n<p class=\"muted\">{}</p>",
        escape(&digest.description)
    )];
    let filled = digest.tables.iter().filter(|one| !one.rows.is_empty());
    let mut tables = filled.map(|one| format!("<h2>{}</h2>\n{}", escape(&one.title), table(one)));
    // The first table is the summary. The others can be long, so they follow the plots.
    parts.extend(tables.next());
    parts.push(violations(digest));
    parts.push(lanes(digest)?);
    parts.push(requests(digest)?);
    parts.extend(tables);
    parts.push(faults(digest));
    if !digest.notes.is_empty() {
        parts.push("<h2>Notes</h2>\n<ul>".to_owned());
        parts.extend(digest.notes.iter().map(|note| format!("<li>{}</li>", escape(note))));
        parts.push("</ul>".to_owned());
    }
    parts.push("</body></html>\n".to_owned());
    Ok(parts.join("\n"))
}

fn violations(digest: &Digest) -> String {
    if digest.violations.is_empty() {
        return String::new();
    }
    let mut parts = vec!["<h2>Violations</h2>".to_owned()];
    if digest.violations.len() < digest.violation_count {
        parts.push(format!(
            "<p class=\"muted\">These are {} of {} violations: the first ten of each kind.</p>",
            digest.violations.len(),
            digest.violation_count
        ));
    }
    for group in digest.violations.chunk_by(|one, other| one.checker == other.checker) {
        let Some((first, others)) = group.split_first() else { continue };
        parts.push(violation(first));
        if !others.is_empty() {
            let checker = escape(&first.checker);
            parts.push(format!("<details><summary>{} more of {checker}</summary>", others.len()));
            parts.extend(others.iter().map(violation));
            parts.push("</details>".to_owned());
        }
    }
    parts.join("\n")
}

/// Shows the operations of a violation and the concurrent faults as bars on one time scale.
fn violation(violation: &Violation) -> String {
    let mut rows = Vec::new();
    for fault in &violation.faults {
        rows.push(("fault", fault.interval, "fault", &fault.text));
    }
    for operation in &violation.operations {
        rows.push(("operation", operation.interval, operation.actor.as_str(), &operation.text));
    }
    let from = rows.iter().map(|(_, interval, ..)| interval.from).fold(f64::INFINITY, f64::min);
    let to = rows.iter().map(|(_, interval, ..)| interval.to).fold(0.0, f64::max);
    let percent = |seconds: f64| 100.0 * seconds / (to - from).max(0.001);
    let mut parts = vec![format!(
        "<section class=\"violation\"><p><b class=\"failed\">{}</b> {}</p>",
        escape(&violation.checker),
        escape(&violation.text)
    )];
    for (class, interval, actor, text) in rows {
        let text = if *text == violation.text { "" } else { text };
        parts.push(format!(
            "<div class=\"evidence\"><div class=\"track\">\
             <i class=\"{class}\" style=\"left:{:.1}%;width:{:.1}%\"></i></div>\
             <div><span class=\"muted\">{}</span> <b>{}</b> {}</div></div>",
            percent(interval.from - from),
            percent(interval.to - interval.from),
            times(interval),
            escape(actor),
            escape(text)
        ));
    }
    parts.push("</section>".to_owned());
    parts.join("\n")
}

/// On a phone each row becomes a card, whose cells take their labels from `data-column`.
fn table(table: &Table) -> String {
    let columns: Vec<String> = table.columns.iter().map(|column| escape(column)).collect();
    let mut html = "<table><thead><tr>".to_owned();
    html.extend(columns.iter().map(|column| format!("<th>{column}</th>")));
    html.push_str("</tr></thead><tbody>\n");
    for row in &table.rows {
        html.push_str(if row.failed { "<tr class=\"failed\">" } else { "<tr>" });
        for (index, cell) in row.cells.iter().enumerate() {
            let column = columns.get(index).map_or("", String::as_str);
            html.extend(["<td data-column=\"", column, "\">", &escape(cell), "</td>"]);
        }
        html.push_str("</tr>\n");
    }
    html + "</tbody></table>"
}

fn lanes(digest: &Digest) -> io::Result<String> {
    if digest.lanes.is_empty() {
        return Ok(String::new());
    }
    let tenures = digest.lanes.iter().flat_map(|lane| &lane.roles);
    let occurring =
        plot::ROLES.iter().filter(|(role, ..)| tenures.clone().any(|tenure| tenure.role == *role));
    let mut keys: Vec<_> = occurring.map(|(_, name, color)| (*name, *color)).collect();
    keys.push(("fault", plot::FAULT));
    let figure = figure(digest, "The role of each peer over time", Plotter::lanes)?;
    Ok(format!("<h2>Peers</h2>\n{}\n{figure}", legend(&keys)))
}

fn requests(digest: &Digest) -> io::Result<String> {
    let mut plotted: Vec<&Series> =
        digest.series.iter().filter(|series| !series.slices.is_empty()).collect();
    if plotted.is_empty() {
        return Ok(String::new());
    }
    let mut keys = vec![
        ("median latency", plot::MEDIAN),
        ("slowest response", plot::SLOWEST),
        ("failed, in % of the requests", plot::FAILED),
    ];
    if plotted.iter().any(|series| series.total.unknown > 0) {
        keys.push(("unknown outcome", plot::UNKNOWN));
    }
    let mut parts = vec!["<h2>Latency and failures</h2>".to_owned(), legend(&keys)];
    if plotted.len() > PLOTS_MAX {
        parts.push(format!(
            "<p class=\"muted\">These are the {PLOTS_MAX} of {} series with the most failures. \
             report.json has all.</p>",
            plotted.len()
        ));
        plotted.sort_by_key(|series| std::cmp::Reverse(series.total.unsuccessful()));
        plotted.truncate(PLOTS_MAX);
    }
    for series in plotted {
        let name = escape(&series.name);
        parts.push(format!("<h3>{name} <span class=\"muted\">{}</span></h3>", totals(series)));
        let description = "Latency and failures over time";
        parts.push(figure(digest, description, |plotter| plotter.series(series))?);
    }
    Ok(parts.join("\n"))
}

fn totals(series: &Series) -> String {
    let total = &series.total;
    let mut parts = vec![format!("{} succeeded", total.ok), format!("{} failed", total.failed)];
    if total.unknown > 0 {
        parts.push(format!("{} unknown", total.unknown));
    }
    if let Some(latency) = total.latency_ms {
        parts.push(format!("median {}", latency_label(latency.median)));
        parts.push(format!("p99 {}", latency_label(latency.p99)));
        parts.push(format!("slowest {}", latency_label(latency.max)));
    }
    // A line may break only between the figures.
    let parts = parts.iter().map(|part| format!("<span>{part}</span>"));
    parts.collect::<Vec<_>>().join(", ")
}

fn faults(digest: &Digest) -> String {
    let count = digest.faults.len();
    if count == 0 {
        return String::new();
    }
    let rows = digest.faults.iter().take(FAULT_ROWS_MAX).map(|fault| Row {
        cells: vec![times(fault.interval), fault.kind.clone(), fault.text.clone()],
        failed: false,
    });
    let columns = ["time", "fault", "what happened"].map(str::to_owned).into();
    let table = table(&Table { title: String::new(), columns, rows: rows.collect() });
    if count <= UNFOLDED_FAULTS_MAX {
        return format!("<h2>Faults</h2>\n{table}");
    }
    let summary = if count > FAULT_ROWS_MAX {
        format!("The first {FAULT_ROWS_MAX} of {count} faults; report.json has all")
    } else {
        format!("{count} faults")
    };
    format!("<h2>Faults</h2>\n<details><summary>{summary}</summary>{table}</details>")
}

fn figure<'a>(
    digest: &'a Digest,
    description: &str,
    draw: impl Fn(&Plotter<'a>) -> io::Result<String>,
) -> io::Result<String> {
    let mut parts = Vec::new();
    for (class, width) in WIDTHS {
        let svg = draw(&Plotter { digest, width })?;
        parts.push(format!(
            "<div class=\"{class}\" role=\"img\" aria-label=\"{description}\">{svg}</div>"
        ));
    }
    Ok(parts.join("\n"))
}

fn legend(keys: &[(&str, RGBColor)]) -> String {
    let keys = keys.iter().map(|(name, RGBColor(red, green, blue))| {
        format!("<span><i style=\"background:rgb({red} {green} {blue})\"></i>{name}</span>")
    });
    format!("<p class=\"legend muted\">{}</p>", keys.collect::<Vec<_>>().join(" "))
}

/// Times are in minutes and seconds, like those of the plots.
fn times(interval: Interval) -> String {
    let time = |seconds: f64| format!("{:.0}:{:06.3}", (seconds / 60.0).floor(), seconds % 60.0);
    format!("{} to {}", time(interval.from), time(interval.to))
}
