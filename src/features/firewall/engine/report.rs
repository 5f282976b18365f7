//! What a transaction found, in a form that is safe to log and to show.

use std::sync::LazyLock;

use regex_automata::meta::Regex;

use crate::{
    evaluate::{Evaluation, Hit},
    input::{Input, Origin},
    matcher,
    printable::{NAME_BYTES_MAX, printable},
    seclang::variable::Variable,
};

const TEXT_BYTES_MAX: usize = 100;
const MESSAGE_BYTES_MAX: usize = 256;
const TAGS_MAX: usize = 16;
/// More digits in a row may be the number of a card, an account or a phone.
const DIGITS_MAX: usize = 5;
const MASK: &str = "***";
const SECRET_WORDS: &str = "pass|pwd|secret|token|credential|cookie|sess|csrf|xsrf|jwt|signature|assertion|authori[sz]|authentic|card|cvv|cvc|iban\
    |(?:key|auth|(?:^|[^a-z])(?:pw|pin|t?otp|ssn|sid|sig|code))(?:\\b|[_0-9])";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub status: u16,
    pub rule: u32,
    /// Where a redirect leads; valid as the value of a header.
    pub location: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// Also what would have been refused, where the mode is to detect.
    pub refusal: Option<Refusal>,
    /// What rules added to the anomaly scores, inbound and outbound.
    pub score: u32,
    /// The first findings, without the rules that only sum up scores.
    pub matches: Vec<Match>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Match {
    pub rule: u32,
    pub message: String,
    /// Such as `ARGS:q`; empty for a rule without variables.
    pub variable: String,
    /// The beginning of what matched, escaped and masked.
    pub text: String,
    pub score: u32,
    pub tags: Vec<String>,
}

impl Match {
    pub(crate) fn new(evaluation: &Evaluation<'_>, hit: Option<&Hit>) -> Self {
        let Evaluation { rule, input, .. } = evaluation;
        let message = rule.message.expand(|name, out| {
            let mut value = Vec::new();
            match evaluation.resolve(name, hit, &mut value) {
                None => out.extend(value),
                origin => out.extend(masked(input, origin, &value).bytes()),
            }
        });
        let mut found = Self {
            rule: rule.id,
            message: printable(&message, MESSAGE_BYTES_MAX),
            tags: rule
                .tags
                .iter()
                .take(TAGS_MAX)
                .map(|tag| printable(tag.as_bytes(), NAME_BYTES_MAX))
                .collect(),
            ..Self::default()
        };
        if let Some(hit) = hit {
            let (variable, name) =
                hit.origin.map_or((hit.variable, hit.name.as_slice()), |origin| {
                    (origin.variable, input.name(origin))
                });
            found.variable.push_str(variable.name());
            if variable.is_collection() && (hit.origin.is_some() || !name.is_empty()) {
                found.variable.push(':');
                found.variable.push_str(&printable(name, NAME_BYTES_MAX));
            }
            found.text =
                masked(input, hit.origin, hit.value.get(hit.found.clone()).unwrap_or_default());
            found.score = hit.score;
        }
        found
    }
}

fn secret_words(then: &str) -> Regex {
    matcher::regex(&format!("(?i)(?:{SECRET_WORDS}){then}")).expect("the expression is a constant")
}

pub(crate) fn is_secret_name(name: &[u8]) -> bool {
    static NAME: LazyLock<Regex> = LazyLock::new(|| secret_words(""));
    NAME.is_match(name)
}

fn is_secret(input: &Input, origin: Origin) -> bool {
    /// A secret inside a URL, a raw body, or a document in an argument.
    static INSIDE: LazyLock<Regex> =
        LazyLock::new(|| secret_words(r#"[\w%\]"'\\-]* *(?:[=:>]|%3[ad])|name="[^"]*pass"#));
    let Some(field) = input.field(origin) else { return true };
    let any_secret = |variable| {
        input.fields(variable).any(|field| field.is_secret || is_secret_name(field.name.bytes()))
    };
    let by_name = match origin.variable {
        Variable::RequestCookies | Variable::RequestCookiesNames => true,
        Variable::RequestBody => any_secret(Variable::ArgsPost) || any_secret(Variable::Xml),
        Variable::QueryString
        | Variable::RequestUri
        | Variable::RequestUriRaw
        | Variable::RequestLine => any_secret(Variable::ArgsGet),
        variable => {
            variable.names_of().is_none() && (field.is_secret || is_secret_name(field.name.bytes()))
        }
    };
    by_name || INSIDE.is_match(field.text(origin.variable).bytes())
}

fn masked(input: &Input, origin: Option<Origin>, text: &[u8]) -> String {
    if origin.is_some_and(|origin| is_secret(input, origin)) {
        return MASK.to_owned();
    }
    let mut text = text.get(..2 * TEXT_BYTES_MAX).unwrap_or(text).to_vec();
    for run in text.split_mut(|byte| !matches!(byte, b'0'..=b'9' | b' ' | b'-' | b'+')) {
        if run.iter().filter(|byte| byte.is_ascii_digit()).count() > DIGITS_MAX {
            run.iter_mut().filter(|byte| byte.is_ascii_digit()).for_each(|digit| *digit = b'*');
        }
    }
    printable(&text, TEXT_BYTES_MAX)
}
