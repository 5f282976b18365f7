//! Versions (semver.org) and what is asked of them, for `semver` and `semverCompare`.

use std::cmp::Ordering;

use super::{Arguments, Value};
use crate::value::Record;

/// A version; its numbers may be missing at the end, and `v` may stand before it.
#[derive(Debug, Clone)]
struct Version {
    numbers: [u64; 3],
    /// Behind `-`: it comes before the release.
    before: String,
    /// Behind `+`: it does not count.
    build: String,
}

pub(super) fn call(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    Ok(Some(match name {
        "semver" => {
            let text = arguments.text(0)?;
            Version::parse(&text)?.record(text)?
        }
        "semverCompare" => {
            let (wanted, version) = (arguments.text(0)?, arguments.text(1)?);
            let alternatives = wanted.split("||").map(conditions).collect::<Result<Vec<_>, _>>()?;
            let version = Version::parse(&version)?;
            let holds = |all: &Vec<Condition>| all.iter().all(|one| one.is_met_by(&version));
            alternatives.iter().any(holds).into()
        }
        _ => return Ok(None),
    }))
}

/// `-1`, `0` or `1`: how two versions are in order.
pub(super) fn compared(one: &str, other: &str) -> Result<Value, String> {
    Ok(Value::Int(Version::parse(one)?.cmp(&Version::parse(other)?) as i64))
}

impl Version {
    fn parse(text: &str) -> Result<Self, String> {
        let invalid = || format!("`{text}` is not a version");
        let (rest, build) = cut(text.strip_prefix('v').unwrap_or(text), '+');
        let (rest, before) = cut(rest, '-');
        let mut numbers = [0; 3];
        let mut parts = rest.split('.');
        for (place, number) in numbers.iter_mut().enumerate() {
            match parts.next() {
                Some(part) if part.bytes().all(|digit| digit.is_ascii_digit()) => {
                    *number = part.parse().map_err(|_too_large| invalid())?;
                }
                None if place > 0 => {}
                _ => return Err(invalid()),
            }
        }
        let fits = |part: &str, is_build: bool| {
            let leads = part.len() > 1 && part.starts_with('0');
            let is_number = part.bytes().all(|digit| digit.is_ascii_digit());
            let inside = |letter: u8| letter.is_ascii_alphanumeric() || letter == b'-';
            !part.is_empty() && part.bytes().all(inside) && (is_build || !(leads && is_number))
        };
        let before_fits = before.is_none_or(|all| all.split('.').all(|part| fits(part, false)));
        let build_fits = build.is_none_or(|all| all.split('.').all(|part| fits(part, true)));
        if parts.next().is_some() || !before_fits || !build_fits {
            return Err(invalid());
        }
        let owned = |text: Option<&str>| text.unwrap_or_default().to_owned();
        Ok(Self { numbers, before: owned(before), build: owned(build) })
    }

    fn record(self, original: String) -> Result<Value, String> {
        let [major, minor, patch] = self.numbers;
        let mut shown = format!("{major}.{minor}.{patch}");
        for (sign, text) in [('-', &self.before), ('+', &self.build)] {
            if !text.is_empty() {
                shown.push(sign);
                shown.push_str(text);
            }
        }
        let number = |number: u64| Value::Long(i64::try_from(number).unwrap_or(i64::MAX));
        Ok(Value::Record(std::sync::Arc::new(Record {
            type_name: "*semver.Version",
            json: shown.clone(),
            fields: vec![
                ("Major", number(major)),
                ("Minor", number(minor)),
                ("Patch", number(patch)),
                ("Prerelease", Value::text(self.before)?),
                ("Metadata", Value::text(self.build)?),
                ("Original", Value::text(original)?),
                ("String", Value::text(&shown)?),
            ],
            shown,
            moment: None,
        })))
    }

    fn cmp(&self, other: &Self) -> Ordering {
        let before = || match (self.before.as_str(), other.before.as_str()) {
            ("", "") => Ordering::Equal,
            ("", _) => Ordering::Greater,
            (_, "") => Ordering::Less,
            (one, other) => {
                // Numbers come before words, and the shorter of two that begin alike.
                let key = |part: &str| part.parse::<u64>().map_err(|_word| part.to_owned());
                let order = |one: &str, other: &str| match (key(one), key(other)) {
                    (Ok(one), Ok(other)) => one.cmp(&other),
                    (Err(one), Err(other)) => one.cmp(&other),
                    (one, _) => {
                        if one.is_ok() {
                            Ordering::Less
                        } else {
                            Ordering::Greater
                        }
                    }
                };
                let parts = one.split('.').zip(other.split('.'));
                let differs =
                    parts.map(|(one, other)| order(one, other)).find(|order| order.is_ne());
                differs.unwrap_or_else(|| one.split('.').count().cmp(&other.split('.').count()))
            }
        };
        self.numbers.cmp(&other.numbers).then_with(before)
    }
}

