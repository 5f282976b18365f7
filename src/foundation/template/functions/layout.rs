//! Go's layouts of moments, in which `2006-01-02 15:04:05` stands for what is written or read.

use std::fmt::Write as _;

use time::{Date, Month, OffsetDateTime, PrimitiveDateTime, Time, Weekday};

/// What a part of a layout stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Year,
    ShortYear,
    MonthName,
    ShortMonthName,
    Month,
    WeekdayName,
    ShortWeekdayName,
    Day,
    YearDay,
    Hour,
    HalfDayHour,
    Minute,
    Second,
    /// `PM` or `pm`.
    Half {
        capitals: bool,
    },
    ZoneName,
    /// `-0700`: how far a zone is from UTC; with `utc`, that is a `Z`.
    Offset {
        utc: bool,
        colons: bool,
        fields: usize,
    },
    /// Behind the point. With `always`, with zeros at its end.
    Fraction {
        digits: usize,
        always: bool,
    },
}

/// What parts look like, and with what they are filled up to their width. Of two that fit, the first one counts.
const PARTS: &[(&str, Part, Option<char>)] = &[
    ("2006", Part::Year, Some('0')),
    ("06", Part::ShortYear, Some('0')),
    ("January", Part::MonthName, None),
    ("Jan", Part::ShortMonthName, None),
    ("01", Part::Month, Some('0')),
    ("Monday", Part::WeekdayName, None),
    ("Mon", Part::ShortWeekdayName, None),
    ("MST", Part::ZoneName, None),
    ("002", Part::YearDay, Some('0')),
    ("__2", Part::YearDay, Some(' ')),
    ("02", Part::Day, Some('0')),
    ("_2", Part::Day, Some(' ')),
    ("03", Part::HalfDayHour, Some('0')),
    ("04", Part::Minute, Some('0')),
    ("05", Part::Second, Some('0')),
    ("15", Part::Hour, Some('0')),
    ("1", Part::Month, None),
    ("2", Part::Day, None),
    ("3", Part::HalfDayHour, None),
    ("4", Part::Minute, None),
    ("5", Part::Second, None),
    ("PM", Part::Half { capitals: true }, None),
    ("pm", Part::Half { capitals: false }, None),
    ("-070000", Part::Offset { utc: false, colons: false, fields: 3 }, None),
    ("-07:00:00", Part::Offset { utc: false, colons: true, fields: 3 }, None),
    ("-0700", Part::Offset { utc: false, colons: false, fields: 2 }, None),
    ("-07:00", Part::Offset { utc: false, colons: true, fields: 2 }, None),
    ("-07", Part::Offset { utc: false, colons: false, fields: 1 }, None),
    ("Z070000", Part::Offset { utc: true, colons: false, fields: 3 }, None),
    ("Z07:00:00", Part::Offset { utc: true, colons: true, fields: 3 }, None),
    ("Z0700", Part::Offset { utc: true, colons: false, fields: 2 }, None),
    ("Z07:00", Part::Offset { utc: true, colons: true, fields: 2 }, None),
    ("Z07", Part::Offset { utc: true, colons: false, fields: 1 }, None),
];

/// A part, with the text that stands before it, its own, and what follows.
struct Next<'a> {
    before: &'a str,
    part: Part,
    text: &'a str,
    fill: Option<char>,
    behind: &'a str,
}

fn next(layout: &str) -> Option<Next<'_>> {
    layout.char_indices().find_map(|(place, letter)| {
        let (before, rest) = layout.split_at_checked(place)?;
        if matches!(letter, '.' | ',') {
            let digit = rest.chars().nth(1).filter(|digit| matches!(digit, '0' | '9'))?;
            let digits = rest.chars().skip(1).take_while(|next| *next == digit).count();
            let (text, behind) = rest.split_at_checked(1 + digits)?;
            let part = Part::Fraction { digits, always: digit == '0' };
            let ends = !behind.starts_with(|next: char| next.is_ascii_digit());
            return ends.then_some(Next { before, part, text, fill: None, behind });
        }
        PARTS.iter().find_map(|&(look, part, fill)| {
            let behind = rest.strip_prefix(look)?;
            let is_word = matches!(look, "Jan" | "Mon")
                && behind.starts_with(|next: char| next.is_ascii_lowercase());
            // `_2006` is a year behind a line.
            let is_year = look == "_2" && behind.starts_with("006");
            let text = rest.get(..look.len())?;
            (!is_word && !is_year).then_some(Next { before, part, text, fill, behind })
        })
    })
}

