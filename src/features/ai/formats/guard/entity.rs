//! What can be found in a text: expressions for candidates, and checks that tell them from what only looks alike.

use std::net::IpAddr;
use std::ops::Range;

use regex::Regex;

use super::secret;

/// Bytes in front of an entity that can decide about it.
pub(super) const CONTEXT_BYTES: usize = 128;
/// `x` stands for a hexadecimal digit.
const UUID: &[u8] = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx";

/// What an expression has matched, within its text.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) before: &'a str,
    pub(super) text: &'a str,
    after: &'a str,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Check {
    None,
    /// Decides about the match as it is.
    Whole(fn(Candidate<'_>) -> bool),
    /// For numbers. A match may have taken in what follows it, such as the month behind a card's number, so shorter ones are tried too.
    Longest(fn(Candidate<'_>) -> bool),
}

/// Names are Presidio's where it has one. `\b`, `\d` and `\w` are those of ASCII, and `\h` is a blank between groups of digits.
const KNOWN: [(&str, &[(&str, Check)]); 13] = [
    (
        "CREDIT_CARD",
        &[(
            r"(?:2[2-7]|[3-6]\d)\d\d(?:(?:\h|[\-\u{2010}-\u{2013}])?\d){9,15}",
            Check::Longest(is_card),
        )],
    ),
    ("IBAN_CODE", &[(r"\b[A-Za-z]{2}\d\d(?:\h?[A-Za-z0-9]){11,30}\b", Check::Longest(is_iban))]),
    ("EMAIL_ADDRESS", &[(r"[\pL\w.%+\-]+@(?:[\pL\w\-]+\.)+[A-Za-z]{2,}", Check::Whole(is_email))]),
    (
        "PHONE_NUMBER",
        &[(
            r"\+[1-9](?:[ ./\-]?\(?\d\)?){7,14}|(?:\(\d{3}\) ?|\b\d{3}[ .\-])\d{3}[ .\-]\d{4}\b|\b0[1-9]\d{1,3}[ /\-]\d{3,4} ?\d{3,4}\b",
            Check::Whole(is_phone),
        )],
    ),
    (
        "IP_ADDRESS",
        &[(
            r"\b\d{1,3}(?:\.\d{1,3}){3}\b|\b[0-9A-Fa-f]{4}(?::[0-9A-Fa-f]{0,4}){1,6}:[0-9A-Fa-f]{1,4}\b",
            Check::Longest(is_address),
        )],
    ),
    (
        "STREET_ADDRESS",
        &[(
            concat!(
                r"\b\d{1,5}[A-Za-z]? (?:[A-Z0-9][\w.']* ){1,3}(?:Street|St|Avenue|Ave|Road|Rd|Boulevard|Blvd|Lane|Drive|Court|Place|Square|Way|Parkway|Terrace)\b",
                r"|\p{Lu}[\pL\-]+(?:straße|strasse|str\.|weg|platz|allee|gasse| Straße| Str\.) \d{1,4}[a-z]?\b",
            ),
            Check::None,
        )],
    ),
    ("US_SSN", &[(r"\b\d{3}[\- ]\d\d[\- ]\d{4}\b", Check::Longest(is_ssn))]),
    ("UK_NINO", &[(r"\b[A-CEGHJ-PR-TW-Z]{2}(?: ?\d\d){3} ?[A-D]\b", Check::None)]),
    ("ES_NIF", &[(r"\b\d{8}-?[A-Z]\b", Check::Longest(is_nif))]),
    ("IT_FISCAL_CODE", &[(r"\b[A-Z]{6}\d\d[A-EHLMPRST]\d\d[A-Z]\d{3}[A-Z]\b", Check::None)]),
    ("DE_TAX_ID", &[(r"\b[1-9]\d(?: ?\d{3}){3}\b", Check::Longest(is_tax_id))]),
    ("FR_NIR", &[(r"\b[12](?: ?\d\d){3}(?: ?\d{3}){2} ?\d\d\b", Check::Longest(is_nir))]),
    ("SECRET", secret::PATTERNS),
];

#[derive(Debug, Clone)]
pub struct Entity {
    patterns: Vec<Pattern>,
    /// An expression of the user's, which may itself look for backslashes.
    pub(super) is_own: bool,
}

#[derive(Debug, Clone)]
struct Pattern {
    candidates: Regex,
    check: Check,
    /// The entity is the group that matched, and the rest of the match is its context.
    has_context: bool,
}

impl From<Regex> for Entity {
    fn from(candidates: Regex) -> Self {
        Self {
            patterns: vec![Pattern { candidates, check: Check::None, has_context: false }],
            is_own: true,
        }
    }
}

impl Entity {
    pub fn names() -> [&'static str; KNOWN.len()] {
        KNOWN.map(|(name, _)| name)
    }

    /// Case and underscores do not count.
    pub fn named(name: &str) -> Option<Self> {
        let plain = |name: &str| name.trim().replace(['_', '-'], "").to_ascii_uppercase();
        let (_, patterns) = KNOWN.iter().find(|(known, _)| plain(known) == plain(name))?;
        let patterns = patterns.iter().map(|(pattern, check)| {
            let pattern = pattern
                .replace(r"\b", r"(?-u:\b)")
                .replace(r"\d", "[0-9]")
                // Two narrow blanks are what `rules::unescaped` makes of an escaped one.
                .replace(r"\h", r"(?:[ \u{a0}\u{2007}\u{2009}\u{200a}]|\u{202f}{1,2})")
                .replace(r"\w", "[0-9A-Za-z_]");
            let candidates = Regex::new(&pattern).ok()?;
            Some(Pattern { has_context: candidates.captures_len() > 1, candidates, check: *check })
        });
        Some(Self { patterns: patterns.collect::<Option<_>>()?, is_own: false })
    }

    /// All that begin at `from` or later.
    pub(super) fn find(&self, text: &str, from: usize) -> impl Iterator<Item = Range<usize>> {
        self.patterns.iter().flat_map(move |pattern| {
            let context = if pattern.has_context { CONTEXT_BYTES } else { 0 };
            let first = pattern.find(text, text.floor_char_boundary(from.saturating_sub(context)));
            std::iter::successors(first, move |last| pattern.find(text, last.end))
                .filter(move |range| range.start >= from)
        })
    }
}

impl Pattern {
    fn find(&self, text: &str, mut from: usize) -> Option<Range<usize>> {
        while from < text.len() {
            let Range { start, end } = self.candidate(text, from)?;
            from = text.ceil_char_boundary(start + 1);
            match self.check {
                Check::None if start < end => return Some(start..end),
                Check::None => {}
                Check::Whole(check) if passes(check, text, start..end) => return Some(start..end),
                Check::Whole(_) => from = from.max(end),
                Check::Longest(check) => {
                    if let Some(end) = longest(check, text, start..end) {
                        return Some(start..end);
                    }
                    while is_digit(text, from - 1) && is_digit(text, from) {
                        from += 1;
                    }
                }
            }
        }
        None
    }

    fn candidate(&self, text: &str, from: usize) -> Option<Range<usize>> {
        let found = if self.has_context {
            self.candidates.captures_at(text, from)?.iter().skip(1).flatten().next()
        } else {
            self.candidates.find_at(text, from)
        };
        found.map(|found| found.range())
    }
}

fn passes(check: fn(Candidate<'_>) -> bool, text: &str, range: Range<usize>) -> bool {
    match (text.get(..range.start), text.get(range.end..), text.get(range)) {
        (Some(before), Some(after), Some(text)) => check(Candidate { before, text, after }),
        _ => false,
    }
}

fn is_digit(text: &str, at: usize) -> bool {
    text.as_bytes().get(at).is_some_and(u8::is_ascii_digit)
}

/// The end of the longest start of a match that passes the check and splits no number.
fn longest(check: fn(Candidate<'_>) -> bool, text: &str, range: Range<usize>) -> Option<usize> {
    let Range { start, end } = range;
    let is_fraction = start > 1
        && is_digit(text, start - 2)
        && text.get(start - 1..start) == Some(".")
        && is_digit(text, start);
    if is_fraction || (start > 0 && is_digit(text, start - 1)) {
        return None;
    }
    let is_inside = |at: usize| text.as_bytes().get(at).is_some_and(u8::is_ascii_alphanumeric);
    (start + 1..=end).rev().find(|at| {
        let ends =
            is_inside(at - 1) && if *at == end { !is_digit(text, end) } else { !is_inside(*at) };
        ends && passes(check, text, start..*at)
    })
}

impl Candidate<'_> {
    /// True if it begins or ends inside of a UUID or a hash.
    fn overlaps_identifier(self) -> bool {
        let (before, after) = (self.before.as_bytes(), self.after.as_bytes());
        let before = before.get(before.len().saturating_sub(64)..).unwrap_or_default();
        let around = [before, self.text.as_bytes(), after.get(..64).unwrap_or(after)].concat();
        [before.len(), before.len() + self.text.len() - 1]
            .into_iter()
            .any(|at| is_in_uuid(&around, at) || is_in_hash(&around, at))
    }
}

fn is_in_uuid(text: &[u8], at: usize) -> bool {
    let fits = |(byte, form): (&u8, &u8)| {
        if *form == b'x' { byte.is_ascii_hexdigit() } else { byte == form }
    };
    (at.saturating_sub(UUID.len() - 1)..=at)
        .filter_map(|start| text.get(start..start + UUID.len()))
        .any(|part| part.iter().zip(UUID).all(fits))
}

/// True within a hexadecimal word that is not just a number.
fn is_in_hash(text: &[u8], at: usize) -> bool {
    let is_outside = |byte: &u8| !byte.is_ascii_alphanumeric();
    let start = text.iter().take(at).rposition(is_outside).map_or(0, |blank| blank + 1);
    let word = text.get(start..).and_then(|rest| rest.split(is_outside).next()).unwrap_or_default();
    let word = word.strip_prefix(b"0x").unwrap_or(word);
    word.len() >= 7
        && word.iter().all(u8::is_ascii_hexdigit)
        && !word.iter().all(u8::is_ascii_digit)
}

/// False for the name of a file, such as `logo@2x.png`. None of these endings is a top-level domain.
fn is_email(Candidate { text, .. }: Candidate<'_>) -> bool {
    const ENDINGS: [&str; 14] = [
        "avif", "css", "gif", "ico", "jpeg", "jpg", "js", "json", "pdf", "png", "service", "svg",
        "tgz", "webp",
    ];
    let mut labels = text.rsplit(['.', '@']);
    let is_file = labels
        .next()
        .is_some_and(|last| ENDINGS.iter().any(|ending| ending.eq_ignore_ascii_case(last)));
    // A file can be named after an address: `ann@example.com.pdf`.
    let has_domain =
        labels.next().is_some_and(|label| label.bytes().all(|byte| byte.is_ascii_alphabetic()))
            && text.rsplit('@').next().is_some_and(|domain| domain.matches('.').count() > 1);
    !is_file || has_domain
}

/// Three numbers with only blanks between them are as often a list of sizes, such as `256 512 1024`.
fn is_phone(Candidate { text, .. }: Candidate<'_>) -> bool {
    let numbers: Option<Vec<u32>> = text.split(' ').map(|group| group.parse().ok()).collect();
    match numbers.as_deref() {
        // No North American area code begins with 1.
        Some(numbers @ [area, _, _]) if !text.starts_with(['+', '0']) => {
            *area >= 200 && numbers.iter().any(|number| number % 16 != 0)
        }
        _ => true,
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
fn is_card(candidate: Candidate<'_>) -> bool {
    let digits = digits(candidate.text);
    let weighed = digits
        .iter()
        .rev()
        .zip([1, 2].into_iter().cycle())
        .map(|(digit, weight)| digit * weight / 10 + digit * weight % 10);
    let groups = || {
        candidate
            .text
            .split(|letter: char| !letter.is_ascii_digit())
            .filter(|group| !group.is_empty())
    };
    digits.len() >= 13
        && weighed.sum::<u32>() % 10 == 0
        && groups().rev().skip(1).all(|group| group.len() >= 4)
        && !groups().any(is_ean)
        && !candidate.overlaps_identifier()
}

/// One in ten article numbers passes Luhn's check, and they are far more common than cards with 13 digits.
fn is_ean(text: &str) -> bool {
    let weighed = digits(text)
        .into_iter()
        .zip([1, 3].into_iter().cycle())
        .map(|(digit, weight)| digit * weight);
    text.len() == 13 && weighed.sum::<u32>() % 10 == 0
}

/// ISO 13616.
fn is_iban(Candidate { text, .. }: Candidate<'_>) -> bool {
    let mut values: Vec<u32> = text.chars().filter_map(|letter| letter.to_digit(36)).collect();
    // One in 97 hashes has the right remainder, so where a hash could begin alike, the country's length must fit too.
    let fits_country = match text.get(..2).unwrap_or_default().to_ascii_uppercase().as_str() {
        "BE" => values.len() == 16,
        "BA" | "EE" => values.len() == 20,
        "DE" => values.len() == 22,
        "AE" => values.len() == 23,
        "AD" => values.len() == 24,
        "CF" => values.len() == 27,
        "BF" => values.len() == 28,
        country => !country.bytes().all(|byte| byte.is_ascii_hexdigit()),
    };
    // Base64 mixes cases; people do so only in the country code.
    let rest = text.get(2..).unwrap_or_default();
    let is_mixed = rest.contains(char::is_lowercase) && rest.contains(char::is_uppercase);
    if values.len() < 15 || digits(text).len() < 10 || !fits_country || is_mixed {
        return false;
    }
    values.rotate_left(4);
    remainder(&values, 97) == 1
}

fn is_address(Candidate { text, .. }: Candidate<'_>) -> bool {
    text.parse::<IpAddr>().is_ok()
}

fn is_ssn(Candidate { text, .. }: Candidate<'_>) -> bool {
    let digits = digits(text);
    digits.len() == 9
        && !matches!(
            *digits,
            [0, 0, 0, ..] | [6, 6, 6, ..] | [9, ..] | [_, _, _, 0, 0, ..] | [.., 0, 0, 0, 0]
        )
}

fn is_nif(Candidate { text, .. }: Candidate<'_>) -> bool {
    b"TRWAGMYFPDXBNJZSQVHLCKE".get(remainder(&digits(text), 23) as usize) == text.as_bytes().last()
}

/// ISO 7064, MOD 11,10.
fn is_tax_id(Candidate { text, .. }: Candidate<'_>) -> bool {
    let digits = digits(text);
    let Some((first, [last])) = digits.split_at_checked(10) else { return false };
    let product = first.iter().fold(10, |product, digit| ((product + digit + 9) % 10 + 1) * 2 % 11);
    (product + last) % 10 == 1
}

fn is_nir(Candidate { text, .. }: Candidate<'_>) -> bool {
    let digits = digits(text);
    matches!(digits.split_at_checked(13), Some((number, [tens, ones])) if remainder(number, 97) + tens * 10 + ones == 97)
}
