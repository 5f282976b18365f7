//! One line of the access log, in each format.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::time::Duration;

use ::http::{HeaderMap, HeaderValue, Version};
use itoa::Integer;
use pontoon_http::geo;
use pontoon_http::url::replace_login;
use time::UtcOffset;

use super::fields::{AI_FIELDS, FIELDS, Field, Fields, Mode, Name};
use super::subject::subject;
use super::{text, times};
use crate::otlp::messages::KeyValue;
use crate::{Summary, otlp};

const REDACTED: &str = "REDACTED";
/// Stands before the names of trailers, as in Go.
const TRAILER: &str = "Trailer:";
static LEVEL: Name = Name::new("level");
static MESSAGE: Name = Name::new("msg");
static TIME: Name = Name::new("time");

/// How lines are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// The Common Log Format with Traefik's additions.
    Common,
    /// The Common Log Format with referrer and user agent.
    Generic,
    Json,
}

/// What a line tells.
pub(super) struct Line<'a> {
    pub(super) summary: &'a Summary<'a>,
    pub(super) fields: &'a Fields,
    /// Number of the request since the start of the process.
    pub(super) count: u64,
    /// When the request ended, since the Unix epoch.
    pub(super) now: Duration,
    /// Of local time.
    pub(super) offset: UtcOffset,
}

