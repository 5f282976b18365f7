//! libinjection. A value that makes it panic counts as an attack.

use std::panic::catch_unwind;

pub(crate) fn is_sql(value: &[u8]) -> bool {
    !is_one_token(value)
        && catch_unwind(|| libinjectionrs::detect_sqli(value).is_injection()).unwrap_or(true)
}

pub(crate) fn is_xss(value: &[u8]) -> bool {
    may_be_markup(value)
        && catch_unwind(|| libinjectionrs::detect_xss(value).is_injection()).unwrap_or(true)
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

    proptest::proptest! {
        #[test]
        fn shortcuts_change_no_verdict(value in "(union|select|or|sleep|script|onload|href|javascript:|[1exnq_ '\"`<>=/-]){0,6}") {
            let value = value.as_bytes();
            assert_eq!(is_sql(value), libinjectionrs::detect_sqli(value).is_injection());
            assert_eq!(is_xss(value), libinjectionrs::detect_xss(value).is_injection());
        }
    }
}
