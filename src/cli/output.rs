//! What commands print. A terminal that is gone is nobody's fault.

use std::io::{IsTerminal as _, Write as _};

use pontoon_feature::api::{PeerProgress, WriteProgress};
use serde::Deserialize;

pub(crate) use crate::app::with_causes;

/// True at a terminal that shows colours, unless `NO_COLOR` says that none are wanted.
pub(super) fn has_colours() -> bool {
    std::io::stdout().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var_os("TERM").is_none_or(|kind| kind != "dumb")
}

/// A line for the one who asked.
pub(crate) fn line(text: &str) {
    drop(writeln!(std::io::stdout(), "{text}"));
}

/// Rows with their columns below each other.
pub(super) fn table<Row: AsRef<[String]>>(rows: &[Row]) -> Vec<String> {
    let mut widths = vec![0; rows.first().map_or(0, |row| row.as_ref().len())];
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row.as_ref()) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let line = |row: &Row| {
        let cells =
            row.as_ref().iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}"));
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// A table with these titles, or the line `empty` if it has no rows.
pub(super) fn listing<const N: usize>(
    titles: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
    empty: &str,
) -> Vec<String> {
    let rows: Vec<_> = std::iter::once(titles.map(str::to_owned)).chain(rows).collect();
    if rows.len() > 1 { table(&rows) } else { vec![empty.to_owned()] }
}

/// Text of others, which says nothing to the terminal: control characters are written out.
pub(super) fn plain(text: &str) -> String {
    let written = |c: char| {
        if is_unsafe(c) && c != '\n' { c.escape_default().to_string() } else { c.to_string() }
    };
    text.chars().map(written).collect()
}

/// As [`plain`], for a text that must not begin a line of its own.
pub(super) fn one_line(text: &str) -> String {
    plain(&text.replace('\n', "\\n"))
}

/// JSON on one line. It also escapes what JSON allows, but a terminal acts on.
pub(super) fn json_line(value: &serde_json::Value) -> String {
    let written =
        |c: char| if is_unsafe(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    value.to_string().chars().map(written).collect()
}

/// A control character, or one that breaks the line or reverses the text after it.
fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// `1 file`, `2 files`.
pub(super) fn plural(count: impl std::fmt::Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// A word for a shell.
pub(super) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-:@".contains(c);
    if word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Notes the warnings in the response to a write, and the peers that have not applied it.
pub(super) fn caveats(response: &serde_json::Value) {
    /// The responses to writes have many types, but all of them name their warnings alike.
    #[derive(Default, Deserialize)]
    struct Warned {
        warnings: Vec<String>,
    }
    for warning in Warned::deserialize(response).unwrap_or_default().warnings {
        note(&format!("warning: {}", one_line(&warning)));
    }
    // The response to a dry run has no progress.
    if let Ok(progress) = WriteProgress::deserialize(response) {
        progress_caveats(&progress);
    }
}

/// Notes the peers that have not applied a write, or may not understand it.
pub(super) fn progress_caveats(progress: &WriteProgress) {
    for peer in &progress.earlier_releases {
        note(&format!(
            "warning: {} runs an earlier release, which does not serve objects with newer options",
            one_line(peer)
        ));
    }
    for peer in progress.peers.iter().flatten().filter(|peer| !peer.applied) {
        note(&format!(
            "warning: {} has not applied it yet, and will when it returns",
            one_line(&peer.name)
        ));
    }
}

/// A line for each peer that a write has waited for.
pub(super) fn peer_progress(peers: &[PeerProgress]) {
    for peer in peers {
        let state = if peer.applied { "applied" } else { "not applied yet" };
        line(&format!("{}: {state}", one_line(&peer.name)));
    }
}

/// A name or a number as the API writes it, for one cell or line. A value that is absent becomes `-`.
pub(super) fn cell(value: impl serde::Serialize) -> String {
    match serde_json::to_value(value).unwrap_or_default() {
        serde_json::Value::Null => "-".to_owned(),
        serde_json::Value::String(text) => one_line(&text),
        other => other.to_string(),
    }
}

/// A line of progress, which stays out of what scripts read.
pub(super) fn note(text: &str) {
    drop(writeln!(std::io::stderr(), "{text}"));
}

/// A note for a person. Scripts that merge both outputs do not get it.
pub(super) fn hint(text: &str) {
    if std::io::stderr().is_terminal() {
        note(text);
    }
}

/// A line about what went wrong.
pub(crate) fn error(text: &str) {
    drop(writeln!(std::io::stderr(), "pontoon: {text}"));
}

#[cfg(test)]
mod tests {
    use super::quoted;

    #[test]
    fn words_are_quoted_where_a_shell_would_part_them() {
        assert_eq!(quoted("/tmp/a-1.yml"), "/tmp/a-1.yml");
        assert_eq!(quoted("/tmp/a b"), "'/tmp/a b'");
        assert_eq!(quoted("it's"), r"'it'\''s'");
    }
}
