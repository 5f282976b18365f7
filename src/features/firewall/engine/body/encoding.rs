//! The character encodings of XML, as far as rules need them: ASCII must appear to them as it does to the application.

use super::Fault;

const UNSUPPORTED: Fault = Fault::Malformed("the encoding of the XML is not supported");

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    /// Each byte below 128 is that character of ASCII.
    Ascii,
    Utf16,
    /// The second byte of a character may look like ASCII.
    ShiftJis,
    /// GBK, Big5 and their kin: any byte above 128 begins a pair, whose second byte may look like ASCII.
    Paired,
}

impl Encoding {
    pub(super) fn named(name: &str) -> Result<Self, Fault> {
        let name = name.to_ascii_lowercase();
        let is = |starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
        if is(&["utf-8", "utf8", "us-ascii", "ascii", "iso-8859-", "latin", "windows-125"])
            || is(&["koi8-", "euc-jp"])
        {
            Ok(Self::Ascii)
        } else if is(&["utf-16"]) {
            Ok(Self::Utf16)
        } else if is(&["shift_jis", "shift-jis", "sjis", "windows-31j"]) {
            Ok(Self::ShiftJis)
        } else if is(&["gb2312", "gbk", "gb18030", "big5", "euc-kr"]) {
            Ok(Self::Paired)
        } else {
            Err(UNSUPPORTED)
        }
    }

    /// The text with a replacement for each character of two bytes; `None` if no such character has a byte of ASCII.
    pub(super) fn without_pairs(self, body: &[u8]) -> Option<String> {
        let begins_pair = |byte: u8| match self {
            Self::Ascii | Self::Utf16 => false,
            Self::ShiftJis => matches!(byte, 0x81..=0x9f | 0xe0..=0xfc),
            Self::Paired => matches!(byte, 0x81..=0xfe),
        };
        if matches!(self, Self::Ascii | Self::Utf16) {
            return None;
        }
        let (mut text, mut hides_ascii) = (String::with_capacity(body.len()), false);
        let mut bytes = body.iter().copied().peekable();
        while let Some(byte) = bytes.next() {
            let second =
                bytes.next_if(|next| begins_pair(byte) && matches!(next, b'0'..=b'9' | 0x40..));
            hides_ascii |= second.is_some_and(|second| second.is_ascii());
            text.push(if byte.is_ascii() { byte.into() } else { char::REPLACEMENT_CHARACTER });
        }
        hides_ascii.then_some(text)
    }
}

/// The text of a body whose first bytes show UTF-16 (XML 1.0, appendix F).
pub(super) fn from_utf16(body: &[u8]) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match body {
        [0xff, 0xfe, ..] | [b'<', 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, b'<', ..] => u16::from_be_bytes,
        _ => return None,
    };
    let units = body.as_chunks().0.iter().map(|&pair| unit(pair));
    let letters = char::decode_utf16(units).map(|it| it.unwrap_or(char::REPLACEMENT_CHARACTER));
    Some(letters.skip_while(|&letter| letter == '\u{feff}').collect())
}
