//! Text and numbers of a line. Most of it needs no escape, and then it is copied as it is.

use std::io::Write;

use itoa::Integer;
use pontoon_base::words::{HIGH, any, below_space, equal};

pub(super) fn number(out: &mut Vec<u8>, value: impl Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// A JSON string (RFC 8259, section 7).
pub(super) fn json(out: &mut Vec<u8>, text: &str) {
    if any(text.as_bytes(), |word| below_space(word) | equal(word, b'"') | equal(word, b'\\')) {
        serde_json::to_writer(out, text).expect("a string always has a JSON form");
    } else {
        out.push(b'"');
        out.extend_from_slice(text.as_bytes());
        out.push(b'"');
    }
}

/// Keeps what a client sends from ending a value or the line. As nginx writes it: readers of logs know that.
pub(super) fn escaped(out: &mut Vec<u8>, text: &str) {
    let needs_escape = |word| {
        (word & HIGH)
            | below_space(word)
            | equal(word, 0x7f)
            | equal(word, b'"')
            | equal(word, b'\\')
    };
    if !any(text.as_bytes(), needs_escape) {
        return out.extend_from_slice(text.as_bytes());
    }
    for character in text.chars() {
        match character {
            '"' | '\\' => write!(out, "\\x{:02X}", character as u32),
            _ if character.is_control() => write!(out, "\\x{:02X}", character as u32),
            _ => write!(out, "{character}"),
        }
        .expect("writing to memory does not fail");
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn json_is_json_and_lines_stay_lines(text in ".{0,40}|[ -~\\n\"]{0,40}") {
            let mut out = Vec::new();
            json(&mut out, &text);
            prop_assert_eq!(serde_json::from_slice::<String>(&out).unwrap(), text.clone());
            let mut out = Vec::new();
            escaped(&mut out, &text);
            let line = String::from_utf8(out).unwrap();
            prop_assert!(!line.chars().any(char::is_control));
            prop_assert!(!line.contains('"'));
        }
    }
}
