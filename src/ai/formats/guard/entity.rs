//! What can be found in a text: an expression for candidates, and a check of their digits where they have one.

use std::net::IpAddr;
use std::ops::Range;

use regex::Regex;

type Check = fn(&str) -> bool;

/// Names are Presidio's where it has one. `\b`, `\d` and `\w` are those of ASCII.
const KNOWN: [(&str, &str, Option<Check>); 13] = [
    ("CREDIT_CARD", r"(?:2[2-7]|[3-6]\d)\d\d(?:[ \-\u{a0}]?\d){9,15}", Some(is_card)),
    ("IBAN_CODE", r"\b[A-Za-z]{2}\d\d(?:[ \u{a0}]?[A-Za-z0-9]){11,30}\b", Some(is_iban)),
    ("EMAIL_ADDRESS", r"[\pL\w.%+\-]+@(?:[\pL\w\-]+\.)+[A-Za-z]{2,}", None),
    (
        "PHONE_NUMBER",
        r"\+[1-9](?:[ ./\-]?\(?\d\)?){7,14}|(?:\(\d{3}\) ?|\b\d{3}[ .\-])\d{3}[ .\-]\d{4}\b|\b0[1-9]\d{1,3}[ /\-]\d{3,4} ?\d{3,4}\b",
        None,
    ),
    (
        "IP_ADDRESS",
        r"\b\d{1,3}(?:\.\d{1,3}){3}\b|\b[0-9A-Fa-f]{4}(?::[0-9A-Fa-f]{0,4}){1,6}:[0-9A-Fa-f]{1,4}\b",
        Some(is_address),
    ),
    (
        "STREET_ADDRESS",
        concat!(
            r"\b\d{1,5}[A-Za-z]? (?:[A-Z0-9][\w.']* ){1,3}(?:Street|St|Avenue|Ave|Road|Rd|Boulevard|Blvd|Lane|Drive|Court|Place|Square|Way|Parkway|Terrace)\b",
            r"|\p{Lu}[\pL\-]+(?:straße|strasse|str\.|weg|platz|allee|gasse| Straße| Str\.) \d{1,4}[a-z]?\b",
        ),
        None,
    ),
    ("US_SSN", r"\b\d{3}[\- ]\d\d[\- ]\d{4}\b", Some(is_ssn)),
    ("UK_NINO", r"\b[A-CEGHJ-PR-TW-Z]{2}(?: ?\d\d){3} ?[A-D]\b", None),
    ("ES_NIF", r"\b\d{8}-?[A-Z]\b", Some(is_nif)),
    ("IT_FISCAL_CODE", r"\b[A-Z]{6}\d\d[A-EHLMPRST]\d\d[A-Z]\d{3}[A-Z]\b", None),
    ("DE_TAX_ID", r"\b[1-9]\d(?: ?\d{3}){3}\b", Some(is_tax_id)),
    ("FR_NIR", r"\b[12](?: ?\d\d){3}(?: ?\d{3}){2} ?\d\d\b", Some(is_nir)),
    (
        "SECRET",
        concat!(
            r"\b(?:sk-|github_pat_|glpat-|xox[abeprs]-|AIza)[\w\-]{20,}|\b(?:[sr]k_(?:live|test)|gh[pousr]|hf|gsk|npm)_[A-Za-z0-9]{20,}",
            r"|\b(?:AKIA|ASIA)[A-Z0-9]{16}\b|\beyJ[\w\-]{16,}(?:\.[\w\-]+){0,2}",
            r"|-----BEGIN [A-Z ]*PRIVATE KEY-----(?s:.*?)(?:-----END [A-Z ]*PRIVATE KEY-----|$)",
        ),
        None,
    ),
];

#[derive(Debug, Clone)]
pub struct Entity {
    candidates: Regex,
    check: Option<Check>,
    /// An expression of the user's, which may itself look for backslashes.
    pub(super) is_own: bool,
}

impl From<Regex> for Entity {
    fn from(candidates: Regex) -> Self {
        Self { candidates, check: None, is_own: true }
    }
}

impl Entity {
    pub fn names() -> [&'static str; KNOWN.len()] {
        KNOWN.map(|(name, ..)| name)
    }