/// Writes a moment of a zone with this name, which may be empty.
pub(super) fn write(layout: &str, at: OffsetDateTime, zone: &str) -> String {
    let mut out = String::new();
    let mut rest = layout;
    while let Some(Next { before, part, text, fill, behind }) = next(rest) {
        out.push_str(before);
        rest = behind;
        let number = match part {
            Part::Year => at.year().unsigned_abs(),
            Part::ShortYear => at.year().rem_euclid(100).unsigned_abs(),
            Part::Month => u8::from(at.month()).into(),
            Part::Day => at.day().into(),
            Part::YearDay => at.ordinal().into(),
            Part::Hour => at.hour().into(),
            Part::HalfDayHour => u32::from(at.hour() + 11) % 12 + 1,
            Part::Minute => at.minute().into(),
            Part::Second => at.second().into(),
            _ => {
                out.push_str(&word(part, text, at, zone));
                continue;
            }
        };
        let width = if fill.is_some() { text.len() } else { 0 };
        let written = match fill {
            Some(' ') => write!(out, "{number:width$}"),
            _ => write!(out, "{number:0width$}"),
        };
        written.expect("writing to a string does not fail");
    }
    out + rest
}

/// Parts that are no plain number.
fn word(part: Part, text: &str, at: OffsetDateTime, zone: &str) -> String {
    let short = |name: String| name.get(..3).unwrap_or(&name).to_owned();
    match part {
        Part::MonthName => at.month().to_string(),
        Part::ShortMonthName => short(at.month().to_string()),
        Part::WeekdayName => at.weekday().to_string(),
        Part::ShortWeekdayName => short(at.weekday().to_string()),
        Part::Half { capitals } => {
            let half = if at.hour() < 12 { "AM" } else { "PM" };
            if capitals { half.to_owned() } else { half.to_lowercase() }
        }
        Part::Offset { utc: true, .. } if at.offset().is_utc() => "Z".to_owned(),
        Part::Offset { colons, fields, .. } => {
            let (hours, minutes, seconds) = at.offset().as_hms();
            let sign = if at.offset().is_negative() { '-' } else { '+' };
            let numbers = [hours, minutes, seconds].into_iter().take(fields);
            let numbers: Vec<String> =
                numbers.map(|number| format!("{:02}", number.unsigned_abs())).collect();
            format!("{sign}{}", numbers.join(if colons { ":" } else { "" }))
        }
        Part::ZoneName if zone.is_empty() => {
            word(Part::Offset { utc: false, colons: false, fields: 2 }, text, at, zone)
        }
        Part::ZoneName => zone.to_owned(),
        Part::Fraction { digits, always } => {
            let all = format!("{:09}", at.nanosecond());
            let more = "0".repeat(digits.saturating_sub(all.len()));
            let kept = all.get(..digits).unwrap_or(&all).to_owned() + &more;
            let kept = if always { &kept } else { kept.trim_end_matches('0') };
            let point = text.get(..1).unwrap_or_default();
            if kept.is_empty() { String::new() } else { format!("{point}{kept}") }
        }
        _ => String::new(),
    }
}

/// What was read: a moment by the clock, and how far its zone is from UTC, or what it is called.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) at: PrimitiveDateTime,
    pub(super) offset: Option<i32>,
    pub(super) zone: Option<String>,
}

/// The numbers of a moment as they are found.
#[derive(Default)]
struct Found {
    year: i32,
    month: Option<u8>,
    day: Option<u8>,
    ordinal: Option<u16>,
    hour: u8,
    minute: u8,
    second: u8,
    nanosecond: u32,
    afternoon: Option<bool>,
}

/// Reads a moment; `None` if the text does not look like the layout, or there is no such day.
pub(super) fn read(layout: &str, text: &str) -> Option<Read> {
    let mut found = Found::default();
    let (mut offset, mut zone) = (None, None);
    let (mut rest, mut left) = (layout, text);
    while let Some(next) = next(rest) {
        left = left.strip_prefix(next.before)?;
        rest = next.behind;
        match next.part {
            Part::Offset { utc, colons, fields } => {
                let (read, behind) = offset_of(left, utc, colons, fields)?;
                (offset, left) = (Some(read), behind);
            }
            Part::ZoneName => {
                let end = left.find(|letter: char| !letter.is_ascii_uppercase());
                let (name, behind) = left.split_at_checked(end.unwrap_or(left.len()))?;
                if !(3..=5).contains(&name.len()) {
                    return None;
                }
                (zone, left) = (Some(name.to_owned()), behind);
            }
            _ => left = found.take(&next, left)?,
        }
    }
    if left != rest {
        return None;
    }
    Some(Read { at: found.moment()?, offset, zone })
}

impl Found {
    /// Takes a part from the beginning of `text`, and gives what is left.
    fn take<'a>(&mut self, next: &Next<'_>, text: &'a str) -> Option<&'a str> {
        let text = if next.fill == Some(' ') { text.trim_start_matches(' ') } else { text };
        let behind;
        match next.part {
            Part::MonthName | Part::ShortMonthName => {
                let (month, rest) = named(text, &months(next.part == Part::ShortMonthName))?;
                (self.month, behind) = (Some(month + 1), rest);
            }
            Part::WeekdayName | Part::ShortWeekdayName => {
                (_, behind) = named(text, &weekdays(next.part == Part::ShortWeekdayName))?;
            }
            Part::Half { capitals } => {
                let names = if capitals { ["AM", "PM"] } else { ["am", "pm"] };
                let place = names.iter().position(|name| text.starts_with(name))?;
                (self.afternoon, behind) = (Some(place == 1), text.get(2..)?);
            }
            Part::Fraction { digits, always } => {
                let point = text.strip_prefix(['.', ',']);
                behind = match point.and_then(|digits| self.fraction(digits)) {
                    Some(rest) if !always || text.len() - rest.len() == digits + 1 => rest,
                    None if !always => text,
                    _ => return None,
                };
            }
            _ => {
                let rest = self.number(next, text)?;
                // A fraction may follow the seconds that the layout does not have.
                let follows = self::next(next.behind).is_some_and(|next| {
                    next.before.is_empty() && matches!(next.part, Part::Fraction { .. })
                });
                let point = rest.strip_prefix(['.', ',']);
                let point = point.filter(|_| next.part == Part::Second && !follows);
                behind = point.and_then(|digits| self.fraction(digits)).unwrap_or(rest);
            }
        }
        Some(behind)
    }

