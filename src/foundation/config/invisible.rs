//! Characters that cannot be seen, or not told from a space. They come with text that is copied from a web page or a chat.

/// Such as `a no-break space (U+00A0)`; `None` for a character that can be seen. Joiners are not named: some scripts need them.
pub fn name(character: char) -> Option<String> {
    let what = match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{205f}' | '\u{3000}' => "a typographic space",
        '\u{180e}' | '\u{200b}' | '\u{2060}' => "a zero-width space",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' => "a soft hyphen",
        '\u{85}' | '\u{2028}' | '\u{2029}' => "a Unicode line break",
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
            "a direction mark"
        }
        '\t' | '\n' | '\r' => return None,
        other if other.is_control() => "a control character",
        _ => return None,
    };
    Some(format!("{what} (U+{:04X})", u32::from(character)))
}

/// The first such character in `text`: its column, from 1, and its name.
pub(crate) fn find(text: &str) -> Option<(usize, String)> {
    (1..).zip(text.chars()).find_map(|(column, character)| Some((column, name(character)?)))
}
