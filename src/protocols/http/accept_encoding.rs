//! Reads `Accept-Encoding` (RFC 9110 §12.5.3), and lets a middleware ask for a response that it can read.

use ::http::HeaderMap;
use ::http::header::ACCEPT_ENCODING;

use super::Request;

/// A request extension: a middleware reads the response's body. If the request has no `Accept-Encoding` and the upstream sends
/// gzip all the same, as an object store does, the response is decompressed. No other forwarded response is.
#[derive(Debug, Clone, Copy)]
pub struct Decompress;

/// Asks for a response that is not compressed, whatever the client accepts.
pub fn request_plain_response(request: &mut Request) {
    request.headers_mut().remove(ACCEPT_ENCODING);
    request.extensions_mut().insert(Decompress);
}

/// Whether the client lists gzip with a weight above 0. `*` does not count.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    items(headers).any(|(name, weight)| weight > 0.0 && name.eq_ignore_ascii_case("gzip"))
}

/// What `Accept-Encoding` lists, with weights.
pub fn items(headers: &HeaderMap) -> impl Iterator<Item = (&str, f32)> {
    let lines = headers.get_all(ACCEPT_ENCODING).iter();
    lines.flat_map(|line| line.to_str().unwrap_or_default().split(',')).map(item)
}

/// An item and its weight: 0 where it cannot be read, as for Traefik.
fn item(text: &str) -> (&str, f32) {
    let (name, parameter) = match text.split_once(';') {
        Some((name, parameter)) => (name.trim(), Some(parameter.trim())),
        None => (text.trim(), None),
    };
    let weight = parameter
        .and_then(|parameter| parameter.split_once('='))
        .filter(|(name, _)| name.trim().eq_ignore_ascii_case("q"))
        .map_or(1.0, |(_, weight)| weight.trim().parse().unwrap_or(0.0));
    (name, if f32::is_finite(weight) { weight } else { 0.0 })
}