impl Line<'_> {
    /// The line as attributes of a log record.
    pub(super) fn attributes(&self) -> Vec<KeyValue> {
        let mut all = Vec::new();
        let host = self.host();
        for (field, name) in FIELDS.iter().filter(|(field, _)| self.fields.keeps(*field)) {
            self.member(&mut all, *field, name, &host);
        }
        let trailers = self.summary.response_trailers;
        self.headers(&mut all, "request_", self.summary.request_headers, None);
        self.headers(&mut all, "origin_", self.summary.origin_headers, trailers);
        self.headers(&mut all, "downstream_", self.summary.response_headers, trailers);
        all
    }

    /// Appends the line to `out`, with its line feed.
    pub(super) fn write(&self, format: Format, out: &mut Vec<u8>) {
        match format {
            Format::Common => self.common(out),
            Format::Generic => {
                self.generic(out);
                out.push(b'\n');
            }
            Format::Json => self.json(out),
        }
    }

    fn common(&self, out: &mut Vec<u8>) {
        self.generic(out);
        out.push(b' ');
        self.number(out, Field::RequestCount, self.count);
        out.push(b' ');
        self.quoted(out, Field::RouterName, self.summary.router_name().as_deref());
        out.push(b' ');
        let url = self.summary.server_url.map(|url| replace_login(url, ""));
        self.quoted(out, Field::ServiceUrl, url.as_deref());
        let kept = self.fields.keeps(Field::Duration);
        out.push(b' ');
        text::number(out, if kept { self.summary.duration.as_millis() } else { 0 });
        out.extend_from_slice(b"ms");
        if self.fields.names_reason {
            out.push(b' ');
            quote(out, self.summary.failure.map(|failure| failure.kind.as_str()));
        }
        out.push(b'\n');
    }

    fn generic(&self, out: &mut Vec<u8>) {
        let summary = self.summary;
        self.plain(out, Field::ClientHost, &self.client_host());
        out.extend_from_slice(b" - ");
        self.plain(out, Field::ClientUsername, summary.username.unwrap_or_default());
        out.extend_from_slice(b" [");
        self.clf_time(out);
        out.extend_from_slice(b"] \"");
        self.plain(out, Field::RequestMethod, summary.method.as_str());
        out.push(b' ');
        self.plain(out, Field::RequestPath, &self.path());
        out.push(b' ');
        self.plain(out, Field::RequestProtocol, protocol(summary.version));
        out.extend_from_slice(b"\" ");
        self.number(out, Field::DownstreamStatus, summary.status);
        out.push(b' ');
        self.number(out, Field::DownstreamContentSize, summary.response_bytes);
        out.push(b' ');
        self.quoted_header(out, "referer");
        out.push(b' ');
        self.quoted_header(out, "user-agent");
    }

    /// A value outside of quotes; `-` where there is none.
    fn plain(&self, out: &mut Vec<u8>, field: Field, value: &str) {
        if value.is_empty() || !self.fields.keeps(field) {
            out.push(b'-');
        } else {
            text::escaped(out, value);
        }
    }

    fn number(&self, out: &mut Vec<u8>, field: Field, value: impl Integer) {
        if self.fields.keeps(field) { text::number(out, value) } else { out.push(b'-') }
    }

    fn quoted(&self, out: &mut Vec<u8>, field: Field, value: Option<&str>) {
        quote(out, value.filter(|_| self.fields.keeps(field)));
    }

    fn quoted_header(&self, out: &mut Vec<u8>, name: &str) {
        let value = self.summary.request_headers.and_then(|headers| headers.get(name));
        match (value, self.fields.header(name)) {
            (None, _) | (_, Mode::Drop) => quote(out, None),
            (Some(_), Mode::Redact) => quote(out, Some(REDACTED)),
            (Some(value), Mode::Keep) => quote(out, Some(&header_text(value))),
        }
    }

    fn start(&self) -> Duration {
        self.now.saturating_sub(self.summary.duration)
    }

    fn clf_time(&self, out: &mut Vec<u8>) {
        let offset = if self.fields.keeps(Field::StartUtc) {
            UtcOffset::UTC
        } else if self.fields.keeps(Field::StartLocal) {
            self.offset
        } else {
            out.push(b'-');
            return;
        };
        times::put_clf(out, self.start(), offset);
    }

    /// The client's address.
    ///
    /// Differs: Traefik writes all of `X-Forwarded-For`, whose first entry the client can choose.
    fn client_host(&self) -> Cow<'_, str> {
        let forwarded = self.summary.forwarded_client;
        forwarded.map_or_else(|| header_text(self.summary.client_ip), |ip| ip.to_string().into())
    }

    /// The target, with its query as far as that is kept.
    fn path(&self) -> Cow<'_, str> {
        let Some(uri) = self.summary.uri else { return "".into() };
        let Some(target) = uri.path_and_query() else { return uri.to_string().into() };
        match (target.query(), self.fields.query) {
            (None, _) | (_, Mode::Keep) => target.as_str().into(),
            (Some(_), Mode::Drop) => target.path().into(),
            (Some(query), Mode::Redact) => format!("{}?{}", target.path(), redacted(query)).into(),
        }
    }

    fn json(&self, out: &mut Vec<u8>) {
        let (start, host) = (out.len(), self.host());
        let trailers = self.summary.response_trailers;
        let mut object = Object { out };
        let skipped = if self.summary.ai.is_some() { 0 } else { AI_FIELDS };
        for (field, name) in FIELDS.get(skipped..).unwrap_or_default() {
            // Members stand in the order of their names.
            match field {
                Field::EntryPointName => {
                    let headers = self.summary.response_headers;
                    self.headers(&mut object, "downstream_", headers, trailers);
                }
                Field::SpanIdOtel => {
                    object.plain(&LEVEL, &["info"]);
                    object.plain(&MESSAGE, &[]);
                    self.headers(&mut object, "origin_", self.summary.origin_headers, trailers);
                    self.headers(&mut object, "request_", self.summary.request_headers, None);
                }
                Field::TraceIdOtel => {
                    let now = Duration::from_secs(self.now.as_secs());
                    object.time(&TIME, now, self.offset);
                }
                _ => {}
            }
            if self.fields.keeps(*field) {
                self.member(&mut object, *field, name, &host);
            }
        }
        // Each member has a comma before it; in the place of the first one the object begins.
        if let Some(first) = out.get_mut(start) {
            *first = b'{';
        }
        out.extend_from_slice(b"}\n");
    }

    fn member(&self, object: &mut impl Members, field: Field, name: &Name, host: &str) {
        let summary = self.summary;
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        match field {
            Field::AiCachedTokens
            | Field::AiCost
            | Field::AiInputTokens
            | Field::AiKey
            | Field::AiModel
            | Field::AiOutputTokens
            | Field::AiTarget
            | Field::AiTeam => self.of_ai(object, field, name),
            Field::ClientAsn | Field::ClientCountry | Field::RequestId => {
                self.of_extension(object, field, name);
            }
            Field::ClientAddr => self.client_address(object, name),
            Field::ClientHost => object.text(name, &self.client_host()),
            Field::ClientPort => self.client_port(object, name),
            Field::ClientUsername => object.text(name, summary.username.unwrap_or("-")),
            Field::DownstreamContentSize => object.number(name, summary.response_bytes),
            Field::DownstreamStatus => object.number(name, summary.status),
            Field::Duration => object.number(name, nanoseconds(summary.duration)),
            Field::FailureMessage | Field::FailureMiddleware | Field::FailureReason => {
                object.text_of(name, self.of_failure(field));
            }
            Field::GzipRatio => self.gzip_ratio().into_iter().for_each(|it| object.ratio(name, it)),
            Field::KubernetesIngressName
            | Field::KubernetesIngressNamespace
            | Field::KubernetesServiceName
            | Field::KubernetesServicePort => object.text_of(name, self.of_ingress(field)),
            Field::OriginContentSize => {
                self.origin_bytes().into_iter().for_each(|bytes| object.number(name, bytes));
            }
            Field::OriginDuration => object.number(name, nanoseconds(self.origin_duration())),
            Field::OriginStatus => object.number(name, summary.origin_status),
            Field::Overhead => object.number(name, nanoseconds(self.overhead())),
            Field::RequestAddr => object.text(name, host),
            Field::RequestContentSize => object.number(name, summary.request_bytes),
            Field::RequestCount => object.number(name, self.count),
            Field::RequestHost => object.text(name, split_host(host).0),
            Field::RequestMethod => object.plain(name, &[summary.method.as_str()]),
            Field::RequestPath => object.text(name, &self.path()),
            Field::RequestPort => object.plain(name, &[split_host(host).1]),
            Field::RequestProtocol => object.plain(name, &[protocol(summary.version)]),
            Field::RequestScheme => object.plain(name, &[self.scheme()]),
            Field::RetryAttempts => object.number(name, summary.retry_attempts),
            Field::RouterName => object.text_of(name, summary.router_name()),
            Field::ServiceAddr => object.text_of(name, summary.server_address),
            // As its address and URL, only where a server was asked.
            Field::ServiceName => {
                object.text_of(name, summary.service.filter(|_| summary.server_url.is_some()));
            }
            Field::ServiceUrl => {
                object.text_of(name, summary.server_url.map(|it| replace_login(it, "")));
            }
            Field::StartLocal => object.time(name, self.start(), self.offset),
            Field::StartUtc => object.time(name, self.start(), UtcOffset::UTC),
            Field::TlsCipher => object.text_of(name, summary.tls.as_ref().map(|tls| tls.cipher)),
            Field::TlsClientSubject => {
                let certificate = summary.tls.as_ref().and_then(|tls| tls.client_certificate);
                object.text_of(name, certificate.and_then(subject));
            }
            Field::TlsVersion => object.text_of(name, summary.tls.as_ref().map(|tls| tls.version)),
            Field::EntryPointName => object.text(name, summary.entry_point),
            Field::SpanId | Field::SpanIdOtel => {
                object.text_of(name, summary.trace.map(|ids| ids.span_hex()));
            }
            Field::TraceId | Field::TraceIdOtel => {
                object.text_of(name, summary.trace.map(|ids| ids.trace_hex()));
            }
        }
    }

    fn scheme(&self) -> &'static str {
        if self.summary.tls.is_some() { "https" } else { "http" }
    }

    fn client_port(&self, object: &mut impl Members, name: &Name) {
        object.plain(name, &[itoa::Buffer::new().format(self.summary.client.port())]);
    }

    fn of_extension(&self, object: &mut impl Members, field: Field, name: &Name) {
        let client = self.summary.client_address();
        match field {
            Field::ClientAsn => {
                geo::NETWORKS.get(client).into_iter().for_each(|asn| object.number(name, asn));
            }
            Field::ClientCountry => {
                object.text_of(name, geo::COUNTRIES.get(client).as_ref().map(geo::Country::as_str));
            }
            _ => object.text_of(name, self.summary.request_id.map(|id| &*id.0)),
        }
    }

    fn of_ai(&self, object: &mut impl Members, field: Field, name: &Name) {
        let Some(ai) = self.summary.ai else { return };
        match field {
            Field::AiCachedTokens => object.number(name, ai.cached_tokens),
            Field::AiCost => ai.cost.into_iter().for_each(|cost| object.ratio(name, cost)),
            Field::AiInputTokens => object.number(name, ai.input_tokens),
            Field::AiKey => object.text_of(name, ai.key.as_ref()),
            Field::AiModel => object.text(name, &ai.model),
            Field::AiOutputTokens => object.number(name, ai.output_tokens),
            Field::AiTarget => object.text(name, &ai.target),
            _ => object.text_of(name, ai.team.as_ref()),
        }
    }

    fn of_failure(&self, field: Field) -> Option<&str> {
        let failure = self.summary.failure?;
        match field {
            Field::FailureMessage => Some(&failure.message),
            Field::FailureMiddleware => failure.middleware.as_deref(),
            _ => Some(failure.kind.as_str()),
        }
    }

    fn gzip_ratio(&self) -> Option<f64> {
        let (origin, sent) = (self.origin_bytes()?, self.summary.response_bytes);
        (origin != sent && sent != 0).then(|| origin as f64 / sent as f64)
    }

    /// What the router is made of, where that is an Ingress.
    fn of_ingress(&self, field: Field) -> Option<&str> {
        let ingress = self.summary.ingress?;
        Some(match field {
            Field::KubernetesIngressName => &ingress.ingress_name,
            Field::KubernetesIngressNamespace => &ingress.namespace,
            Field::KubernetesServiceName => &ingress.service_name,
            _ => &ingress.service_port,
        })
    }

    /// All the time of the server, to the end of its body: the rest is ours.
    fn origin_duration(&self) -> Duration {
        self.summary.origin_duration + self.summary.origin_rest
    }

    /// Our own time.
    fn overhead(&self) -> Duration {
        self.summary.duration.saturating_sub(self.origin_duration())
    }

    /// Of the server's body; 0 where the proxy has answered itself.
    fn origin_bytes(&self) -> Option<u64> {
        self.summary.origin_bytes.or_else(|| self.summary.server_url.is_none().then_some(0))
    }

    fn client_address(&self, object: &mut impl Members, name: &Name) {
        match self.summary.client {
            SocketAddr::V4(client) => {
                let ip = header_text(self.summary.client_ip);
                object.plain(name, &[&ip, ":", itoa::Buffer::new().format(client.port())]);
            }
            SocketAddr::V6(client) => object.text(name, &client.to_string()),
        }
    }

    fn host(&self) -> Cow<'_, str> {
        self.summary.host.map(header_text).unwrap_or_default()
    }

    /// Headers under their canonical names, in the order of these, and trailers among them. Values of a name are joined by `,`.
    fn headers(
        &self,
        object: &mut impl Members,
        prefix: &str,
        headers: Option<&HeaderMap>,
        trailers: Option<&HeaderMap>,
    ) {
        let Some(headers) = headers else { return };
        let mut names: Vec<(&str, &str, &HeaderMap)> =
            headers.keys().map(|name| (name.as_str(), "", headers)).collect();
        if let Some(trailers) = trailers.filter(|trailers| !trailers.is_empty()) {
            names.extend(trailers.keys().map(|name| (name.as_str(), TRAILER, trailers)));
        }
        names.sort_unstable_by(|(name, mark, _), (other, other_mark, _)| {
            in_lower_case(name, mark).cmp(in_lower_case(other, other_mark))
        });
        for (name, mark, all) in names {
            let value = match self.fields.header(name) {
                Mode::Drop => continue,
                Mode::Redact => REDACTED.to_owned(),
                Mode::Keep => {
                    let values: Vec<_> = all.get_all(name).iter().map(header_text).collect();
                    values.join(",")
                }
            };
            object.header(&format!("{prefix}{mark}{}", canonical(name)), &value);
        }
    }
}

