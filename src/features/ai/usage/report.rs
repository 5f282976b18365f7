//! Reads the stored totals: sums for a range of days, and CSV.

use std::collections::BTreeMap;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use pontoon_ai_formats::json::printed;
use pontoon_cluster::Replica;
use pontoon_cluster::records::Kind;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{DAY_SECONDS, Row, Totals, today};
use crate::price::PARTS;

const DEFAULT_DAYS: u64 = 31;
const GROUPS: usize = 4;
/// What rows can be grouped by, then their figures.
pub const COLUMNS: [&str; 10] = [
    "day",
    "team",
    "key",
    "model",
    "requests",
    "inputTokens",
    "cachedTokens",
    "outputTokens",
    "cost",
    "unpricedRequests",
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("`{0:.32}` is not a date such as 2026-01-31")]
    Date(String),
    #[error("`from` is later than `to`")]
    Range,
    #[error("cannot group by `{0:.32}`: choose from day, team, key and model")]
    Group(String),
}

/// Which days to add up, and by what.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    first: u64,
    last: u64,
    /// For each of the first [`COLUMNS`].
    groups: [bool; GROUPS],
}

fn day_of(text: &str) -> Result<u64, Error> {
    let start = text.trim().parse::<Date>().and_then(|date| date.to_zoned(TimeZone::UTC));
    let seconds = start.map_err(|_invalid| Error::Date(text.to_owned()))?.timestamp().as_second();
    Ok(u64::try_from(seconds).unwrap_or(0) / DAY_SECONDS)
}

fn date_of(day: u64) -> String {
    let seconds = i64::try_from(day.saturating_mul(DAY_SECONDS)).unwrap_or(0);
    jiff::Timestamp::from_second(seconds).unwrap_or_default().strftime("%F").to_string()
}

impl Selection {
    /// Both dates are included. `by` is a list with commas.
    pub fn parse(from: Option<&str>, to: Option<&str>, by: Option<&str>) -> Result<Self, Error> {
        let (from, to) = (from.map(day_of).transpose()?, to.map(day_of).transpose()?);
        let last = to.unwrap_or_else(|| today().max(from.unwrap_or(0)));
        let first = from.unwrap_or(last.saturating_sub(DEFAULT_DAYS - 1));
        let mut groups = [by.is_none(); GROUPS];
        for name in by.into_iter().flat_map(|by| by.split(',')).map(str::trim) {
            let group = groups.iter_mut().zip(COLUMNS).find(|(_, column)| *column == name);
            *group.ok_or_else(|| Error::Group(name.to_owned()))?.0 = true;
        }
        if first > last { Err(Error::Range) } else { Ok(Self { first, last, groups }) }
    }

    /// The first and the last date.
    pub fn dates(self) -> [String; 2] {
        [self.first, self.last].map(date_of)
    }

    /// Objects with members of [`COLUMNS`], sorted. They are added up off the core, since a year has many records.
    pub async fn rows(self, replica: &Replica) -> Vec<Value> {
        let records = replica.records();
        let rows = tokio::task::spawn_blocking(move || {
            let (first, mut sums) = (format!("{:06}/", self.first), BTreeMap::<_, Totals>::new());
            let stored = records.of(Kind::AiUsage).records().iter_from(first.as_str());
            let stored = stored.filter_map(|(_, record)| {
                serde_json::from_slice::<(Row, Totals)>(&record.value).ok()
            });
            for (row, totals) in stored.take_while(|(row, _)| row.day <= self.last) {
                let names =
                    [date_of(row.day), row.team.to_string(), row.key.to_string(), row.model];
                let names = COLUMNS.into_iter().zip(names).zip(self.groups);
                let group: Vec<_> =
                    names.filter_map(|(name, is_kept)| is_kept.then_some(name)).collect();
                sums.entry(group).or_default().add(totals);
            }
            sums.into_iter().map(|(group, totals)| json!(UsageRow::new(&group, totals))).collect()
        });
        rows.await.unwrap_or_default()
    }
}

