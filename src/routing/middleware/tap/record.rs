//! The JSON format of records.

use std::collections::BTreeMap;
use std::time::Duration;

use ::http::{HeaderMap, HeaderName, Version, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use pontoon_base::{clock, date, hex};
use pontoon_http::fields::canonical;
use pontoon_http::held::Prefix;
use pontoon_http::{Request, Response};
use serde::Serialize;
use tokio::time::Instant;

/// A record as it is sent.
pub(super) struct Record {
    pub(super) id: String,
    pub(super) kind: &'static str,
    pub(super) json: Bytes,
    /// The host that the client requested.
    pub(super) host: Option<::http::HeaderValue>,
    pub(super) connection: std::sync::Arc<pontoon_http::Connection>,
}

/// The fields that both records of a request share.
#[derive(Clone)]
pub(super) struct Head {
    id: String,
    time: String,
    trace: Option<String>,
    started: Instant,
    host: Option<::http::HeaderValue>,
    connection: std::sync::Arc<pontoon_http::Connection>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RecordJson<'a> {
    id: &'a str,
    kind: &'a str,
    time: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request: Option<&'a Described>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response: Option<ResponseJson<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ResponseJson<'a> {
    status: u16,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: &'a Fields,
    #[serde(skip_serializing_if = "String::is_empty")]
    body: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    body_truncated: bool,
    /// Nanoseconds.
    duration: u64,
}

/// Lines by name, as Go writes names.
type Fields = BTreeMap<String, Vec<String>>;

fn fields<'a>(headers: &HeaderMap, names: impl IntoIterator<Item = &'a HeaderName>) -> Fields {
    let line = |value: &::http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    names
        .into_iter()
        .filter(|name| *name != header::HOST && headers.contains_key(*name))
        .map(|name| (canonical(name.as_str()), headers.get_all(name).iter().map(line).collect()))
        .collect()
}

/// A request as a record describes it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Described {
    method: String,
    url: String,
    host: String,
    proto: &'static str,
    remote_addr: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: Fields,
    #[serde(skip_serializing_if = "String::is_empty")]
    body: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    body_truncated: bool,
}

impl Described {
    /// Includes the headers in `names`, or all if that is `None`.
    pub(super) fn of(request: &Request, names: Option<&[HeaderName]>) -> Self {
        let headers = request.headers();
        Self {
            method: request.method().to_string(),
            url: request.written_target().to_owned(),
            host: request.host().unwrap_or_default().to_owned(),
            proto: match request.version() {
                Version::HTTP_10 => "HTTP/1.0",
                Version::HTTP_2 => "HTTP/2.0",
                Version::HTTP_3 => "HTTP/3.0",
                _ => "HTTP/1.1",
            },
            remote_addr: request.exchange().connection.remote.to_string(),
            headers: match names {
                Some(names) => fields(headers, names),
                None => fields(headers, headers.keys()),
            },
            body: String::new(),
            body_truncated: false,
        }
    }
}

impl Head {
    pub(super) fn new(request: &Request) -> Self {
        Self {
            id: hex::lower(&rand::random::<[u8; 16]>()),
            time: date::rfc3339_precise(clock::now()).unwrap_or_default(),
            trace: request.exchange().trace.get().map(|ids| hex::lower(&ids.trace)),
            started: Instant::now(),
            host: request.headers().get(header::HOST).cloned(),
            connection: request.exchange().connection.clone(),
        }
    }

    pub(super) fn of_request(&self, mut described: Described, taken: &Prefix) -> Record {
        described.body = STANDARD.encode(&taken.bytes);
        described.body_truncated = taken.is_cut;
        self.record("request", Some(&described), None)
    }

    fn record(
        &self,
        kind: &'static str,
        request: Option<&Described>,
        response: Option<ResponseJson<'_>>,
    ) -> Record {
        let trace_id = self.trace.as_deref();
        let record_json =
            RecordJson { id: &self.id, kind, time: &self.time, trace_id, request, response };
        Record {
            id: self.id.clone(),
            kind,
            json: serde_json::to_vec(&record_json).expect("texts and numbers are JSON").into(),
            host: self.host.clone(),
            connection: self.connection.clone(),
        }
    }
}

/// A response as its record describes it, but for its body.
pub(super) struct ResponseHead {
    head: Head,
    request: Option<Described>,
    status: u16,
    headers: Fields,
}

impl ResponseHead {
    pub(super) fn new(head: Head, request: Option<Described>, response: &Response) -> Self {
        let headers = response.headers();
        let status = response.status().as_u16();
        Self { head, request, status, headers: fields(headers, headers.keys()) }
    }

    pub(super) fn record(&self, taken: &Prefix) -> Record {
        let duration: Duration = self.head.started.elapsed();
        let response = ResponseJson {
            status: self.status,
            headers: &self.headers,
            body: STANDARD.encode(&taken.bytes),
            body_truncated: taken.is_cut,
            duration: u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX),
        };
        self.head.record("response", self.request.as_ref(), Some(response))
    }
}
