//! How Go prints: `print`, `printf`, `quote`, and texts for HTML, JavaScript and URLs.

use std::fmt::Write as _;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pontoon_base::hex;
use pontoon_config::quote::{escaped, is_seen, quoted};

use super::{Arguments, Value, shown};
use crate::value::{TEXT_BYTES_MAX, float, string_too_long};

/// Widest that a value is made.
const WIDTH_MAX: usize = 1_000_000;
/// Most digits behind the point.
const DIGITS_MAX: usize = 1000;

/// What stands for itself in a query.
const QUERY: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');

pub(super) fn call(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    let value = match name {
        "print" => printed(arguments.0)?,
        "println" => {
            let texts = arguments.0.iter().map(Value::shown).collect::<Result<Vec<_>, _>>()?;
            texts.join(" ") + "\n"
        }
        "printf" => formatted(&arguments.text(0)?, arguments.0.get(1..).unwrap_or_default())?,
        "quote" => each(arguments, quoted)?,
        "squote" => each(arguments, |text| format!("'{text}'"))?,
        "cat" => each(arguments, ToOwned::to_owned)?,
        "html" => pontoon_base::html::escape(&given(arguments.0)?),
        "js" => js(&given(arguments.0)?),
        "urlquery" => {
            let text = given(arguments.0)?;
            utf8_percent_encode(&text, QUERY).to_string().replace(' ', "+")
        }
        _ => return Ok(None),
    };
    Value::text(value).map(Some)
}

fn each(arguments: &Arguments<'_>, change: fn(&str) -> String) -> Result<String, String> {
    let present = arguments.0.iter().filter(|value| !matches!(value, Value::Nil));
    let texts = present.map(|value| shown(value).map(|text| change(&text)));
    Ok(texts.collect::<Result<Vec<_>, _>>()?.join(" "))
}

/// As Go's `Sprint`: spaces only between two that are not texts.
fn printed(values: &[Value]) -> Result<String, String> {
    let mut out = String::new();
    let mut before_was_text = true;
    for value in values {
        let is_text = matches!(value, Value::Text(_));
        if !is_text && !before_was_text {
            out.push(' ');
        }
        value.print(&mut out, TEXT_BYTES_MAX)?;
        before_was_text = is_text;
    }
    Ok(out)
}

/// A value within another text, where nothing has another name.
fn given(values: &[Value]) -> Result<String, String> {
    match values {
        [Value::Nil] => Ok("<no value>".to_owned()),
        _ => printed(values),
    }
}

fn js(text: &str) -> String {
    let mut out = String::new();
    for letter in text.chars() {
        match letter {
            '\\' | '\'' | '"' => out.extend(['\\', letter]),
            _ if matches!(letter, '<' | '>' | '&' | '=') || !is_seen(letter) => {
                write!(out, "\\u{:04X}", u32::from(letter))
                    .expect("writing to a string does not fail");
            }
            _ => out.push(letter),
        }
    }
    out
}

/// What stands between `%` and the letter that says how a value is written.
#[derive(Debug, Default, Clone, Copy)]
struct Flags {
    left: bool,
    plus: bool,
    sharp: bool,
    space: bool,
    zero: bool,
    width: usize,
    digits: Option<usize>,
}

impl Flags {
    /// Fills up to the width.
    fn pad(self, text: &str, out: &mut String) {
        let missing = self.width.saturating_sub(text.chars().count());
        if self.left {
            out.push_str(text);
            out.extend(std::iter::repeat_n(' ', missing));
        } else if self.zero {
            let (sign, rest) = text.split_at(usize::from(text.starts_with(['-', '+', ' '])));
            out.push_str(sign);
            out.extend(std::iter::repeat_n('0', missing));
            out.push_str(rest);
        } else {
            out.extend(std::iter::repeat_n(' ', missing));
            out.push_str(text);
        }
    }

    fn sign(self, is_negative: bool) -> &'static str {
        match (is_negative, self.plus, self.space) {
            (true, ..) => "-",
            (_, true, _) => "+",
            (_, _, true) => " ",
            _ => "",
        }
    }
}

