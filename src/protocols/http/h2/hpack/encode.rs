//! The HPACK encoder for responses. It uses only the static table and literals: a dynamic table and Huffman coding would
//! cost more CPU time than the saved bytes are worth.

use ::http::{HeaderName, StatusCode};

/// A table that the client has made smaller is told to be empty (RFC 7541, 4.2): we use none.
pub(in crate::h2) const NO_TABLE: u8 = 0x20;

/// The place of `:status` in the static table, with some other value.
const STATUS: u8 = 8;

/// Puts the status that begins each response.
pub(in crate::h2) fn put_status(out: &mut Vec<u8>, status: StatusCode) {
    let index = match status.as_u16() {
        200 => 8,
        204 => 9,
        206 => 10,
        304 => 11,
        400 => 12,
        404 => 13,
        500 => 14,
        _ => {
            out.push(STATUS);
            return put_string(out, status.as_str().as_bytes());
        }
    };
    out.push(0x80 | index);
}

/// Puts a field.
pub(in crate::h2) fn put_field(out: &mut Vec<u8>, name: &HeaderName, value: &[u8]) {
    match static_index(name.as_str()) {
        0 => {
            out.push(0);
            put_string(out, name.as_str().as_bytes());
        }
        place => put_integer(out, 4, usize::from(place)),
    }
    put_string(out, value);
}

/// The index of a response header name in the static table, or 0.
fn static_index(name: &str) -> u8 {
    match name {
        "accept-ranges" => 18,
        "access-control-allow-origin" => 20,
        "age" => 21,
        "allow" => 22,
        "cache-control" => 24,
        "content-disposition" => 25,
        "content-encoding" => 26,
        "content-language" => 27,
        "content-length" => 28,
        "content-location" => 29,
        "content-range" => 30,
        "content-type" => 31,
        "date" => 33,
        "etag" => 34,
        "expires" => 36,
        "last-modified" => 44,
        "link" => 45,
        "location" => 46,
        "proxy-authenticate" => 48,
        "refresh" => 52,
        "retry-after" => 53,
        "server" => 54,
        "set-cookie" => 55,
        "strict-transport-security" => 56,
        "vary" => 59,
        "via" => 60,
        "www-authenticate" => 61,
        _ => 0,
    }
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_integer(out, 7, text.len());
    out.extend_from_slice(text);
}

/// An integer in the last `bits` of a byte, whose others are 0, and in those behind it.
#[inline]
fn put_integer(out: &mut Vec<u8>, bits: u32, value: usize) {
    let mask = u8::MAX >> (8 - bits);
    match u8::try_from(value) {
        Ok(small) if small < mask => out.push(small),
        _ => {
            out.push(mask);
            put_continuation(out, value - usize::from(mask));
        }
    }
}

fn put_continuation(out: &mut Vec<u8>, mut rest: usize) {
    while rest >= 0x80 {
        out.push(0x80 | u8::try_from(rest & 0x7f).unwrap_or_default());
        rest >>= 7;
    }
    out.push(u8::try_from(rest).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    use super::super::table::ENTRIES;
    use super::*;

    #[test]
    fn places_are_those_of_the_static_table() {
        let mut found = 0;
        for (index, (name, _)) in (1_u8..).zip(ENTRIES) {
            match static_index(name) {
                0 => {}
                place => {
                    assert_eq!(place, index, "{name}");
                    found += 1;
                }
            }
        }
        assert_eq!(found, 27);
        for status in [200, 204, 206, 304, 400, 404, 500_u16] {
            let mut out = Vec::new();
            put_status(&mut out, StatusCode::from_u16(status).unwrap());
            let (name, value) = ENTRIES[usize::from(out[0] & 0x7f) - 1];
            assert_eq!((name, value), (":status", &*status.to_string()));
        }
    }
}
