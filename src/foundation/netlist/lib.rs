//! Files that list addresses and networks, as their publishers write them. A line is one of these:
//!
//! ```text
//! 192.0.2.0/24                           FireHOL, and most others
//! 192.0.2.0/24 ; SBL1                    Spamhaus DROP
//! {"cidr":"192.0.2.0/24","rir":"arin"}   Spamhaus DROP as JSON lines
//! 192.0.2.1  7                           IPsum, CSV: further columns are ignored
//! 192.0.2.0  192.0.2.255  24  900        DShield
//! ```
//!
//! A line that could mean more than its first column is an error, so that a guard never loses an address silently.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

const QUOTED_CHARS_MAX: usize = 60;
const JSON_LINE_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: `{text}` {kind}")]
pub struct Error {
    line: usize,
    /// The start of the line, without control characters.
    text: String,
    kind: ErrorKind,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ErrorKind {
    #[error("is neither an IP address nor a network")]
    Invalid,
    #[error("is ambiguous: write one address, or one network such as 192.0.2.0/24, on each line")]
    Ambiguous,
    #[error("is not a JSON object with a network in `cidr`")]
    Json,
    #[error("is HTML: download the list itself, not a page that shows it")]
    Html,
}

/// Parses one address or network. Callers differ in what a single IPv6 address stands for.
pub type Parser = fn(&str) -> Option<IpNet>;

/// The entries of `text`, in their order.
pub fn entries(text: &str, parser: Parser) -> impl Iterator<Item = Result<IpNet, Error>> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    lines.zip(1..).filter_map(move |(text, line)| {
        // Concatenated files have byte order marks in their middle.
        let text = text.trim_start_matches('\u{feff}').trim();
        entry(text, parser).map_err(|kind| Error { line, text: quote(text), kind }).transpose()
    })
}

fn entry(line: &str, parser: Parser) -> Result<Option<IpNet>, ErrorKind> {
    match line.as_bytes() {
        [] | [b'#' | b';', ..] | [b'/', b'/', ..] => Ok(None),
        [b'<', ..] => Err(ErrorKind::Html),
        [b'{', ..] => from_json(line, parser),
        _ => from_columns(line, parser),
    }
}

fn from_json(line: &str, parser: Parser) -> Result<Option<IpNet>, ErrorKind> {
    if line.len() > JSON_LINE_BYTES_MAX {
        return Err(ErrorKind::Json);
    }
    let object: Value = serde_json::from_str(line).map_err(|_syntax| ErrorKind::Json)?;
    let field = |name: &str| object.get(name).and_then(Value::as_str);
    if field("type") == Some("metadata") {
        return Ok(None);
    }
    field("cidr").and_then(parser).map(Some).ok_or(ErrorKind::Json)
}

fn from_columns(line: &str, parser: Parser) -> Result<Option<IpNet>, ErrorKind> {
    let line = line.split_once('#').map_or(line, |(before, _comment)| before);
    let is_separator = |c: char| c.is_whitespace() || matches!(c, ',' | ';' | '|' | '"' | '-');
    let mut columns = line.split(is_separator).filter(|column| !column.is_empty());
    // A spreadsheet saves an empty row as its separators.
    let Some(first) = columns.next() else { return Ok(None) };
    let network = parser(first).ok_or(ErrorKind::Invalid)?;
    let Some(second) = columns.next() else { return Ok(Some(network)) };
    let is_short_range = line.split_once(first).is_some_and(|(_, rest)| rest.starts_with('-'));
    let is_prefix_length = second.starts_with('/') && !second.starts_with("//");
    if !is_short_range && !is_prefix_length && parser(second).is_none() {
        return Ok(Some(network));
    }
    let block = columns.next().and_then(|bits| parser(&format!("{first}/{bits}")));
    block
        .filter(|it| second.parse::<IpAddr>() == Ok(it.broadcast()))
        .map(Some)
        .ok_or(ErrorKind::Ambiguous)
}

fn quote(line: &str) -> String {
    line.chars().take(QUOTED_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Vec<String>, Error> {
        let parser: Parser =
            |text| text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        entries(text, parser).map(|entry| entry.map(|network| network.to_string())).collect()
    }

    #[test]
    fn published_formats_are_read() {
        for text in [
            "#\n# netset\n#\n192.0.2.0/24\n2001:db8::1",
            "; DROP 2026/01/01 - (c)\r\n192.0.2.0/24 ; SBL1\r\n2001:db8::1/128;SBL2\r\n",
            "{\"cidr\":\"192.0.2.0/24\"}\n{\"type\":\"metadata\"}\n{\"cidr\":\"2001:db8::1\"}",
            "# IP\tnumber\n192.0.2.0/24\t10\n\u{feff}2001:db8::1\t1\n",
            "\"192.0.2.0/24\",\"a, b\"\r2001:db8::1 - seen 2026-01-01",
            "192.0.2.0\t192.0.2.255\t24\t900\n// note\n2001:db8::1 // note",
            " 192.0.2.0/24#192.0.3.1\n\n2001:db8::1 # 2001:db8::2",
        ] {
            assert_eq!(parse(text).unwrap(), ["192.0.2.0/24", "2001:db8::1/128"], "{text}");
        }
    }

    #[test]
    fn no_line_is_read_in_part() {
        for (line, kind) in [
            ("192.0.2.1, 192.0.2.2", ErrorKind::Ambiguous),
            ("192.0.2.1;192.0.2.2", ErrorKind::Ambiguous),
            ("192.0.2.1 - 192.0.2.9", ErrorKind::Ambiguous),
            ("192.0.2.1-9", ErrorKind::Ambiguous),
            ("192.0.2.0 /24", ErrorKind::Ambiguous),
            ("192.0.2.0 255.255.255.0", ErrorKind::Ambiguous),
            ("192.0.2.0 192.0.2.255 2", ErrorKind::Ambiguous),
            ("192.0.2", ErrorKind::Invalid),
            ("{\"asn\":64496}", ErrorKind::Json),
            ("{\"cidr\":\"192.0.2.0/2", ErrorKind::Json),
            ("<!DOCTYPE html>", ErrorKind::Html),
        ] {
            let expected = Error { line: 3, text: line.to_owned(), kind };
            assert_eq!(parse(&format!("# list\r\n192.0.2.1\r\n{line}")), Err(expected));
        }
    }
}