    /// Case and underscores do not count.
    pub fn named(name: &str) -> Option<Self> {
        let plain = |name: &str| name.trim().replace(['_', '-'], "").to_ascii_uppercase();
        let (_, pattern, check) = KNOWN.iter().find(|(known, ..)| plain(known) == plain(name))?;
        let pattern = pattern
            .replace(r"\b", r"(?-u:\b)")
            .replace(r"\d", "[0-9]")
            .replace(r"\w", "[0-9A-Za-z_]");
        Some(Self { candidates: Regex::new(&pattern).ok()?, check: *check, is_own: false })
    }

    /// The first one that begins at `from` or later.
    pub(super) fn find(&self, text: &str, mut from: usize) -> Option<Range<usize>> {
        let is_digit = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_digit);
        while from < text.len() {
            let Range { start, end } = self.candidates.find_at(text, from)?.range();
            let end = match self.check {
                None => (start < end).then_some(end),
                Some(_) if start > 0 && is_digit(start - 1) => None,
                // The fraction of a number.
                Some(_)
                    if start > 1
                        && is_digit(start - 2)
                        && text.get(start - 1..start) == Some(".")
                        && is_digit(start) =>
                {
                    None
                }
                // A candidate may have taken in what follows it, such as the month behind a card's number.
                Some(check) => (start + 1..=end).rev().find(|at| {
                    let is_inside =
                        |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_alphanumeric);
                    let ends = is_inside(at - 1)
                        && if *at == end { !is_digit(end) } else { !is_inside(*at) };
                    ends && text.get(start..*at).is_some_and(check)
                }),
            };
            if let Some(end) = end {
                return Some(start..end);
            }
            from = text.ceil_char_boundary(start + 1);
            while self.check.is_some() && is_digit(from - 1) && is_digit(from) {
                from += 1;
            }
        }
        None
    }
}

fn digits(text: &str) -> Vec<u32> {
    text.chars().filter_map(|letter| letter.to_digit(10)).collect()
}

fn remainder(digits: &[u32], divisor: u32) -> u32 {
    digits
        .iter()
        .fold(0, |rest, digit| (rest * if *digit > 9 { 100 } else { 10 } + digit) % divisor)
}

/// Luhn's check, on groups as cards have them.
fn is_card(text: &str) -> bool {
    let digits = digits(text);
    let weighed = digits
        .iter()
        .rev()
        .zip([1, 2].into_iter().cycle())
        .map(|(digit, weight)| digit * weight / 10 + digit * weight % 10);
    let is_grouped = text
        .split(|letter: char| !letter.is_ascii_digit())
        .rev()
        .skip(1)
        .all(|group| group.len() >= 4);
    digits.len() >= 13 && is_grouped && weighed.sum::<u32>() % 10 == 0
}

/// ISO 13616.
fn is_iban(text: &str) -> bool {
    let mut values: Vec<u32> = text.chars().filter_map(|letter| letter.to_digit(36)).collect();
    if values.len() < 15 || digits(text).len() < 10 {
        return false;
    }
    values.rotate_left(4);
    remainder(&values, 97) == 1
}

fn is_address(text: &str) -> bool {
    text.parse::<IpAddr>().is_ok()
}

fn is_ssn(text: &str) -> bool {
    let digits = digits(text);
    digits.len() == 9
        && !matches!(
            *digits,
            [0, 0, 0, ..] | [6, 6, 6, ..] | [9, ..] | [_, _, _, 0, 0, ..] | [.., 0, 0, 0, 0]
        )
}

fn is_nif(text: &str) -> bool {
    b"TRWAGMYFPDXBNJZSQVHLCKE".get(remainder(&digits(text), 23) as usize) == text.as_bytes().last()
}

/// ISO 7064, MOD 11,10.
fn is_tax_id(text: &str) -> bool {
    let digits = digits(text);
    let Some((first, [last])) = digits.split_at_checked(10) else { return false };
    let product = first.iter().fold(10, |product, digit| ((product + digit + 9) % 10 + 1) * 2 % 11);
    (product + last) % 10 == 1
}

fn is_nir(text: &str) -> bool {
    let digits = digits(text);
    matches!(digits.split_at_checked(13), Some((number, [tens, ones])) if remainder(number, 97) + tens * 10 + ones == 97)
}