    /// Reads a part that is a number.
    fn number<'a>(&mut self, next: &Next<'_>, text: &'a str) -> Option<&'a str> {
        let (least, most, highest) = match next.part {
            Part::Year => (4, 4, 9999),
            Part::ShortYear => (2, 2, 99),
            Part::YearDay => (if next.fill == Some('0') { 3 } else { 1 }, 3, 366),
            Part::Month | Part::HalfDayHour => (0, 2, 12),
            Part::Day => (1, 2, 31),
            Part::Hour => (1, 2, 23),
            _ => (0, 2, 59),
        };
        let least = if least > 0 { least } else { next.text.len() };
        let digits = text.bytes().take(most).take_while(u8::is_ascii_digit).count();
        let (digits, behind) = text.split_at_checked(digits)?;
        let number = digits.parse::<u16>().ok().filter(|number| *number <= highest)?;
        (digits.len() >= least).then_some(())?;
        let small = u8::try_from(number).unwrap_or(u8::MAX);
        match next.part {
            Part::Year => self.year = number.into(),
            Part::ShortYear => {
                self.year = i32::from(number) + if number >= 69 { 1900 } else { 2000 }
            }
            Part::YearDay => self.ordinal = Some(number),
            Part::Month => self.month = Some(small),
            Part::Day => self.day = Some(small),
            Part::Hour | Part::HalfDayHour => self.hour = small,
            Part::Minute => self.minute = small,
            _ => self.second = small,
        }
        Some(behind)
    }

    fn fraction<'a>(&mut self, text: &'a str) -> Option<&'a str> {
        let end = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
        let (digits, behind) =
            text.split_at_checked(end).filter(|(digits, _)| !digits.is_empty())?;
        self.nanosecond = format!("{digits:0<9}").get(..9)?.parse().ok()?;
        Some(behind)
    }

    fn moment(self) -> Option<PrimitiveDateTime> {
        let date = if let Some(day) = self.ordinal {
            Date::from_ordinal_date(self.year, day).ok()?
        } else {
            let month = Month::try_from(self.month.unwrap_or(1)).ok()?;
            Date::from_calendar_date(self.year, month, self.day.unwrap_or(1)).ok()?
        };
        let hour = match self.afternoon {
            Some(true) if self.hour < 12 => self.hour + 12,
            Some(false) if self.hour == 12 => 0,
            _ => self.hour,
        };
        let time = Time::from_hms_nano(hour, self.minute, self.second, self.nanosecond).ok()?;
        Some(PrimitiveDateTime::new(date, time))
    }
}

/// Which of some names a text begins with, in any case, and what follows.
fn named<'a>(text: &'a str, names: &[String]) -> Option<(u8, &'a str)> {
    let fits = |name: &String| {
        text.get(..name.len()).is_some_and(|start| start.eq_ignore_ascii_case(name))
    };
    let place = names.iter().position(fits)?;
    Some((u8::try_from(place).ok()?, text.get(names.get(place)?.len()..)?))
}

fn months(short: bool) -> Vec<String> {
    let all = (1..=12).filter_map(|number| Month::try_from(number).ok());
    all.map(|month| shortened(month.to_string(), short)).collect()
}

fn weekdays(short: bool) -> Vec<String> {
    (0..7).map(|number| shortened(Weekday::Sunday.nth_next(number).to_string(), short)).collect()
}

fn shortened(mut name: String, short: bool) -> String {
    if short {
        name.truncate(3);
    }
    name
}

/// Seconds to the east of UTC, and what follows.
fn offset_of(text: &str, utc: bool, colons: bool, fields: usize) -> Option<(i32, &str)> {
    if let Some(behind) = text.strip_prefix('Z').filter(|_| utc) {
        return Some((0, behind));
    }
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut rest = text.strip_prefix(['+', '-'])?;
    let mut seconds = 0;
    for (field, unit) in [3600, 60, 1].into_iter().enumerate().take(fields) {
        if colons && field > 0 {
            rest = rest.strip_prefix(':')?;
        }
        let (digits, behind) = rest.split_at_checked(2)?;
        digits.bytes().all(|digit| digit.is_ascii_digit()).then_some(())?;
        seconds += digits.parse::<i32>().ok()? * unit;
        rest = behind;
    }
    Some((sign * seconds, rest))
}