/// A header's name, as it is sorted.
fn in_lower_case(name: &str, mark: &str) -> impl Iterator<Item = u8> {
    mark.bytes().map(|byte| byte.to_ascii_lowercase()).chain(name.bytes())
}

/// Takes the members of a line, one after the other.
trait Members {
    fn text(&mut self, name: &Name, value: &str);

    /// A text in parts, in which nothing needs an escape.
    fn plain(&mut self, name: &Name, parts: &[&str]);

    fn number(&mut self, name: &Name, value: impl Into<u64>);

    fn ratio(&mut self, name: &Name, value: f64);

    fn time(&mut self, name: &Name, since_epoch: Duration, offset: UtcOffset);

    /// `name` consists of tokens of HTTP.
    fn header(&mut self, name: &str, value: &str);

    /// Leaves the member out where there is no value.
    fn text_of(&mut self, name: &Name, value: Option<impl AsRef<str>>) {
        if let Some(value) = value {
            self.text(name, value.as_ref());
        }
    }
}

/// A JSON object that is being written.
struct Object<'a> {
    out: &'a mut Vec<u8>,
}

impl Members for Object<'_> {
    fn text(&mut self, name: &Name, value: &str) {
        name.put(self.out);
        text::json(self.out, value);
    }

    fn plain(&mut self, name: &Name, parts: &[&str]) {
        name.put(self.out);
        self.out.push(b'"');
        for part in parts {
            self.out.extend_from_slice(part.as_bytes());
        }
        self.out.push(b'"');
    }

    fn number(&mut self, name: &Name, value: impl Into<u64>) {
        name.put(self.out);
        text::number(self.out, value.into());
    }

    fn ratio(&mut self, name: &Name, value: f64) {
        name.put(self.out);
        self.out.extend_from_slice(value.to_string().as_bytes());
    }

    fn time(&mut self, name: &Name, since_epoch: Duration, offset: UtcOffset) {
        name.put(self.out);
        self.out.push(b'"');
        times::put_rfc3339(self.out, since_epoch, offset);
        self.out.push(b'"');
    }

    fn header(&mut self, name: &str, value: &str) {
        self.out.extend_from_slice(b",\"");
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        text::json(self.out, value);
    }
}

