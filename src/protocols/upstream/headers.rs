//! Removes hop-by-hop headers (RFC 9110, 7.6.1) as Go's `ReverseProxy` does.

use ::http::header::{CONNECTION, CONTENT_LENGTH, Entry, HOST, TE, UPGRADE};
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderName, HeaderValue, Method};
use bytes::Bytes;
use pontoon_http::ProxyError;

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Removes what was meant for us from a request. Gives the protocol that the client wants to switch to.
///
/// `Trailer` stays, as it does in effect in Go: it announces what crosses the proxy.
pub(super) fn clean_request(headers: &mut HeaderMap) -> Result<Option<HeaderValue>, ProxyError> {
    if !has_hop_by_hop(headers) {
        return Ok(None);
    }
    let upgrade = requested_upgrade(headers).filter(|protocol| !is_http_upgrade(protocol));
    if upgrade.as_ref().is_some_and(|protocol| protocol.to_str().is_err()) {
        return Err(ProxyError::BadRequest("the Upgrade header is not printable"));
    }
    let takes_trailers = has_token(headers, &TE, "trailers");
    remove_hop_by_hop(headers);
    if takes_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    if let Some(protocol) = &upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol.clone());
    }
    Ok(upgrade)
}

/// Whether a request with an empty body is sent with `Content-Length: 0`.
///
/// Differs: Traefik removes that header from methods such as GET and DELETE, although the client may have signed it.
#[inline]
pub(super) fn declares_empty_body(request: &Parts) -> bool {
    matches!(request.method, Method::POST | Method::PUT | Method::PATCH)
        || request.headers.get(CONTENT_LENGTH).is_some_and(|length| length == "0")
}

/// Removes what was meant for us from a final response.
pub(super) fn clean_response(headers: &mut HeaderMap) {
    if has_hop_by_hop(headers) {
        remove_hop_by_hop(headers);
    }
}

/// Whether an upgrade leads to HTTP again: h2c, which RFC 9113, section 3.1 deprecates, or TLS (RFC 2817). Later requests on
/// such a connection would bypass all routers and middlewares.
///
/// Differs: Traefik passes on the one to TLS.
fn is_http_upgrade(protocol: &HeaderValue) -> bool {
    protocol.as_bytes().split(|&byte| byte == b',').any(|name| {
        let name = name.split(|&byte| byte == b'/').next().unwrap_or_default().trim_ascii();
        [&b"h2c"[..], b"h2", b"http", b"tls"].iter().any(|it| name.eq_ignore_ascii_case(it))
    })
}

/// The protocol in `Upgrade`, where `Connection` lists it.
pub(super) fn requested_upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    if has_token(headers, &CONNECTION, "upgrade") { headers.get(UPGRADE).cloned() } else { None }
}

/// Adds the client's address to `X-Forwarded-For`, folding several lines into one. An empty line stands for an address, too, as
/// with Go.
pub(super) fn append_forwarded_for(headers: &mut HeaderMap, client: &HeaderValue) {
    let mut known = match headers.entry(FORWARDED_FOR) {
        Entry::Occupied(known) => known,
        Entry::Vacant(none) => {
            none.insert(client.clone());
            return;
        }
    };
    let lines: Vec<&[u8]> = known.iter().chain([client]).map(HeaderValue::as_bytes).collect();
    // Values joined by a comma are a value again.
    let folded = HeaderValue::from_maybe_shared(Bytes::from(lines.join(b", ".as_slice())));
    known.insert(folded.unwrap_or_else(|_error| client.clone()));
}

/// One pass over the names, since most messages have none of them.
fn has_hop_by_hop(headers: &HeaderMap) -> bool {
    headers.keys().any(is_hop_by_hop)
}

fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection"
            | "keep-alive"
            | "te"
            | "transfer-encoding"
            | "upgrade"
            | "proxy-connection"
            | "proxy-authenticate"
            | "proxy-authorization"
    )
}

fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let listed: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(|value| value.as_bytes().split(|&byte| byte == b','))
        // What most servers list goes anyway.
        .filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"))
        .filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok())
        // Whose message it is and where it ends is not for `Connection` to say.
        .filter(|name| name != HOST && name != CONTENT_LENGTH)
        .collect();
    for name in listed {
        headers.remove(name);
    }
    let goes = |name: &&HeaderName| is_hop_by_hop(name) || name.as_str() == "http2-settings";
    while let Some(name) = headers.keys().find(goes).cloned() {
        headers.remove(name);
    }
}

/// Whether a comma-separated header contains `token`, ignoring case.
fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .flat_map(|value| value.as_bytes().split(|&byte| byte == b','))
        .any(|part| part.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Lines = [(&'static str, &'static str)];

    fn map(lines: &Lines) -> HeaderMap {
        lines
            .iter()
            .map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn requests_lose_what_was_meant_for_the_proxy() {
        let table: [(&Lines, &Lines); 7] = [
            (&[("host", "a"), ("accept", "*")], &[("host", "a"), ("accept", "*")]),
            (&[("connection", "keep-alive"), ("keep-alive", "timeout=5")], &[]),
            (
                &[("connection", "X-A, x-b"), ("x-a", "1"), ("x-b", "2"), ("x-c", "3")],
                &[("x-c", "3")],
            ),
            (
                &[("connection", "Host, Content-Length"), ("host", "a"), ("content-length", "3")],
                &[("host", "a"), ("content-length", "3")],
            ),
            (&[("te", "gzip, Trailers")], &[("te", "trailers")]),
            (&[("te", "gzip"), ("proxy-authorization", "x"), ("proxy-connection", "close")], &[]),
            (
                &[("upgrade", "h2c"), ("trailer", "x"), ("transfer-encoding", "chunked")],
                &[("trailer", "x")],
            ),
        ];
        for (given, left) in table {
            let mut headers = map(given);
            assert_eq!(clean_request(&mut headers).unwrap(), None);
            assert_eq!(headers, map(left), "{given:?}");
        }
    }

    #[test]
    fn an_upgrade_is_passed_on_alone() {
        let mut headers = map(&[("connection", "keep-alive, upgrade"), ("upgrade", "websocket")]);
        let upgrade = clean_request(&mut headers).unwrap().unwrap();
        assert_eq!(upgrade, "websocket");
        assert_eq!(headers, map(&[("connection", "Upgrade"), ("upgrade", "websocket")]));
    }

    #[test]
    fn upgrades_that_lead_back_to_http_are_not_passed_on() {
        for protocol in ["h2c", "H2C", "websocket, h2c", "h2c/1", "TLS/1.0", "HTTP/2.0", "h2"] {
            let mut headers = map(&[
                ("connection", "upgrade"),
                ("upgrade", protocol),
                ("http2-settings", "AAMAAABk"),
                ("x", "y"),
            ]);
            assert_eq!(clean_request(&mut headers).unwrap(), None, "{protocol}");
            assert_eq!(headers, map(&[("x", "y")]));
        }
    }

    #[test]
    fn the_client_is_added_behind_those_before_it() {
        let client = HeaderValue::from_static("9.9.9.9");
        let line = |value| ("x-forwarded-for", value);
        let table: [(&Lines, &str); 4] = [
            (&[], "9.9.9.9"),
            (&[line("1.1.1.1")], "1.1.1.1, 9.9.9.9"),
            (&[line("1.1.1.1"), line("2.2.2.2")], "1.1.1.1, 2.2.2.2, 9.9.9.9"),
            (&[line("")], ", 9.9.9.9"),
        ];
        for (given, expected) in table {
            let mut headers = map(given);
            append_forwarded_for(&mut headers, &client);
            let got: Vec<_> = headers.get_all("x-forwarded-for").iter().collect();
            assert_eq!(got, [expected]);
        }
    }
}
