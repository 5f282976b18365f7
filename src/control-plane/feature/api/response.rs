//! What all endpoints use to write their responses.

use http::{HeaderName, HeaderValue, StatusCode, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use pontoon_http::{Body, Response};
use pontoon_peers::MissingPeers;
use serde::Serialize;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Lists the peers whose part a response lacks.
pub const MISSING_PEERS: HeaderName = HeaderName::from_static("pontoon-missing-peers");

/// 200 with data from all peers but the `missing` ones. An object also lists them in `missingPeers`.
pub fn gathered_response(mut body: Value, missing: &MissingPeers) -> Response {
    if !missing.is_empty() {
        pontoon_json::set(&mut body, "missingPeers", json!(missing));
    }
    with_missing_peers(json_response(StatusCode::OK, &body), missing)
}

pub fn with_missing_peers(mut response: Response, missing: &MissingPeers) -> Response {
    response
        .headers_mut()
        .extend(missing_peers_header(missing).map(|names| (MISSING_PEERS, names)));
    response
}

pub(super) fn missing_peers_header(missing: &MissingPeers) -> Option<HeaderValue> {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b',');
    let names: Vec<_> =
        missing.iter().map(|name| utf8_percent_encode(name, ESCAPED).to_string()).collect();
    HeaderValue::try_from(names.join(", ")).ok().filter(|names| !names.is_empty())
}

pub fn json_response(status: StatusCode, value: &impl Serialize) -> Response {
    let mut bytes = serde_json::to_vec(value).unwrap_or_default();
    bytes.push(b'\n');
    let mut response = Response::new(Body::from(bytes::Bytes::from(bytes)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// An error of Traefik's calls: JSON that says it is text, as Go's `http.Error` makes it.
pub fn traefik_error(status: StatusCode, message: &str) -> Response {
    let mut response = json_response(status, &json!({ "message": message }));
    let headers = response.headers_mut();
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    headers.insert(header::CONTENT_TYPE, text);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A time since 1970, in RFC 3339.
pub fn timestamp(time: std::time::Duration) -> String {
    instant(i64::try_from(time.as_secs()).unwrap_or(i64::MAX))
}

pub fn instant(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}
