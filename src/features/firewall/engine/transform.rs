//! Transformations (`t:`), and the bytes without which each leaves a value as it is.

mod decode;

use std::sync::LazyLock;

use memchr::memmem;
use sha1::Digest;

pub(crate) use self::decode::{form_decode, hex, percent_decode, push_character};

const SPACES: &[u8] = b" \t\n\x0b\x0c\r";

/// What a value must hold for a transformation to change it.
enum Needs {
    Nothing,
    OneOf(&'static [u8]),
    Byte(fn(&u8) -> bool),
}

type Function = fn(&[u8]) -> Vec<u8>;

const TABLE: &[(&str, Needs, Function)] = &[
    ("base64decode", Needs::Nothing, |value| decode::base64(value, false)),
    ("base64decodeext", Needs::Nothing, |value| decode::base64(value, true)),
    ("base64encode", Needs::Nothing, base64_encode),
    (
        "cmdline",
        Needs::Byte(|byte| byte.is_ascii_uppercase() || b"\"'\\^,; \t\r\n".contains(byte)),
        command_line,
    ),
    ("compresswhitespace", Needs::OneOf(SPACES), compress_whitespace),
    ("cssdecode", Needs::OneOf(b"\\"), decode::css),
    ("escapeseqdecode", Needs::OneOf(b"\\"), decode::escape_sequences),
    ("hexdecode", Needs::Nothing, decode::hex_pairs),
    ("hexencode", Needs::Nothing, |value| value.iter().copied().flat_map(hex_digits).collect()),
    ("htmlentitydecode", Needs::OneOf(b"&"), decode::html_entities),
    ("jsdecode", Needs::OneOf(b"\\"), decode::javascript),
    ("length", Needs::Nothing, |value| value.len().to_string().into()),
    ("lowercase", Needs::Byte(u8::is_ascii_uppercase), <[u8]>::to_ascii_lowercase),
    ("md5", Needs::Nothing, |value| md5::Md5::digest(value).to_vec()),
    ("normalizepath", Needs::OneOf(b"/"), normalize_path),
    ("normalizepathwin", Needs::OneOf(b"/\\"), |value| {
        normalize_path(&replace(value, b'\\', b'/'))
    }),
    ("removecomments", Needs::OneOf(b"*-#"), remove_comments),
    ("removecommentschar", Needs::OneOf(b"*-#"), remove_comment_marks),
    ("removenulls", Needs::OneOf(b"\0"), |value| {
        value.iter().copied().filter(|&byte| byte != 0).collect()
    }),
    ("removewhitespace", Needs::Byte(|byte| is_space(*byte) || *byte == 0xa0), remove_whitespace),
    ("replacecomments", Needs::OneOf(b"*"), replace_comments),
    ("replacenulls", Needs::OneOf(b"\0"), |value| replace(value, 0, b' ')),
    ("sha1", Needs::Nothing, |value| sha1::Sha1::digest(value).to_vec()),
    ("sqlhexdecode", Needs::OneOf(b"xX"), decode::sql_hex),
    ("trim", Needs::OneOf(SPACES), |value| value.trim_ascii().to_vec()),
    ("trimleft", Needs::OneOf(SPACES), |value| value.trim_ascii_start().to_vec()),
    ("trimright", Needs::OneOf(SPACES), |value| value.trim_ascii_end().to_vec()),
    ("uppercase", Needs::Byte(u8::is_ascii_lowercase), <[u8]>::to_ascii_uppercase),
    ("urldecode", Needs::OneOf(b"%+"), form_decode),
    ("urldecodeuni", Needs::OneOf(b"%+"), decode::url_unicode),
    ("urlencode", Needs::Nothing, url_encode),
    ("utf8tounicode", Needs::Byte(|byte| !byte.is_ascii()), utf8_to_unicode),
];

/// A position in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transformation(usize);

impl Transformation {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..TABLE.len()).map(Self)
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase().replace("normalise", "normalize");
        TABLE.iter().position(|(own, ..)| *own == name).map(Self)
    }

    pub(crate) fn bit(self) -> u64 {
        1 << self.0
    }

    pub(crate) fn apply(self, value: &[u8]) -> Vec<u8> {
        let (.., function) = TABLE.get(self.0).expect("a transformation is made from the table");
        function(value)
    }
}

#[derive(Default)]
pub(crate) struct Pipeline {
    steps: Vec<Transformation>,
    bits: u64,
}

impl Pipeline {
    pub(crate) fn push(&mut self, step: Transformation) {
        self.steps.push(step);
        self.bits |= step.bit();
    }

    pub(crate) fn steps(&self) -> &[Transformation] {
        &self.steps
    }

    pub(crate) fn bits(&self) -> u64 {
        self.bits
    }
}

/// The bits of the transformations that may change `value`.
pub(crate) fn may_change(value: &[u8]) -> u64 {
    fn bits(byte: Option<u8>) -> u64 {
        let changing =
            TABLE.iter().zip(Transformation::all()).filter(|((_, needs, _), _)| match needs {
                Needs::Nothing => true,
                Needs::OneOf(bytes) => byte.is_some_and(|byte| bytes.contains(&byte)),
                Needs::Byte(test) => byte.as_ref().is_some_and(test),
            });
        changing.map(|(_, step)| step.bit()).sum()
    }
    static BITS: LazyLock<(u64, [u64; 256])> =
        LazyLock::new(|| (bits(None), std::array::from_fn(|byte| bits(u8::try_from(byte).ok()))));
    let (always, by_byte) = &*BITS;
    value
        .iter()
        .filter_map(|&byte| by_byte.get(usize::from(byte)))
        .fold(*always, |all, bits| all | bits)
}