/// As Go's `Sprintf`. Mistakes stand in the text, as there: `%!d(string=a)`.
fn formatted(format: &str, values: &[Value]) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = format;
    let mut next = 0;
    let mut in_order = true;
    while let Some((before, behind)) = rest.split_once('%') {
        out.push_str(before);
        let mut reader = Reader { rest: behind, next, values, in_order };
        let flags = reader.flags();
        let Some(verb) = reader.letter() else {
            out.push_str("%!(NOVERB)");
            rest = "";
            break;
        };
        let is_known = reader.next <= values.len();
        (rest, next, in_order) = (reader.rest, reader.next, reader.in_order);
        if verb == '%' {
            out.push('%');
        } else if let Some(value) = values.get(next) {
            next += 1;
            put(verb, flags, value, &mut out)?;
        } else {
            let wrong = if is_known { "MISSING" } else { "BADINDEX" };
            write!(out, "%!{verb}({wrong})").expect("writing to a string does not fail");
        }
        if out.len() > TEXT_BYTES_MAX {
            return Err(string_too_long());
        }
    }
    out.push_str(rest);
    if in_order && let Some(extra @ [_, ..]) = values.get(next..) {
        let told = extra.iter().map(|value| match value {
            Value::Nil => Ok("<nil>".to_owned()),
            _ => Ok(format!("{}={}", value.type_name(), value.shown()?)),
        });
        let told = told.collect::<Result<Vec<_>, String>>()?.join(", ");
        write!(out, "%!(EXTRA {told})").expect("writing to a string does not fail");
    }
    Ok(out)
}

/// Reads what stands behind a `%`.
struct Reader<'a> {
    rest: &'a str,
    /// The value whose turn it is.
    next: usize,
    values: &'a [Value],
    /// No value was taken by its number.
    in_order: bool,
}

impl Reader<'_> {
    fn letter(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = self.rest.get(letter.len_utf8()..).unwrap_or_default();
        Some(letter)
    }

    fn flags(&mut self) -> Flags {
        let mut flags = Flags::default();
        while let Some(sign @ ('-' | '+' | '#' | ' ' | '0')) = self.rest.chars().next() {
            match sign {
                '-' => flags.left = true,
                '+' => flags.plus = true,
                '#' => flags.sharp = true,
                ' ' => flags.space = true,
                _ => flags.zero = true,
            }
            self.letter();
        }
        self.choice();
        flags.width = self.number().unwrap_or(0).min(WIDTH_MAX);
        if let Some(behind) = self.rest.strip_prefix('.') {
            self.rest = behind;
            self.choice();
            flags.digits = Some(self.number().unwrap_or(0).min(DIGITS_MAX));
        }
        self.choice();
        flags
    }

    /// `[2]`: the number of the value that is meant.
    fn choice(&mut self) {
        if let Some((number, behind)) =
            self.rest.strip_prefix('[').and_then(|rest| rest.split_once(']'))
            && let Ok(number @ 1..) = number.parse::<usize>()
        {
            (self.rest, self.next, self.in_order) = (behind, number - 1, false);
        }
    }

    /// Digits, or `*` for the next value.
    fn number(&mut self) -> Option<usize> {
        if let Some(behind) = self.rest.strip_prefix('*') {
            self.rest = behind;
            let value = self.values.get(self.next)?;
            self.next += 1;
            return usize::try_from(super::int(value)).ok();
        }
        let end = self.rest.find(|letter: char| !letter.is_ascii_digit());
        let (digits, behind) = self.rest.split_at_checked(end.unwrap_or(self.rest.len()))?;
        self.rest = behind;
        if digits.is_empty() { None } else { Some(digits.parse().unwrap_or(WIDTH_MAX)) }
    }
}