fn cut(text: &str, sign: char) -> (&str, Option<&str>) {
    text.split_once(sign).map_or((text, None), |(text, behind)| (text, Some(behind)))
}

/// One thing that is asked of a version.
#[derive(Debug)]
struct Condition {
    sign: String,
    version: Version,
    /// How many numbers it has: the others may be any.
    given: usize,
}

/// Conditions that stand beside each other: `>=1.2, <2`, or `1.2 - 1.4`.
fn conditions(text: &str) -> Result<Vec<Condition>, String> {
    let invalid = || format!("improper constraint: `{text}`");
    if text.split(',').any(|part| part.trim().is_empty()) {
        return Err(invalid());
    }
    let spaced = text.replace(',', " ");
    let mut words: Vec<&str> = spaced.split_whitespace().collect();
    let mut found = Vec::new();
    while !words.is_empty() {
        if let [from, "-", to, ..] = words.as_slice() {
            found.push(Condition::parse(">=", from).ok_or_else(invalid)?);
            found.push(Condition::parse("<=", to).ok_or_else(invalid)?);
            words.drain(..3);
            continue;
        }
        let word = words.remove(0);
        let end = word.find(|letter: char| !"=!<>~^".contains(letter)).unwrap_or(word.len());
        let (sign, version) = word.split_at(end);
        // Blanks may stand behind a sign.
        let version =
            if version.is_empty() && !words.is_empty() { words.remove(0) } else { version };
        found.push(Condition::parse(sign, version).ok_or_else(invalid)?);
    }
    Ok(found)
}

impl Condition {
    fn parse(sign: &str, text: &str) -> Option<Self> {
        let known = ["", "=", "!=", ">", "<", ">=", "=>", "<=", "=<", "~", "~>", "^"];
        let text = text.strip_prefix('v').unwrap_or(text);
        let end = text.find(['-', '+']).unwrap_or(text.len());
        let (numbers, rest) = text.split_at_checked(end)?;
        let parts: Vec<&str> = numbers.split('.').collect();
        let is_any = |part: &&str| matches!(*part, "x" | "X" | "*");
        let given = parts.iter().position(is_any).unwrap_or(parts.len());
        let whole = parts.get(..given)?.join(".");
        let version = if given == 0 { format!("0{rest}") } else { whole + rest };
        let fits = known.contains(&sign) && parts.len() <= 3 && !text.is_empty();
        fits.then(|| Version::parse(&version).ok()).flatten().map(|version| Self {
            sign: sign.to_owned(),
            version,
            given,
        })
    }

    fn is_met_by(&self, version: &Version) -> bool {
        let ([major, minor, patch], wanted) = (version.numbers, &self.version);
        let [wanted_major, wanted_minor, wanted_patch] = wanted.numbers;
        let order = version.cmp(wanted);
        let is_whole = self.given == 3;
        // What comes before a release is meant only where such a version is named.
        let hidden = !version.before.is_empty() && wanted.before.is_empty();
        if hidden {
            return false;
        }
        match self.sign.as_str() {
            "" | "=" if is_whole => order.is_eq(),
            "" | "=" | "~" | "~>" => {
                let anything = wanted.numbers == [0; 3] && matches!(self.given, 0 | 3);
                order.is_ge()
                    && (anything
                        || major == wanted_major && (minor == wanted_minor || self.given == 1))
            }
            "!=" => match self.given {
                3 => order.is_ne(),
                2 => {
                    (major, minor) != (wanted_major, wanted_minor)
                        || version.before != wanted.before
                }
                1 => major != wanted_major,
                _ => (major, minor, patch) != (0, 0, 0),
            },
            ">" => match self.given {
                2 => (major, minor) > (wanted_major, wanted_minor),
                1 => major > wanted_major,
                _ => order.is_gt(),
            },
            "<" => order.is_lt(),
            ">=" | "=>" => order.is_ge(),
            "<=" | "=<" => match self.given {
                3 => order.is_le(),
                1 => major <= wanted_major,
                _ => (major, minor) <= (wanted_major, wanted_minor),
            },
            _ => {
                // `^`: the first number that is not 0 stays.
                let same = match (self.given, wanted_major, wanted_minor) {
                    (1, ..) | (_, 1.., _) => major == wanted_major,
                    (2, ..) | (_, _, 1..) => (major, minor) == (wanted_major, wanted_minor),
                    _ => (major, minor, patch) == (wanted_major, wanted_minor, wanted_patch),
                };
                order.is_ge() && same
            }
        }
    }
}
