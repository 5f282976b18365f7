//! Helpers for header and trailer fields.

use ::http::header::{CONNECTION, HOST, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE};
use ::http::{HeaderMap, HeaderName};
use pontoon_base::prefetch::Region;

/// A request gets so many fields on its way to a server: the map would grow again and again for them.
pub const ADDED_FIELDS: usize = 8;

/// Whether a field belongs to HTTP/1 alone: no request of a later version may have it (RFC 9113, 8.2.2; RFC 9114, 4.2).
#[inline]
pub(super) fn is_connection_specific(name: &str) -> bool {
    matches!(
        name,
        "connection" | "keep-alive" | "proxy-connection" | "transfer-encoding" | "upgrade"
    )
}

/// Whether a field is one of [`HTTP1_RESPONSE_FIELDS`].
#[inline]
pub(super) fn is_http1_response_field(name: &str) -> bool {
    name == "te" || is_connection_specific(name)
}

/// The fields that no HTTP/2 or HTTP/3 response may have, as parsed names: removing those is cheaper than removing strings.
pub(super) const HTTP1_RESPONSE_FIELDS: [HeaderName; 6] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    TE,
    TRANSFER_ENCODING,
    UPGRADE,
];

/// `x-auth-user` as Go writes it: `X-Auth-User`.
pub fn canonical(name: &str) -> String {
    let mut upper = true;
    let letters = name.chars().map(|letter| {
        let cased = if upper { letter.to_ascii_uppercase() } else { letter };
        upper = letter == '-';
        cased
    });
    letters.collect()
}

/// The `Host` of a request. Nearly all clients send it first, which spares hashing the name for each of its many readers.
#[inline]
pub fn host(headers: &HeaderMap) -> Option<&HeaderValue> {
    match headers.iter().next() {
        Some((name, value)) if *name == HOST => Some(value),
        _ => headers.get(HOST),
    }
}

/// Where the first `count` fields of a map are, or will be. Empty for an empty map.
#[inline]
pub fn region(headers: &HeaderMap, count: usize) -> Region {
    // An entry also has a hash, and links to further values.
    const ENTRY_BYTES: usize = size_of::<(HeaderName, HeaderValue, [usize; 4])>();
    let first = headers.values().next();
    first.map_or_default(|value| Region::starting_at(value, count * ENTRY_BYTES))
}

/// Removes the fields with the names that are meant. False: there was none.
pub fn remove(fields: &mut HeaderMap, is_meant: impl Fn(&HeaderName) -> bool) -> bool {
    if !fields.keys().any(&is_meant) {
        return false;
    }
    let found: Vec<HeaderName> = fields.keys().filter(|name| is_meant(name)).cloned().collect();
    for name in &found {
        fields.remove(name);
    }
    true
}