/// Writes a value; lists and maps with the same for each member.
fn put(verb: char, flags: Flags, value: &Value, out: &mut String) -> Result<(), String> {
    // There it asks for names of fields.
    let flags = Flags { plus: flags.plus && verb != 'v', ..flags };
    let text = match (verb, value) {
        ('T', _) => value.type_name().to_owned(),
        ('v', Value::Nil) => "<nil>".to_owned(),
        (_, Value::List(list)) => {
            out.push('[');
            for (number, member) in list.members.iter().enumerate() {
                if number > 0 {
                    out.push(' ');
                }
                put(verb, flags, member, out)?;
            }
            out.push(']');
            return Ok(());
        }
        (_, Value::Map(map)) => {
            out.push_str("map[");
            for (number, (name, member)) in map.members.iter().enumerate() {
                if number > 0 {
                    out.push(' ');
                }
                put(verb, flags, &Value::text(name)?, out)?;
                out.push(':');
                put(verb, flags, member, out)?;
            }
            out.push(']');
            return Ok(());
        }
        ('v' | 't', Value::Bool(value)) => value.to_string(),
        (_, Value::Int(number) | Value::Long(number)) => match whole(verb, flags, *number) {
            Some(text) => text,
            None => return wrong(verb, value, out),
        },
        (_, Value::Float(number)) => match fraction(verb, flags, *number) {
            Some(text) => text,
            None => return wrong(verb, value, out),
        },
        (_, Value::Text(_) | Value::Record(_)) => {
            let text = value.shown()?;
            let cut = flags.digits.map(|digits| text.chars().take(digits).collect());
            let text = cut.unwrap_or(text);
            match verb {
                'v' if flags.sharp => quoted(&text),
                's' | 'v' => text,
                'q' if flags.sharp && !text.contains('`') => format!("`{text}`"),
                'q' => quoted(&text),
                'x' => hex::lower(text.as_bytes()),
                'X' => hex::lower(text.as_bytes()).to_uppercase(),
                _ => return wrong(verb, value, out),
            }
        }
        _ => return wrong(verb, value, out),
    };
    flags.pad(&text, out);
    if out.len() > TEXT_BYTES_MAX {
        return Err(string_too_long());
    }
    Ok(())
}

fn wrong(verb: char, value: &Value, out: &mut String) -> Result<(), String> {
    let written = match value {
        Value::Nil => write!(out, "%!{verb}(<nil>)"),
        _ => write!(out, "%!{verb}({}={})", value.type_name(), value.shown()?),
    };
    written.expect("writing to a string does not fail");
    Ok(())
}

fn whole(verb: char, flags: Flags, number: i64) -> Option<String> {
    let size = number.unsigned_abs();
    let (prefix, digits) = match verb {
        'd' | 'v' => ("", size.to_string()),
        'b' => ("0b", format!("{size:b}")),
        'o' => ("0", format!("{size:o}")),
        'O' => return Some(format!("{}0o{size:o}", flags.sign(number < 0))),
        'x' => ("0x", format!("{size:x}")),
        'X' => ("0X", format!("{size:X}")),
        'c' | 'q' | 'U' => {
            let letter = u32::try_from(number).ok().and_then(char::from_u32).unwrap_or('\u{fffd}');
            let mut text = String::from('\'');
            escaped(letter, '\'', &mut text);
            return Some(match verb {
                'c' => letter.to_string(),
                'U' => format!("U+{:04X}", u32::from(letter)),
                _ => text + "'",
            });
        }
        _ => return None,
    };
    let zeros = flags.digits.unwrap_or(0).saturating_sub(digits.len());
    let prefix = if flags.sharp { prefix } else { "" };
    Some(format!("{}{prefix}{}{digits}", flags.sign(number < 0), "0".repeat(zeros)))
}

fn fraction(verb: char, flags: Flags, number: f64) -> Option<String> {
    let size = number.abs();
    let digits = flags.digits.unwrap_or(6);
    // Two digits of the exponent at least, and its sign.
    let with_exponent = |text: String| {
        let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
        let exponent: i32 = exponent.parse().unwrap_or(0);
        let sign = if exponent < 0 { '-' } else { '+' };
        format!("{digits}e{sign}{:02}", exponent.abs())
    };
    let text = match verb {
        'f' | 'F' => format!("{size:.digits$}"),
        'e' | 'E' => with_exponent(format!("{size:.digits$e}")),
        'g' | 'G' | 'v' => match flags.digits {
            None => float(size, -4..6),
            Some(digits) => {
                let rounded: f64 =
                    format!("{size:.*e}", digits.saturating_sub(1)).parse().unwrap_or(size);
                float(rounded, -4..i32::try_from(digits.max(1)).unwrap_or(21))
            }
        },
        _ => return None,
    };
    let text = if verb.is_uppercase() { text.to_uppercase() } else { text };
    Some(format!("{}{text}", flags.sign(number.is_sign_negative())))
}
