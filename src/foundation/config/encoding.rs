//! From the bytes of a file to its text, however an editor or a shell has saved it.

use std::io;
use std::path::Path;

/// The lines of a list file, without blank ones, a spreadsheet's empty rows, and comments after `#`.
pub fn list_items(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split(['\r', '\n']).filter_map(|line| line.split('#').next()).map(str::trim);
    lines.filter(|line| !line.chars().all(|c| c.is_whitespace() || matches!(c, ',' | ';' | '"')))
}

/// The text of a file: see [`text_of`].
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    text_of(&std::fs::read(crate::machine::path(path))?)
}

/// The text of `bytes`: UTF-8, or UTF-16 in either byte order if it starts with a byte order mark, as `PowerShell` writes it. The
/// mark is no part of the text. A comment may be in any other encoding; elsewhere, a guess could change a value.
pub fn text_of(bytes: &[u8]) -> io::Result<String> {
    let pair: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return utf8(without_mark(bytes)),
    };
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().skip(1).map(|two| pair(*two)).collect();
    let text = if rest.is_empty() { String::from_utf16(&units).ok() } else { None };
    text.ok_or_else(|| {
        invalid("starts with a UTF-16 mark, but is not UTF-16: save the file as UTF-8")
    })
}

/// The text of a file whose lines are independent, such as a list of users or PEM with remarks: one line in another encoding must
/// not cost the others. Binary data is an error. A bare CR between lines becomes LF.
pub fn lines_of(bytes: &[u8]) -> io::Result<String> {
    let text = text_of(bytes).or_else(|_not_unicode| {
        let is_binary =
            bytes.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        let text = with_latin_1(without_mark(bytes));
        if is_binary && !text.contains("-----BEGIN") {
            return Err(invalid("neither text nor PEM: convert a .pfx or .p12 with `openssl pkcs12 -nodes -in FILE`, and a DER certificate with `openssl x509 -inform der -in FILE`"));
        }
        Ok(text)
    })?;
    let mut lines = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        let (content, ending) = line.split_at(line.trim_end_matches(['\r', '\n']).len());
        lines.push_str(&content.replace('\r', "\n"));
        lines.push_str(ending);
    }
    Ok(lines)
}

/// UTF-8, with each byte that is not valid there read as Latin-1.
pub fn with_latin_1(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|byte| char::from(*byte)));
    }
    text
}

fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

fn utf8(bytes: &[u8]) -> io::Result<String> {
    if let Ok(text) = str::from_utf8(bytes) {
        return Ok(text.to_owned());
    }
    let is_wrong = |line: &[u8]| {
        let first = line.utf8_chunks().next();
        first.is_some_and(|chunk| !chunk.invalid().is_empty() && !ends_in_comment(chunk.valid()))
    };
    match bytes.split(|byte| *byte == b'\n').position(is_wrong) {
        Some(line) => {
            Err(invalid(&format!("line {} is not UTF-8: save the file as UTF-8", line + 1)))
        }
        // Windows-1252 has letters where Latin-1 has control characters, which YAML rejects even in comments.
        None => Ok(String::from_utf8_lossy(bytes).into_owned()),
    }
}

/// Whether the start of a line has a `#` that begins a word outside quotes.
fn ends_in_comment(start: &str) -> bool {
    let (mut quote, mut previous) = (None, ' ');
    for character in start.chars() {
        match (quote, character) {
            (None, '#') if previous.is_whitespace() => return true,
            (None, '"' | '\'') => quote = Some(character),
            (Some(open), _) if open == character && previous != '\\' => quote = None,
            _ => {}
        }
        previous = character;
    }
    false
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comments_may_be_in_another_encoding() {
        for bytes in [&b"# B\xfcro\na: 1"[..], b"a: 'x' # \x80 5\n", b"\xef\xbb\xbf  #\xe4"] {
            assert!(text_of(bytes).is_ok(), "{}", bytes.escape_ascii());
        }
        for bytes in [&b"# ok\na: B\xfcro # x"[..], b"\na: 'x # \xfc'", b"\na: x#\xfc"] {
            let error = text_of(bytes).unwrap_err().to_string();
            assert_eq!(error, "line 2 is not UTF-8: save the file as UTF-8");
        }
    }

    #[test]
    fn empty_rows_are_no_items() {
        assert!(list_items("a\r,,\n; ;\n\"\",\"\"\nb").eq(["a", "b"]));
    }

    #[test]
    fn a_line_in_latin_1_does_not_cost_the_others() {
        assert_eq!(lines_of(b"j\xf6rg:x\r\n\xc3\xa9:y").unwrap(), "j\u{f6}rg:x\r\n\u{e9}:y");
    }
}
