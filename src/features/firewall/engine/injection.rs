//! libinjection. A value that makes it panic, or would stall it, counts as an attack.

use std::panic::catch_unwind;

use libinjectionrs::{SqliFlags, SqliState};

const DOTS_PER_WORD_MAX: usize = 128;

pub(crate) fn is_sql(value: &[u8]) -> bool {
    if would_stall(value) {
        return true;
    }
    !is_one_token(value)
        && catch_unwind(|| SqliState::new(value, SqliFlags::FLAG_NONE).detect()).unwrap_or(true)
}

pub(crate) fn is_xss(value: &[u8]) -> bool {
    may_be_markup(value)
        && catch_unwind(|| libinjectionrs::detect_xss(value).is_injection()).unwrap_or(true)
}

/// The tokenizer reads a word again at each of its dots and backticks, which takes quadratic time.
fn would_stall(value: &[u8]) -> bool {
    const WORD_ENDS: &[u8] = b" []{}<>:\\?=@!#~+-*/&|^%(),';\t\n\x0b\x0c\r\"\xa0\0";
    let has_many =
        |text: &[u8]| memchr::memchr2_iter(b'.', b'`', text).nth(DOTS_PER_WORD_MAX).is_some();
    has_many(value) && value.split(|byte| WORD_ENDS.contains(byte)).any(has_many)
}

/// Most names and many values are a single word or number, which is no fingerprint.
fn is_one_token(value: &[u8]) -> bool {
    match value {
        [b'0'..=b'9', ..] => value.iter().all(u8::is_ascii_digit),
        _ => value.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_'),
    }
}

/// All that libinjection finds is a tag, a comment, or the value of an attribute.
fn may_be_markup(value: &[u8]) -> bool {
    memchr::memchr2(b'<', b'=', value).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_of_very_many_dots_is_not_tokenized() {
        assert!(is_sql(&b"a.".repeat(200)));
        assert!(!is_sql(&b"It is fine. ".repeat(200)));
    }

    proptest::proptest! {
        #[test]
        fn shortcuts_change_no_verdict(value in "(union|select|or|sleep|script|onload|href|javascript:|[1exnq_ '\"`<>=/-]){0,6}") {
            let value = value.as_bytes();
            assert_eq!(is_sql(value), libinjectionrs::detect_sqli(value).is_injection());
            assert_eq!(is_xss(value), libinjectionrs::detect_xss(value).is_injection());
        }
    }
}