/// Attributes of a log record.
impl Members for Vec<KeyValue> {
    fn text(&mut self, name: &Name, value: &str) {
        self.push(otlp::text(name.text, value));
    }

    fn plain(&mut self, name: &Name, parts: &[&str]) {
        self.push(otlp::text(name.text, parts.concat()));
    }

    fn number(&mut self, name: &Name, value: impl Into<u64>) {
        self.push(otlp::int(name.text, i64::try_from(value.into()).unwrap_or(i64::MAX)));
    }

    fn ratio(&mut self, name: &Name, value: f64) {
        self.push(otlp::double(name.text, value));
    }

    fn time(&mut self, name: &Name, since_epoch: Duration, offset: UtcOffset) {
        let mut text = Vec::new();
        times::put_rfc3339(&mut text, since_epoch, offset);
        self.push(otlp::text(name.text, String::from_utf8_lossy(&text)));
    }

    fn header(&mut self, name: &str, value: &str) {
        self.push(otlp::text(name, value));
    }
}

fn quote(out: &mut Vec<u8>, value: Option<&str>) {
    out.push(b'"');
    match value {
        None | Some("") => out.push(b'-'),
        Some(value) => text::escaped(out, value),
    }
    out.push(b'"');
}

fn header_text(value: &HeaderValue) -> Cow<'_, str> {
    value.to_str().map_or_else(|_other| String::from_utf8_lossy(value.as_bytes()), Cow::Borrowed)
}

fn protocol(version: Version) -> &'static str {
    match version {
        Version::HTTP_09 => "HTTP/0.9",
        Version::HTTP_10 => "HTTP/1.0",
        Version::HTTP_2 => "HTTP/2.0",
        Version::HTTP_3 => "HTTP/3.0",
        _ => "HTTP/1.1",
    }
}

/// Host and port; `-` for a port that is not there.
fn split_host(host: &str) -> (&str, &str) {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            (name.trim_start_matches('[').trim_end_matches(']'), port)
        }
        _ => (host, "-"),
    }
}

/// Values of parameters go, their names stay.
fn redacted(query: &str) -> String {
    let parameters = query.split('&').map(|parameter| match parameter.split_once('=') {
        Some((name, _)) => format!("{name}={REDACTED}"),
        None => parameter.to_owned(),
    });
    parameters.collect::<Vec<_>>().join("&")
}

/// `user-agent` as `User-Agent`.
fn canonical(name: &str) -> String {
    let mut upper = true;
    let letters = name.chars().map(|letter| {
        let cased = if upper { letter.to_ascii_uppercase() } else { letter };
        upper = letter == '-';
        cased
    });
    letters.collect()
}
