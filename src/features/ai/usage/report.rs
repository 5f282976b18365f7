//! Reads the stored totals: sums for a range of days, and CSV.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use pontoon_ai_formats::json::printed;
use pontoon_base::date;
use pontoon_cluster::Replica;
use pontoon_cluster::records::Kind;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{DAY_SECONDS, Row, Totals, today};
use crate::price::PARTS;

const DEFAULT_DAYS: u64 = 31;
const GROUPS: [&str; 8] =
    ["day", "team", "key", "model", "providerModel", "target", "tier", "unit"];
/// Of the CSV. New ones are appended, since spreadsheets refer to them by position.
const COLUMNS: [&str; 16] = [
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
    "estimatedRequests",
    "providerModel",
    "target",
    "tier",
    "unit",
    "amount",
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("`{0:.32}` is not a date such as 2026-01-31")]
    Date(String),
    #[error("`from` is later than `to`")]
    Range,
    #[error(
        "cannot group by `{0:.32}`: choose from day, team, key, model, providerModel, target, tier and unit"
    )]
    Group(String),
}

/// Which days to add up, and by what.
#[derive(Debug, Clone, Copy)]
pub struct Selection {
    first: u64,
    last: u64,
    /// For each of [`GROUPS`].
    groups: [bool; GROUPS.len()],
}

fn day_of(text: &str) -> Result<u64, Error> {
    let start = text.trim().parse::<Date>().and_then(|date| date.to_zoned_datetime(TimeZone::UTC));
    let seconds = start.map_err(|_invalid| Error::Date(text.to_owned()))?.timestamp().as_second();
    Ok(u64::try_from(seconds).unwrap_or(0) / DAY_SECONDS)
}

fn date_of(day: u64) -> String {
    date::utc(Duration::from_secs(day.saturating_mul(DAY_SECONDS))).date().to_string()
}

impl Selection {
    /// Both dates are included. `by` is a list with commas.
    pub fn parse(from: Option<&str>, to: Option<&str>, by: Option<&str>) -> Result<Self, Error> {
        let (from, to) = (from.map(day_of).transpose()?, to.map(day_of).transpose()?);
        let last = to.unwrap_or_else(|| today().max(from.unwrap_or(0)));
        let first = from.unwrap_or(last.saturating_sub(DEFAULT_DAYS - 1));
        let mut groups = GROUPS.map(|name| by.is_none() && name != "unit");
        for name in by.into_iter().flat_map(|by| by.split(',')).map(str::trim) {
            let group = groups.iter_mut().zip(GROUPS).find(|(_, column)| *column == name);
            *group.ok_or_else(|| Error::Group(name.to_owned()))?.0 = true;
        }
        if first > last { Err(Error::Range) } else { Ok(Self { first, last, groups }) }
    }

    /// The first and the last date.
    pub fn dates(self) -> [String; 2] {
        [self.first, self.last].map(date_of)
    }

    /// A record's units with their totals and amounts, if rows are grouped by unit; otherwise the whole record.
    fn parts(self, mut totals: Totals) -> Vec<(String, Totals, u64)> {
        let ([.., is_by_unit], units) = (self.groups, std::mem::take(&mut totals.units));
        if !is_by_unit || units.is_empty() {
            let tokens = totals.input.saturating_add(totals.output);
            return vec![(String::new(), totals, tokens)];
        }
        let parts = units.into_iter().map(|(unit, [amount, cost, unpriced, estimated])| {
            (unit.into_owned(), Totals { estimated, unpriced, cost, ..Totals::default() }, amount)
        });
        parts.collect()
    }

