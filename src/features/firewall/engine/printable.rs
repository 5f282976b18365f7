//! Text of a request or a rule file, made safe to log and to show.

use std::fmt::Write;

pub(crate) const NAME_BYTES_MAX: usize = 128;

/// Escapes control characters, marks of direction and what is not UTF-8, and cuts the result with `…`.
pub(crate) fn printable(text: &[u8], bytes_max: usize) -> String {
    let mut out = String::new();
    for chunk in text.get(..bytes_max + 4).unwrap_or(text).utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_control()
                || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
            {
                out.extend(character.escape_default());
            } else {
                out.push(character);
            }
        }
        write!(out, "{}", chunk.invalid().escape_ascii()).expect("a string takes any text");
    }
    if out.len() > bytes_max {
        out.truncate(out.floor_char_boundary(bytes_max));
        out.push('…');
    }
    out
}
