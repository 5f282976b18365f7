//! Estimates the memory of a regular expression from its text.
//!
//! It accepts any text, so it also works for expressions inside templates of v2, firewall rules and conditions. It does not use the
//! regex library, whose sizes differ between releases and architectures.

use std::str::Chars;

const BASE_BYTES: u64 = 8 << 10;
/// An ASCII character, or a class of them.
const ASCII_BYTES: u64 = 110;
/// `.` or a negated class, which decodes UTF-8.
const ANY_BYTES: u64 = 1100;
/// A class such as `\pL`.
const UNICODE_BYTES: u64 = 50 << 10;
/// An expression with groups also gets a one-pass DFA, up to this size.
const ONE_PASS_BYTES_MAX: u64 = 1 << 20;
/// The library rejects what would take more.
const PROGRAM_BYTES_MAX: u64 = 24 << 20;

pub(super) fn bytes(pattern: &str) -> u64 {
    // `group` is the innermost open group so far, and `last` its last item, which a repetition applies to.
    let (mut outer, mut group, mut last) = (Vec::new(), 0_u64, 0_u64);
    let (mut rest, mut unrepeated) = (pattern.chars(), 0);
    while let Some(next) = rest.next() {
        if next == '(' {
            outer.push(std::mem::take(&mut group));
            last = 0;
        } else if next == ')' {
            last = group;
            group = group.saturating_add(outer.pop().unwrap_or(0));
        } else if next == '{'
            && let Some(times) = repetition(&mut rest)
        {
            group = group.saturating_add(last.saturating_mul(times - 1));
            last = last.saturating_mul(times);
        } else if !"*+?".contains(next) {
            last = item(next, &mut rest);
            group = group.saturating_add(last);
            unrepeated += last;
        }
    }
    // The whole text is parsed before the library applies its limit.
    let program =
        outer.into_iter().fold(group, u64::saturating_add).min(PROGRAM_BYTES_MAX).max(unrepeated);
    let one_pass = if pattern.contains('(') { (program * 4).min(ONE_PASS_BYTES_MAX) } else { 0 };
    BASE_BYTES + program + one_pass
}

/// Whether `text`, as an expression, would take far more than its length suggests.
pub(super) fn expands(text: &str) -> bool {
    text.as_bytes()
        .windows(2)
        .any(|pair| matches!(pair, [b'\\', b'p' | b'P'] | [b'{', b'0'..=b'9']))
}

fn item(first: char, rest: &mut Chars<'_>) -> u64 {
    match first {
        '.' => ANY_BYTES,
        '\\' => escape(rest),
        '[' => class(rest),
        other => ASCII_BYTES * other.len_utf8() as u64,
    }
}

fn escape(rest: &mut Chars<'_>) -> u64 {
    let letter = rest.next();
    if matches!(letter, Some('p' | 'P' | 'x')) && rest.next() == Some('{') {
        rest.find(|next| *next == '}');
    }
    match letter {
        Some('p' | 'P') => UNICODE_BYTES,
        Some('D' | 'S' | 'W') => ANY_BYTES,
        _ => ASCII_BYTES,
    }
}

fn class(rest: &mut Chars<'_>) -> u64 {
    let (mut bytes, mut is_first, mut is_named) = (ASCII_BYTES, true, false);
    while let Some(next) = rest.next() {
        match next {
            '^' if is_first && bytes == ASCII_BYTES => {
                bytes = ANY_BYTES;
                continue;
            }
            '[' if rest.as_str().starts_with(':') => is_named = true,
            ']' if is_named => is_named = false,
            ']' if !is_first => break,
            '\\' => bytes += escape(rest) - ASCII_BYTES,
            other if !other.is_ascii() => bytes += ASCII_BYTES,
            _ => {}
        }
        is_first = false;
    }
    bytes
}

/// The upper bound of `{n}`, `{n,}` or `{n,m}`, at least 1. `rest` begins after the opening brace.
fn repetition(rest: &mut Chars<'_>) -> Option<u64> {
    let text = rest.as_str();
    let (bounds, after) = text.split_at(text.find(|it: char| !it.is_ascii_digit() && it != ',')?);
    let times = bounds.split(',').filter_map(|bound| bound.parse::<u64>().ok()).max()?;
    *rest = after.strip_prefix('}')?.chars();
    Some(times.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_are_within_a_factor_of_two_of_measured_sizes() {
        for (pattern, measured_kib) in [
            (r"^/a1/[a-z]+$", 10),
            (r"^.+\.c1\.example\.com$", 9),
            (r"(?i)^/api1/([^/]+)/(.*)$", 25),
            (r"^[\pL0-9-]{1,20}\.c1\.test$", 1013),
            (r"^[a-z]{1,1000}1", 106),
            (r"^.{1,500}1", 535),
            (r"^([^/]{1,100})/1", 334),
            (r"^(\pL+)/1", 352),
        ] {
            let kib = bytes(pattern) >> 10;
            assert!((measured_kib / 2..=measured_kib * 2).contains(&kib), "{pattern}: {kib}");
        }
    }

    #[test]
    fn no_spelling_hides_a_repetition() {
        for pattern in
            [r"\p{L}{20}", r"[]\pL]{20}", r"[[:digit:]\pL]{20,}", r"(?:\pL[)]){4}{5}", r"\pL?{20}"]
        {
            assert!(bytes(pattern) > 20 * UNICODE_BYTES, "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_has_a_bounded_estimate(text in r"([\[\](){}\\^:,.pé0]|\{9{1,22}\}){0,40}") {
            assert!(bytes(&text) < 2 * PROGRAM_BYTES_MAX);
        }
    }
}
