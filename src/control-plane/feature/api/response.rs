//! What all endpoints use to write their responses.

use http::{HeaderName, HeaderValue, StatusCode, header};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use pontoon_cluster::Revision;
use pontoon_http::{Body, Response};
use pontoon_peers::MissingPeers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Lists the peers whose part a response lacks.
pub const MISSING_PEERS: HeaderName = HeaderName::from_static("pontoon-missing-peers");

/// The result of a write.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Written{T}")]
pub struct Written<T> {
    #[serde(flatten)]
    pub body: T,
    #[serde(flatten)]
    pub progress: WriteProgress,
}

/// How far a write has become active.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WriteProgress {
    pub revision: Revision,
    /// It is active on this peer, or with `wait=all` on all peers.
    pub applied: bool,
    /// Peers that disable objects with options that their release does not know.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_releases: Vec<String>,
    /// With `wait=all`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<Vec<PeerProgress>>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PeerProgress {
    pub name: String,
    pub applied: bool,
}

/// Data from all peers that have responded.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Gathered{T}")]
pub struct Partial<T> {
    #[serde(flatten)]
    body: T,
    /// The peers whose part is missing.
    #[serde(skip_serializing_if = "MissingPeers::is_empty")]
    missing_peers: MissingPeers,
}

/// An error of Traefik's endpoints, or of pagination.
#[derive(Serialize, JsonSchema)]
pub struct TraefikError {
    message: String,
}

/// 200 with data from all peers but the `missing` ones. An object also lists them in `missingPeers`.
pub fn gathered_response(body: impl Serialize, missing: &MissingPeers) -> Response {
    let body = json!(body);
    let response = if body.is_object() {
        json_response(StatusCode::OK, &Partial { body, missing_peers: missing.clone() })
    } else {
        json_response(StatusCode::OK, &body)
    };
    with_missing_peers(response, missing)
}

/// Adds the fields of a struct to `object`, for a response that several parts contribute to.
pub fn add_fields(object: &mut Value, fields: &impl Serialize) {
    if let (Value::Object(object), Value::Object(fields)) = (object, json!(fields)) {
        object.extend(fields);
    }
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
    let mut response = json_response(status, &TraefikError { message: message.to_owned() });
    let headers = response.headers_mut();
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    headers.insert(header::CONTENT_TYPE, text);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
