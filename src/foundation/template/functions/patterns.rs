//! Functions of regular expressions.

use pontoon_config::quote::literal;
use regex::{NoExpand, Regex, RegexBuilder};

use super::{Arguments, Value};
use crate::value::{MEMBERS_MAX, TEXT_BYTES_MAX, string_too_long};

/// Compiled size of an expression.
const REGEX_BYTES_MAX: usize = 1 << 20;

pub(super) fn call(name: &str, arguments: &Arguments<'_>) -> Result<Option<Value>, String> {
    let text = |place| arguments.text(place);
    let value = match name {
        "regexMatch" | "mustRegexMatch" => {
            let (regex, text) = (regex(&text(0)?), text(1)?);
            let is_silent = name == "regexMatch";
            return match regex {
                Err(_invalid) if is_silent => Ok(Some(false.into())),
                regex => Ok(Some(regex?.is_match(&text).into())),
            };
        }
        "regexFind" => {
            let found = text(1)?;
            regex(&text(0)?)?.find(&found).map_or_default(|found| found.as_str().to_owned())
        }
        "regexReplaceAll" => regex_replaced(&regex(&text(0)?)?, &text(1)?, &text(2)?)?,
        "regexFindAll" => {
            let (whole, regex) = (text(1)?, regex(&text(0)?)?);
            let count = usize::try_from(arguments.int(2)?).unwrap_or(usize::MAX);
            let found = regex.find_iter(&whole).take(count);
            return Value::texts(found.map(|found| found.as_str())).map(Some);
        }
        "regexReplaceAllLiteral" => {
            let (regex, whole, new) = (regex(&text(0)?)?, text(1)?, text(2)?);
            let growth = regex.find_iter(&whole).count().saturating_mul(new.len());
            if growth.saturating_add(whole.len()) > TEXT_BYTES_MAX {
                return Err(string_too_long());
            }
            regex.replace_all(&whole, NoExpand(&new)).into_owned()
        }
        "regexQuoteMeta" => literal(&text(0)?),
        "regexSplit" => {
            let (whole, regex, count) = (text(1)?, regex(&text(0)?)?, arguments.int(2)?);
            return Value::texts(regex_parts(&regex, &whole, count)).map(Some);
        }
        _ => return Ok(None),
    };
    Value::text(value).map(Some)
}

/// Compiles an expression. One that would take much memory is refused.
pub(super) fn regex(pattern: &str) -> Result<Regex, String> {
    RegexBuilder::new(pattern)
        .size_limit(REGEX_BYTES_MAX)
        .build()
        .map_err(|error| error.to_string())
}

/// What stands between matches; at most `count` parts, if that is not negative.
fn regex_parts<'a>(regex: &Regex, text: &'a str, count: i64) -> Vec<&'a str> {
    let most = usize::try_from(count).unwrap_or(usize::MAX);
    if most == 0 || text.is_empty() {
        return if most == 0 { Vec::new() } else { vec![text] };
    }
    let (mut parts, mut begin, mut end) = (Vec::new(), 0, 0);
    for found in regex.find_iter(text).take(MEMBERS_MAX + 1) {
        if parts.len() + 1 >= most {
            break;
        }
        end = found.start();
        // Nothing stands before the first letter.
        if found.end() > 0 {
            parts.extend(text.get(begin..end));
        }
        begin = found.end();
    }
    if end < text.len() {
        parts.extend(text.get(begin..));
    }
    parts
}

fn regex_replaced(regex: &Regex, text: &str, new: &str) -> Result<String, String> {
    let mut out = String::new();
    let mut copied = 0;
    for found in regex.captures_iter(text) {
        let Some(whole) = found.get(0) else { continue };
        out.push_str(text.get(copied..whole.start()).unwrap_or_default());
        // What a group has found can be put in many times.
        if new.len().saturating_mul(1 + whole.len()).saturating_add(out.len()) > 8 * TEXT_BYTES_MAX
        {
            return Err(string_too_long());
        }
        found.expand(new, &mut out);
        copied = whole.end();
    }
    out.push_str(text.get(copied..).unwrap_or_default());
    Ok(out)
}
