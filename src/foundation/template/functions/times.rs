//! Functions of moments and lengths of time.

use std::sync::Arc;

use pontoon_config::value::Duration;
use time::{OffsetDateTime, UtcOffset};

use super::layout;
use super::zones::{Shown, Zone};
use super::{Arguments, Value};
use crate::value::Record;

const SECOND: i64 = 1_000_000_000;

pub(super) fn call(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    let text = |place| arguments.text(place);
    let now = OffsetDateTime::UNIX_EPOCH + arguments.1.now;
    let value = match name {
        "now" => return in_zone(now, &Zone::named("Local")).map(Some),
        "toDate" | "mustToDate" => {
            let (layout, given) = (text(0)?, text(1)?);
            return match read(&layout, &given)? {
                None if name == "mustToDate" => {
                    Err(format!("`{given}` does not look like `{layout}`"))
                }
                None => nothing().map(Some),
                found => Ok(found),
            };
        }
        "dateModify" | "date_modify" | "mustDateModify" | "must_date_modify" => {
            let (at, zone) = moment(arguments.get(1)?)?;
            let length = nanoseconds(&text(0)?);
            if length.is_none() && name.starts_with("must") {
                return Err(format!("`{}` is not a duration", text(0)?));
            }
            let moved = at.checked_add(time::Duration::nanoseconds(length.unwrap_or(0)));
            return record(moved.ok_or("the year is out of range")?, &zone).map(Some);
        }
        "date" => written(&text(0)?, given(arguments.get(1)?, now)?, "Local")?,
        "dateInZone" | "date_in_zone" => {
            written(&text(0)?, given(arguments.get(1)?, now)?, &text(2)?)?
        }
        "htmlDate" => written("2006-01-02", given(arguments.get(0)?, now)?, "Local")?,
        "htmlDateInZone" => written("2006-01-02", given(arguments.get(0)?, now)?, &text(1)?)?,
        "unixEpoch" => moment(arguments.get(0)?)?.0.unix_timestamp().to_string(),
        "ago" => {
            let seconds = (now - given(arguments.get(0)?, now)?).as_seconds_f64().round();
            #[expect(clippy::cast_possible_truncation, reason = "years are below 10,000")]
            Duration::from_secs(seconds as i64).to_string()
        }
        "duration" => Duration::from_secs(match arguments.get(0)? {
            Value::Text(text) => text.parse().unwrap_or(0),
            Value::Long(seconds) => *seconds,
            _ => 0,
        })
        .to_string(),
        "durationRound" => rounded(match arguments.get(0)? {
            Value::Text(text) => nanoseconds(text).unwrap_or(0),
            Value::Long(nanoseconds) => *nanoseconds,
            value @ Value::Record(_) => {
                let since = now - given(value, now)?;
                i64::try_from(since.whole_nanoseconds()).unwrap_or(i64::MAX)
            }
            _ => 0,
        }),
        _ => return Ok(None),
    };
    Value::text(value).map(Some)
}

/// `Format`: a moment as text.
pub(super) fn format(value: &Value, layout: &str) -> Result<Value, String> {
    let (at, zone) = moment(value)?;
    Value::text(layout::write(layout, at, &zone))
}

/// Go's zero.
fn nothing() -> Result<Value, String> {
    let year = time::Date::from_ordinal_date(1, 1).map_err(|error| error.to_string())?;
    record(year.midnight().assume_utc(), "UTC")
}

/// A moment in UTC.
pub(super) fn in_utc(at: OffsetDateTime) -> Result<Value, String> {
    record(at.checked_to_offset(UtcOffset::UTC).ok_or("the year is out of range")?, "UTC")
}

fn moment(value: &Value) -> Result<(OffsetDateTime, String), String> {
    let moment = match value {
        Value::Record(record) => record.moment.clone(),
        _ => None,
    };
    moment.ok_or_else(|| format!("a {} is not a time", value.type_name()))
}

