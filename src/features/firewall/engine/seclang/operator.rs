//! Operators: what a rule asks of a value.

use std::{cmp::Ordering, ops::Range, sync::Arc};

use memchr::memmem;

use super::{number, template::Template, variable::Targets};
use crate::{
    Problem, injection,
    matcher::{Kind, Source},
    transform,
};

#[derive(Clone)]
pub(crate) struct Condition {
    pub(crate) targets: Targets,
    pub(crate) operator: Operator,
    pub(crate) is_negated: bool,
}

#[derive(Clone)]
pub(crate) enum Operator {
    /// Needs an automaton or a file, so it is compiled only if its rule can run.
    Compiled(Source),
    Direct(Test, Template),
}

#[derive(Clone)]
pub(crate) enum Test {
    Number(fn(Ordering) -> bool),
    Equals,
    Contains,
    ContainsWord,
    BeginsWith,
    EndsWith,
    Within,
    ByteOutside(Arc<[bool; 256]>),
    BadUrlEncoding,
    BadUtf8,
    SqlInjection,
    Xss,
    Always(bool),
}

impl Condition {
    pub(super) fn parse(targets: &str, operator: &str) -> Result<Self, Problem> {
        let parsed = Targets::parse(targets)?;
        if parsed.included.is_empty() {
            return Err(Problem::invalid(targets, "at least one variable without `!`"));
        }
        let negated = operator.trim_start().strip_prefix('!');
        let operator = negated.unwrap_or(operator);
        // `GEO` is filled for the client before any rule runs, so the lookup only has to tell whether it has found something.
        if operator.trim().eq_ignore_ascii_case("@geoLookup") {
            if !targets.eq_ignore_ascii_case("REMOTE_ADDR") {
                return Err(Problem::invalid(
                    targets,
                    "`REMOTE_ADDR`, the only variable that `@geoLookup` supports",
                ));
            }
            return Self::parse("&GEO", if negated.is_some() { "@eq 0" } else { "@gt 0" });
        }
        let operator = Operator::parse(operator)?;
        Ok(Self { targets: parsed, operator, is_negated: negated.is_some() })
    }
}

impl Operator {
    fn parse(text: &str) -> Result<Self, Problem> {
        let (name, argument) = match text.trim_start().strip_prefix('@') {
            Some(rest) => rest.split_once([' ', '\t']).unwrap_or((rest, "")),
            None => ("rx", text),
        };
        let argument = argument.trim_ascii_start();
        let compiled = |kind| {
            Ok(Self::Compiled(Source { kind, text: argument.into(), own_lists: Vec::new() }))
        };
        let test = match name.to_ascii_lowercase().as_str() {
            "rx" => return compiled(Kind::Expression),
            "pm" => return compiled(Kind::Phrases),
            "pmf" | "pmfromfile" => return compiled(Kind::PhraseFiles),
            "ipmatch" => return compiled(Kind::Networks),
            "ipmatchf" | "ipmatchfromfile" => return compiled(Kind::NetworkFiles),
            "eq" => Test::Number(Ordering::is_eq),
            "ge" => Test::Number(Ordering::is_ge),
            "gt" => Test::Number(Ordering::is_gt),
            "le" => Test::Number(Ordering::is_le),
            "lt" => Test::Number(Ordering::is_lt),
            "streq" => Test::Equals,
            "contains" | "strmatch" => Test::Contains,
            "containsword" => Test::ContainsWord,
            "beginswith" => Test::BeginsWith,
            "endswith" => Test::EndsWith,
            "within" => Test::Within,
            "validatebyterange" => Test::ByteOutside(Arc::new(byte_ranges(argument)?)),
            "validateurlencoding" => Test::BadUrlEncoding,
            "validateutf8encoding" => Test::BadUtf8,
            "detectsqli" => Test::SqlInjection,
            "detectxss" => Test::Xss,
            "unconditionalmatch" => Test::Always(true),
            "nomatch" => Test::Always(false),
            _ => return Err(Problem::unknown("operator", name)),
        };
        let template = Template::parse(argument)?;
        if matches!(test, Test::Number(_)) && template.literal().is_some() {
            number(argument, i64::MIN..=i64::MAX, "a whole number")?;
        }
        Ok(Self::Direct(test, template))
    }
}

impl Test {
    /// The part of `value` that matches.
    pub(crate) fn find(&self, value: &[u8], argument: &[u8]) -> Option<Range<usize>> {
        let whole = |matches: bool| matches.then_some(0..value.len());
        let span = |at: usize| at..at + argument.len();
        let from = |at: usize| at..value.len();
        let in_word = |at: usize| {
            value.get(at).is_some_and(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
        };
        match self {
            Self::Number(holds) => whole(holds(integer(value).cmp(&integer(argument)))),
            Self::Equals => whole(value == argument),
            Self::Contains => memmem::find(value, argument).map(span),
            Self::ContainsWord => memmem::find_iter(value, argument)
                .map(span)
                .find(|found| !in_word(found.start.wrapping_sub(1)) && !in_word(found.end)),
            Self::BeginsWith => value.starts_with(argument).then(|| span(0)),
            Self::EndsWith => value.strip_suffix(argument).map(|rest| span(rest.len())),
            Self::Within => whole(memmem::find(argument, value).is_some()),
            Self::ByteOutside(allowed) => value
                .iter()
                .position(|&byte| allowed.get(usize::from(byte)) == Some(&false))
                .map(from),
            Self::BadUrlEncoding => memchr::memchr_iter(b'%', value)
                .find(|at| value.get(at + 1..).and_then(|rest| transform::hex(rest, 2)).is_none())
                .map(from),
            Self::BadUtf8 => str::from_utf8(value).err().map(|error| from(error.valid_up_to())),
            Self::SqlInjection => whole(injection::is_sql(value)),
            Self::Xss => whole(injection::is_xss(value)),
            Self::Always(matches) => whole(*matches),
        }
    }
}

/// The number that `text` begins with, else 0. It saturates, so that a huge number stays above every limit.
pub(crate) fn integer(text: &[u8]) -> i64 {
    let (sign, digits) = match text.trim_ascii_start() {
        [b'-', digits @ ..] => (-1, digits),
        [b'+', digits @ ..] | digits => (1, digits),
    };
    let digits = digits.iter().take_while(|byte| byte.is_ascii_digit());
    sign * digits
        .fold(0_i64, |sum, digit| sum.saturating_mul(10).saturating_add((digit - b'0').into()))
}

fn byte_ranges(text: &str) -> Result<[bool; 256], Problem> {
    const EXPECTED: &str = "bytes and ranges of them, such as `9,32-126`";
    let mut allowed = [false; 256];
    for range in text.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: usize = number(first, 0..=255, EXPECTED)?;
        allowed
            .get_mut(first..=number(last, first..=255, EXPECTED)?)
            .unwrap_or_default()
            .fill(true);
    }
    Ok(allowed)
}