/// The totals of one group. It has only the names that were grouped by.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "AIUsageRow")]
pub(crate) struct UsageRow {
    #[serde(skip_serializing_if = "Option::is_none")]
    day: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    requests: u64,
    input_tokens: u64,
    cached_tokens: u64,
    output_tokens: u64,
    cost: f64,
    unpriced_requests: u64,
}

impl UsageRow {
    fn new(group: &[(&str, String)], totals: Totals) -> Self {
        let name =
            |column: &str| group.iter().find(|(it, _)| *it == column).map(|(_, name)| name.clone());
        Self {
            day: name("day"),
            team: name("team"),
            key: name("key"),
            model: name("model"),
            requests: totals.calls,
            input_tokens: totals.input,
            cached_tokens: totals.cached,
            output_tokens: totals.output,
            cost: totals.cost as f64 / PARTS,
            unpriced_requests: totals.unpriced,
        }
    }
}

/// The figures of the last 31 days, by date; `None` if there are none.
pub(crate) async fn recent_days(
    replica: &Replica,
) -> Option<BTreeMap<String, BTreeMap<String, f64>>> {
    let rows = Selection::parse(None, None, Some("day")).ok()?.rows(replica).await;
    let figures = |row: &Value| {
        let named = COLUMNS
            .into_iter()
            .filter_map(|name| Some((name.to_owned(), row.get(name)?.as_f64()?)));
        Some((row.get("day")?.as_str()?.to_owned(), named.collect()))
    };
    (!rows.is_empty()).then(|| rows.iter().filter_map(figures).collect())
}

/// RFC 4180, with a header. Text that a spreadsheet would evaluate gets an apostrophe in front.
pub fn csv(rows: &[Value]) -> String {
    let has = |name: &&str| rows.first().is_none_or(|row| row.get(name).is_some());
    let columns: Vec<_> = COLUMNS.into_iter().filter(has).collect();
    let cell = |value: &Value| match value {
        Value::String(text) => {
            let text = text.replace(char::is_control, " ");
            // Where the separator is `;`, a spreadsheet starts a new cell there despite the quotes.
            let guarded = text.split(';').map(|part| {
                let is_formula =
                    part.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@']);
                format!("{}{}", if is_formula { "'" } else { "" }, part.replace('"', "\"\""))
            });
            format!("\"{}\"", guarded.collect::<Vec<_>>().join(";"))
        }
        // Without an exponent.
        Value::Number(number) if number.is_f64() => number.as_f64().unwrap_or(0.0).to_string(),
        other => printed(other).into_owned(),
    };
    let line = |row: &Value| {
        let cells: Vec<_> =
            columns.iter().map(|name| row.get(name).map(cell).unwrap_or_default()).collect();
        cells.join(",")
    };
    std::iter::once(columns.join(","))
        .chain(rows.iter().map(line))
        .map(|line| line + "\r\n")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_clients_choose_stay_text_in_a_spreadsheet() {
        let rows = ["=1+1", "\t@SUM(A1)", "a\",b\n", "a;-1", "gpt-4o"]
            .map(|model| json!({"model": model, "cost": 1e-7}));
        let lines = [
            "model,cost",
            "\"'=1+1\"",
            "\"' @SUM(A1)\"",
            "\"a\"\",b \"",
            "\"a;'-1\"",
            "\"gpt-4o\"",
        ];
        assert_eq!(csv(&rows).replace(",0.0000001", "").lines().collect::<Vec<_>>(), lines);
    }

    #[test]
    fn a_selection_names_its_mistake() {
        let selection = Selection::parse(None, Some("2026-03-01"), Some("team, day")).unwrap();
        assert_eq!(selection.dates(), ["2026-01-30", "2026-03-01"]);
        assert_eq!(selection.groups, [true, true, false, false]);
        assert!(matches!(Selection::parse(Some("1.2.2026"), None, None), Err(Error::Date(_))));
        assert!(matches!(
            Selection::parse(Some("2026-02-01"), Some("2026-01-01"), None),
            Err(Error::Range)
        ));
        assert!(matches!(Selection::parse(None, None, Some("cost")), Err(Error::Group(_))));
    }
}
