//! Transformations that undo an encoding. What is not validly encoded stays as it is.

use super::{is_space, rewrite};

/// The named entities of HTML that stand for punctuation or space.
const ENTITIES: &[(&str, u8)] = &[
    ("amp", b'&'),
    ("apos", b'\''),
    ("ast", b'*'),
    ("bsol", b'\\'),
    ("colon", b':'),
    ("commat", b'@'),
    ("comma", b','),
    ("dollar", b'$'),
    ("equals", b'='),
    ("excl", b'!'),
    ("grave", b'`'),
    ("gt", b'>'),
    ("lbrace", b'{'),
    ("lbrack", b'['),
    ("lcub", b'{'),
    ("lowbar", b'_'),
    ("lpar", b'('),
    ("lsqb", b'['),
    ("lt", b'<'),
    ("nbsp", 0xa0),
    ("newline", b'\n'),
    ("num", b'#'),
    ("percnt", b'%'),
    ("period", b'.'),
    ("plus", b'+'),
    ("quest", b'?'),
    ("quot", b'"'),
    ("rbrace", b'}'),
    ("rbrack", b']'),
    ("rcub", b'}'),
    ("rpar", b')'),
    ("rsqb", b']'),
    ("semi", b';'),
    ("sol", b'/'),
    ("tab", b'\t'),
    ("vert", b'|'),
];

/// The number of 1 to `count` digits that `text` begins with, and what follows it.
fn digits(text: &[u8], radix: u32, count: usize) -> Option<(u32, &[u8])> {
    let digits = text.iter().take(count).map_while(|&byte| char::from(byte).to_digit(radix));
    let (number, length) = digits.fold((0_u32, 0), |(number, length), digit| {
        (number.saturating_mul(radix).saturating_add(digit), length + 1)
    });
    (length > 0).then_some((number, text.get(length..)?))
}

/// The number of exactly `count` hexadecimal digits that `text` begins with, and what follows it.
pub(crate) fn hex(text: &[u8], count: usize) -> Option<(u32, &[u8])> {
    digits(text, 16, count).filter(|(_, rest)| rest.len() + count == text.len())
}

pub(crate) fn push_character(code: u32, out: &mut Vec<u8>) {
    let character = char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER);
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
}

/// Replaces each escape that `step` reads by its character. Forms that servers fold to ASCII become ASCII.
///
/// Differs: Coraza keeps the low byte of any other character, which makes `<` and `>` of the Cyrillic `м` and `о`.
fn unescape<'a>(value: &'a [u8], step: impl Fn(&'a [u8]) -> Option<(u32, &'a [u8])>) -> Vec<u8> {
    rewrite(value, |rest, out| {
        let (code, after) = step(rest)?;
        let code = match code {
            0xff01..=0xff5e => code - 0xfee0,
            0x02b9 | 0x02bc | 0x02c8 => '\''.into(),
            0x02ba => '"'.into(),
            0x2044 | 0x2215 => '/'.into(),
            0x2216 => '\\'.into(),
            0x2329 | 0xfe64 => '<'.into(),
            0x232a | 0xfe65 => '>'.into(),
            _ => code,
        };
        match u8::try_from(code) {
            Ok(byte) => out.push(byte),
            Err(_) => push_character(code, out),
        }
        Some(after)
    })
}

pub(crate) fn percent_decode(value: &[u8]) -> Vec<u8> {
    unescape(value, |rest| hex(rest.strip_prefix(b"%")?, 2))
}

fn form_escape(text: &[u8]) -> Option<(u32, &[u8])> {
    match text {
        [b'+', after @ ..] => Some((' '.into(), after)),
        [b'%', after @ ..] => hex(after, 2),
        _ => None,
    }
}

pub(crate) fn form_decode(value: &[u8]) -> Vec<u8> {
    unescape(value, form_escape)
}

