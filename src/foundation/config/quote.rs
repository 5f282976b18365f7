//! Texts as Go's `%q` writes them: how rules that are made of other objects hold them.

use std::fmt::Write as _;

/// Whether it can be seen. Behind a letter, Rust escapes what cannot, and no accents.
pub fn is_seen(letter: char) -> bool {
    if letter.is_ascii() {
        return !letter.is_ascii_control();
    }
    format!("a{letter}").escape_debug().count() == 2
}

/// A letter as it stands in Go's source, between `quote`s.
pub fn escaped(letter: char, quote: char, out: &mut String) {
    let sign = match letter {
        '\u{7}' => 'a',
        '\u{8}' => 'b',
        '\u{b}' => 'v',
        '\u{c}' => 'f',
        '\n' => 'n',
        '\r' => 'r',
        '\t' => 't',
        '\\' => '\\',
        _ if letter == quote => quote,
        _ => {
            let code = u32::from(letter);
            let written = match code {
                _ if is_seen(letter) => write!(out, "{letter}"),
                0..0x80 => write!(out, "\\x{code:02x}"),
                0x80..0x1_0000 => write!(out, "\\u{code:04x}"),
                _ => write!(out, "\\U{code:08x}"),
            };
            return written.expect("writing to a string does not fail");
        }
    };
    out.extend(['\\', sign]);
}

/// In double quotes, as Go's `%q`.
pub fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    text.chars().for_each(|letter| escaped(letter, '"', &mut out));
    out + "\""
}

/// As a part of a regular expression, as Go's `QuoteMeta`.
pub fn literal(text: &str) -> String {
    let escape = |letter: char| {
        let is_special = r"\.+*?()|[]{}^$".contains(letter);
        is_special.then_some('\\').into_iter().chain([letter])
    };
    text.chars().flat_map(escape).collect()
}

/// A name that can stand in a rule and in a label: letters and digits, with `-` for what is between them.
pub fn normalized(name: &str) -> String {
    let words = name.split(|letter: char| !letter.is_alphanumeric());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_does_not_end_where_it_says() {
        assert_eq!(quoted("a.example"), r#""a.example""#);
        assert_eq!(quoted(r#"`) || Host("b\"#), r#""`) || Host(\"b\\""#);
        assert_eq!(quoted("é\n\u{1}\u{200b}"), "\"é\\n\\x01\\u200b\"");
    }

    #[test]
    fn a_pattern_takes_a_text_as_it_is() {
        assert_eq!(literal("my-app.example"), r"my-app\.example");
        assert_eq!(literal(r"(a|b)\"), r"\(a\|b\)\\");
    }
}