    /// One object for each group, sorted. They are added up off the core, since a year has many records.
    pub async fn rows(self, replica: &Replica) -> Vec<Value> {
        let records = replica.records();
        let rows = tokio::task::spawn_blocking(move || {
            let (first, mut sums) =
                (format!("{:06}/", self.first), BTreeMap::<_, (Totals, u64)>::new());
            let stored = records.table(Kind::AiUsage).records().iter_from(first.as_str());
            let stored = stored.filter_map(|(_, record)| {
                serde_json::from_slice::<(Row, Totals)>(&record.value).ok()
            });
            for (row, totals) in stored.take_while(|(row, _)| row.day <= self.last) {
                let day = date_of(row.day);
                for (unit, totals, amount) in self.parts(totals) {
                    let Row { team, key, model, provider_model, target, tier, .. } = &row;
                    let names: [&str; GROUPS.len()] =
                        [&day, team, key, model, provider_model, target, tier, &unit];
                    let names = GROUPS.into_iter().zip(names).zip(self.groups);
                    let kept = names.filter(|(_, is_kept)| *is_kept);
                    let group: Vec<_> = kept.map(|((by, name), _)| (by, name.to_owned())).collect();
                    let sum = sums.entry(group).or_default();
                    sum.0.add(&totals);
                    sum.1 = sum.1.saturating_add(amount);
                }
            }
            sums.iter()
                .map(|(group, (totals, amount))| json!(UsageRow::new(group, totals, *amount)))
                .collect()
        });
        rows.await.unwrap_or_default()
    }
}

/// The totals of one group. It has only the names that were grouped by. By unit, `amount` replaces requests and tokens.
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
    /// The model that ran.
    #[serde(skip_serializing_if = "Option::is_none")]
    provider_model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tier: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unit: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    amount: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    requests: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    input_tokens: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cached_tokens: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output_tokens: Option<u64>,
    /// Of what has a price.
    cost: f64,
    /// Calls with an amount that `cost` lacks.
    unpriced_requests: u64,
    /// Calls for which the provider's count never arrived.
    estimated_requests: u64,
}

impl UsageRow {
    fn new(group: &[(&str, String)], totals: &Totals, amount: u64) -> Self {
        let name =
            |column: &str| group.iter().find(|(it, _)| *it == column).map(|(_, name)| name.clone());
        let is_by_unit = name("unit").is_some();
        let of_calls = |figure| (!is_by_unit).then_some(figure);
        Self {
            day: name("day"),
            team: name("team"),
            key: name("key"),
            model: name("model"),
            provider_model: name("providerModel"),
            target: name("target"),
            tier: name("tier"),
            unit: name("unit"),
            amount: is_by_unit.then_some(amount),
            requests: of_calls(totals.calls),
            input_tokens: of_calls(totals.input),
            cached_tokens: of_calls(totals.cached),
            output_tokens: of_calls(totals.output),
            cost: totals.cost as f64 / PARTS,
            unpriced_requests: totals.unpriced,
            estimated_requests: totals.estimated,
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

/// Whether a row's cost is 0 only because prices are missing.
pub fn lacks_cost(row: &Value) -> bool {
    let is_positive = |name| row.get(name).and_then(Value::as_f64).is_some_and(|it| it > 0.0);
    is_positive("unpricedRequests") && !is_positive("cost")
}

/// RFC 4180, with a header. Text that a spreadsheet would evaluate gets an apostrophe in front.
pub fn csv(rows: &[Value]) -> String {
    let has = |name: &&str| rows.first().is_none_or(|row| row.get(name).is_some());
    let mut columns: Vec<_> = COLUMNS.into_iter().filter(has).collect();
    // Rows by unit have no established positions, and read like an invoice.
    if !has(&"requests") {
        columns.sort_by_key(|name| !GROUPS.contains(name) && *name != "amount");
    }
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
        let known = |name: &str| row.get(name).filter(|_| name != "cost" || !lacks_cost(row));
        let cells: Vec<_> = columns.iter().map(|name| known(name).map_or_default(cell)).collect();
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
        assert_eq!(selection.groups, [true, true, false, false, false, false, false, false]);
        assert!(matches!(Selection::parse(Some("1.2.2026"), None, None), Err(Error::Date(_))));
        assert!(matches!(
            Selection::parse(Some("2026-02-01"), Some("2026-01-01"), None),
            Err(Error::Range)
        ));
        assert!(matches!(Selection::parse(None, None, Some("cost")), Err(Error::Group(_))));
    }
}