pub(super) fn url_unicode(value: &[u8]) -> Vec<u8> {
    unescape(value, |rest| match rest {
        [b'%', b'u' | b'U', after @ ..] => hex(after, 4),
        _ => form_escape(rest),
    })
}

pub(super) fn hex_pairs(value: &[u8]) -> Vec<u8> {
    unescape(value, |rest| hex(rest, 2))
}

pub(super) fn sql_hex(value: &[u8]) -> Vec<u8> {
    rewrite(value, |rest, out| {
        let [b'0', b'x' | b'X', rest @ ..] = rest else { return None };
        let (pairs, after) =
            rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_hexdigit()).count() & !1);
        out.extend(hex_pairs(pairs));
        (!pairs.is_empty()).then_some(after)
    })
}

pub(super) fn html_entities(value: &[u8]) -> Vec<u8> {
    unescape(value, |rest| {
        let (code, after) = match rest.strip_prefix(b"&")? {
            [b'#', b'x' | b'X', number @ ..] => digits(number, 16, usize::MAX)?,
            [b'#', number @ ..] => digits(number, 10, usize::MAX)?,
            text => ENTITIES.iter().find_map(|&(name, byte)| {
                let (_, after) = text
                    .split_at_checked(name.len())
                    .filter(|(start, _)| start.eq_ignore_ascii_case(name.as_bytes()))?;
                // Browsers take only the oldest entities without a semicolon.
                (after.starts_with(b";") || b"&<>\"\xa0".contains(&byte))
                    .then_some((byte.into(), after))
            })?,
        };
        Some((code, after.strip_prefix(b";").unwrap_or(after)))
    })
}

/// An escape of C, after its backslash.
fn c_escape(text: &[u8]) -> Option<(u32, &[u8])> {
    let (&first, after) = text.split_first()?;
    let byte = match first {
        b'x' | b'X' => return hex(after, 2),
        b'0'..=b'3' => return digits(text, 8, 3),
        b'4'..=b'7' => return digits(text, 8, 2),
        b'a' => 7,
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 11,
        b'\\' | b'?' | b'\'' | b'"' => first,
        _ => return None,
    };
    Some((byte.into(), after))
}

pub(super) fn escape_sequences(value: &[u8]) -> Vec<u8> {
    unescape(value, |rest| c_escape(rest.strip_prefix(b"\\")?))
}

fn itself(text: &[u8]) -> Option<(u32, &[u8])> {
    text.split_first().map(|(&byte, after)| (byte.into(), after))
}

pub(super) fn javascript(value: &[u8]) -> Vec<u8> {
    unescape(value, |rest| {
        let escape = rest.strip_prefix(b"\\")?;
        let known = match escape {
            [b'u', b'{', number @ ..] => digits(number, 16, usize::MAX)
                .and_then(|(code, after)| Some((code, after.strip_prefix(b"}")?))),
            [b'u', number @ ..] => hex(number, 4),
            _ => c_escape(escape),
        };
        known.or_else(|| itself(escape))
    })
}

pub(super) fn css(value: &[u8]) -> Vec<u8> {
    let joined = rewrite(value, |rest, _| rest.strip_prefix(b"\\\n"));
    unescape(&joined, |rest| {
        let escape = rest.strip_prefix(b"\\")?;
        match digits(escape, 16, 6) {
            Some((code, [space, after @ ..])) if is_space(*space) => Some((code, after)),
            number => number.or_else(|| itself(escape)),
        }
    })
}

/// Ends at the first byte that is no digit, unless it `skips_others`.
pub(super) fn base64(value: &[u8], skips_others: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len());
    let (mut bits, mut count) = (0_u16, 0);
    for &byte in value {
        let digit = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ if skips_others || matches!(byte, b'\r' | b'\n') => continue,
            _ => break,
        };
        bits = (bits << 6) | u16::from(digit);
        count += 6;
        if count >= 8 {
            count -= 8;
            let [low, _] = u16::to_le_bytes(bits >> count);
            out.push(low);
        }
    }
    out
}