/// Copies `value`, but where `step` writes something else for the beginning of the rest and returns what follows it.
fn rewrite<'a>(
    value: &'a [u8],
    mut step: impl FnMut(&'a [u8], &mut Vec<u8>) -> Option<&'a [u8]>,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len());
    let mut rest = value;
    while let [first, others @ ..] = rest {
        rest = step(rest, &mut out).unwrap_or_else(|| {
            out.push(*first);
            others
        });
    }
    out
}

fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn replace(value: &[u8], from: u8, to: u8) -> Vec<u8> {
    value.iter().map(|&byte| if byte == from { to } else { byte }).collect()
}

pub(crate) fn hex_digits(byte: u8) -> [u8; 2] {
    [byte >> 4, byte & 15].map(|digit| if digit < 10 { b'0' + digit } else { b'a' + digit - 10 })
}

fn base64_encode(value: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut out = Vec::new();
    for chunk in value.chunks(3) {
        let bits: usize =
            chunk.iter().zip([16, 8, 0]).map(|(&byte, shift)| usize::from(byte) << shift).sum();
        out.extend(
            [18, 12, 6, 0]
                .iter()
                .take(chunk.len() + 1)
                .filter_map(|shift| DIGITS.get((bits >> shift) & 63_usize)),
        );
    }
    out.resize(out.len().next_multiple_of(4), b'=');
    out
}

fn command_line(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len());
    for &byte in value {
        let byte = match byte {
            b'"' | b'\'' | b'\\' | b'^' => continue,
            b',' | b';' | b'\t' | b'\r' | b'\n' => b' ',
            other => other.to_ascii_lowercase(),
        };
        if matches!(byte, b' ' | b'/' | b'(') {
            out.pop_if(|last| *last == b' ');
        }
        out.push(byte);
    }
    out
}

fn compress_whitespace(value: &[u8]) -> Vec<u8> {
    let mut out: Vec<u8> =
        value.iter().map(|&byte| if is_space(byte) { b' ' } else { byte }).collect();
    out.dedup_by(|one, other| *one == b' ' && *other == b' ');
    out
}

/// A no-break space goes too, but not the same byte inside another character.
fn remove_whitespace(value: &[u8]) -> Vec<u8> {
    rewrite(value, |rest, out| match rest {
        [0xc2, 0xa0, after @ ..] => Some(after),
        [0xa0, after @ ..] if out.last().is_none_or(u8::is_ascii) => Some(after),
        [byte, after @ ..] if is_space(*byte) => Some(after),
        _ => None,
    })
}

fn normalize_path(value: &[u8]) -> Vec<u8> {
    if !value.contains(&b'/') {
        return value.to_vec();
    }
    let is_absolute = value.starts_with(b"/");
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in value.split(|&byte| byte == b'/') {
        match segment {
            b"" | b"." => {}
            b".." if segments.pop_if(|last| *last != b"..").is_some() || is_absolute => {}
            _ => segments.push(segment),
        }
    }
    if value.ends_with(b"/") {
        segments.push(b"");
    }
    let mut out = segments.join(&b'/');
    if is_absolute {
        out.insert(0, b'/');
    }
    out
}

/// What follows the first `end`; nothing if there is none.
fn past<'a>(value: &'a [u8], end: &[u8]) -> &'a [u8] {
    memmem::find(value, end).and_then(|at| value.get(at + end.len()..)).unwrap_or_default()
}

fn remove_comments(value: &[u8]) -> Vec<u8> {
    rewrite(value, |rest, _| match rest {
        [b'/', b'*', after @ ..] => Some(past(after, b"*/")),
        [b'<', b'!', b'-', b'-', after @ ..] => Some(past(after, b"-->")),
        [b'-', b'-', ..] | [b'#', ..] => Some(&[]),
        _ => None,
    })
}

fn remove_comment_marks(value: &[u8]) -> Vec<u8> {
    rewrite(value, |rest, _| {
        ["/*", "*/", "<!--", "-->", "--", "#"]
            .iter()
            .find_map(|mark| rest.strip_prefix(mark.as_bytes()))
    })
}

fn replace_comments(value: &[u8]) -> Vec<u8> {
    rewrite(value, |rest, out| {
        let comment = rest.strip_prefix(b"/*")?;
        out.push(b' ');
        Some(past(comment, b"*/"))
    })
}

fn url_encode(value: &[u8]) -> Vec<u8> {
    rewrite(value, |rest, out| {
        match *rest.first()? {
            b' ' => out.push(b'+'),
            byte if byte.is_ascii_alphanumeric() || byte == b'*' => return None,
            byte => out.extend(std::iter::once(b'%').chain(hex_digits(byte))),
        }
        rest.get(1..)
    })
}

fn utf8_to_unicode(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len());
    for chunk in value.utf8_chunks() {
        for character in chunk.valid().chars() {
            match u16::try_from(character) {
                Ok(code @ 0x80..) => {
                    out.extend(b"%u");
                    out.extend(code.to_be_bytes().map(hex_digits).as_flattened());
                }
                _ => push_character(character.into(), &mut out),
            }
        }
        out.extend(chunk.invalid());
    }
    out
}

#[cfg(test)]
mod tests;