/// The moment that a value stands for: seconds since the epoch, or now.
fn given(value: &Value, now: OffsetDateTime) -> Result<OffsetDateTime, String> {
    match value {
        Value::Record(_) => moment(value).map(|(at, _)| at),
        Value::Int(second) | Value::Long(second) => {
            OffsetDateTime::from_unix_timestamp(*second).map_err(|error| error.to_string())
        }
        _ => Ok(now),
    }
}

fn shifted(at: OffsetDateTime, shown: &Shown) -> Result<OffsetDateTime, String> {
    let offset = UtcOffset::from_whole_seconds(shown.offset).map_err(|error| error.to_string())?;
    at.checked_to_offset(offset).ok_or_else(|| "the year is out of range".to_owned())
}

fn written(layout: &str, at: OffsetDateTime, zone: &str) -> Result<String, String> {
    let shown = Zone::named(zone).at(at.unix_timestamp());
    Ok(layout::write(layout, shifted(at, &shown)?, &shown.name))
}

fn in_zone(at: OffsetDateTime, zone: &Zone) -> Result<Value, String> {
    let shown = zone.at(at.unix_timestamp());
    record(shifted(at, &shown)?, &shown.name)
}

fn read(layout: &str, text: &str) -> Result<Option<Value>, String> {
    let Some(read) = layout::read(layout, text) else { return Ok(None) };
    let by_clock = read.at.assume_utc();
    let local = Zone::named("Local").by_clock(by_clock.unix_timestamp());
    let is_local = |name: &String| *name == local.name;
    let shown = match (read.offset, read.zone) {
        (Some(0), _) => Shown { offset: 0, name: "UTC".to_owned() },
        (Some(offset), _) if offset == local.offset => local,
        (Some(offset), zone) => Shown { offset, name: zone.unwrap_or_default() },
        (None, Some(name)) if !is_local(&name) => Shown { offset: 0, name },
        (None, _) => local,
    };
    let offset = UtcOffset::from_whole_seconds(shown.offset).map_err(|error| error.to_string())?;
    record(read.at.assume_offset(offset), &shown.name).map(Some)
}

fn record(at: OffsetDateTime, zone: &str) -> Result<Value, String> {
    let number = |number: i64| Value::Int(number);
    let unix = at.unix_timestamp();
    Ok(Value::Record(Arc::new(Record {
        type_name: "time.Time",
        shown: layout::write("2006-01-02 15:04:05.999999999 -0700 MST", at, zone),
        json: layout::write("2006-01-02T15:04:05.999999999Z07:00", at, zone),
        fields: vec![
            ("Year", number(at.year().into())),
            ("Month", Value::text(at.month().to_string())?),
            ("Day", number(at.day().into())),
            ("Weekday", Value::text(at.weekday().to_string())?),
            ("YearDay", number(at.ordinal().into())),
            ("Hour", number(at.hour().into())),
            ("Minute", number(at.minute().into())),
            ("Second", number(at.second().into())),
            ("Nanosecond", number(at.nanosecond().into())),
            ("Unix", Value::Long(unix)),
            ("UnixMilli", Value::Long(unix.saturating_mul(1000) + i64::from(at.millisecond()))),
        ],
        moment: Some((at, zone.to_owned())),
    })))
}

/// A length in Go's notation; a number without unit is none.
fn nanoseconds(text: &str) -> Option<i64> {
    let has_unit = text == "0" || text.ends_with(|letter: char| letter.is_alphabetic());
    text.parse::<Duration>().ok().filter(|_| has_unit).map(Duration::as_nanos)
}

/// In the largest unit of which there is more than one.
fn rounded(nanoseconds: i64) -> String {
    let hour = 3600 * SECOND;
    let units = [
        (365 * 24 * hour, "y"),
        (30 * 24 * hour, "mo"),
        (24 * hour, "d"),
        (hour, "h"),
        (60 * SECOND, "m"),
        (SECOND, "s"),
    ];
    let size = nanoseconds.saturating_abs();
    let unit = units.into_iter().find(|(length, _)| size > *length);
    unit.map_or_else(|| "0s".to_owned(), |(length, name)| format!("{}{name}", size / length))
}
