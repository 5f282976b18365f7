//! The fields of a line, for JSON and OTLP. They are in the order of their names, as in Traefik.

use std::net::SocketAddr;
use std::time::Duration;

use ::http::HeaderMap;
use pontoon_http::fields::canonical;
use pontoon_http::geo;
use pontoon_http::url::{redact, replace_login};
use time::UtcOffset;

use super::fields::{Field, Mode, Name};
use super::line::{Line, REDACTED, header_text, protocol};
use super::members::{Json, Kept, Members};
use super::subject::subject;
use crate::otlp::messages::KeyValue;

/// Stands before the names of trailers, as in Go.
const TRAILER: &str = "Trailer:";
const TIME: Name = Name::new("time");

impl Line<'_> {
    /// The line as attributes of a log record.
    pub(super) fn attributes(&self) -> Vec<KeyValue> {
        let (summary, mut kept) = (self.summary, Kept::new(self.fields, Vec::new()));
        self.capitalized(&mut kept);
        kept.text(Field::EntryPointName, summary.entry_point);
        kept.optional(Field::SpanIdOtel, summary.trace.map(|ids| ids.span_hex()));
        kept.optional(Field::TraceIdOtel, summary.trace.map(|ids| ids.trace_hex()));
        let (mut all, trailers) = (kept.members, summary.response_trailers);
        self.headers(&mut all, "request_", summary.request_headers, None);
        self.headers(&mut all, "origin_", summary.origin_headers, trailers);
        self.headers(&mut all, "downstream_", summary.response_headers, trailers);
        all
    }

    pub(super) fn json(&self, out: &mut Vec<u8>) {
        let (summary, trailers, start) = (self.summary, self.summary.response_trailers, out.len());
        let kept = &mut Kept::new(self.fields, Json(out));
        self.capitalized(kept);
        self.headers(&mut kept.members, "downstream_", summary.response_headers, trailers);
        kept.text(Field::EntryPointName, summary.entry_point);
        kept.members.0.extend_from_slice(br#","level":"info","msg":"""#);
        self.headers(&mut kept.members, "origin_", summary.origin_headers, trailers);
        self.headers(&mut kept.members, "request_", summary.request_headers, None);
        kept.optional(Field::SpanIdOtel, summary.trace.map(|ids| ids.span_hex()));
        kept.members.time(&TIME, Duration::from_secs(self.now.as_secs()), self.offset);
        kept.optional(Field::TraceIdOtel, summary.trace.map(|ids| ids.trace_hex()));
        // Each member has a comma before it; in the place of the first one the object begins.
        if let Some(first) = out.get_mut(start) {
            *first = b'{';
        }
        out.extend_from_slice(b"}\n");
    }

    /// The fields whose names begin with a capital.
    fn capitalized(&self, kept: &mut Kept<'_, impl Members>) {
        self.ai(kept);
        if let Some(attempts) = self.summary.attempts {
            kept.text(Field::Attempts, &attempts.to_string());
        }
        self.client(kept);
        self.outcome(kept);
        self.request(kept);
        self.route(kept);
    }

    fn ai(&self, kept: &mut Kept<'_, impl Members>) {
        let Some(ai) = self.summary.ai else { return };
        kept.number(Field::AiCachedTokens, ai.cached_tokens);
        kept.ratio(Field::AiCost, ai.cost);
        kept.number(Field::AiEstimatedCalls, ai.estimated_calls);
        kept.number(Field::AiInputTokens, ai.input_tokens);
        kept.optional(Field::AiKey, ai.key.as_ref());
        kept.text(Field::AiModel, &ai.model);
        kept.number(Field::AiOutputTokens, ai.output_tokens);
        kept.optional(Field::AiProviderModel, ai.provider_model.as_ref());
        kept.text(Field::AiTarget, &ai.target);
        kept.optional(Field::AiTeam, ai.team.as_ref());
        kept.number(Field::AiUnpricedCalls, ai.unpriced_calls);
    }

    fn client(&self, kept: &mut Kept<'_, impl Members>) {
        let (summary, mut digits) = (self.summary, itoa::Buffer::new());
        let (ip, port) =
            (summary.client_ip.as_bytes(), digits.format(summary.client.port()).as_bytes());
        let address_for = |field| self.fields.keeps(field).then(|| summary.client_address());
        if let Some(network) = address_for(Field::ClientAsn).and_then(|it| geo::NETWORKS.get(it)) {
            kept.number(Field::ClientAsn, network);
        }
        match summary.client {
            SocketAddr::V4(_) => kept.plain(Field::ClientAddr, &[ip, b":", port]),
            SocketAddr::V6(client) => kept.text(Field::ClientAddr, &client.to_string()),
        }
        let country = address_for(Field::ClientCountry).and_then(|it| geo::COUNTRIES.get(it));
        kept.optional(Field::ClientCountry, country.as_ref().map(geo::Country::as_str));
        match summary.forwarded_client {
            None => kept.plain(Field::ClientHost, &[ip]),
            Some(_) => kept.text(Field::ClientHost, &self.client_host()),
        }
        kept.plain(Field::ClientPort, &[port]);
        match summary.username {
            None => kept.plain(Field::ClientUsername, &[b"-"]),
            Some(name) => kept.text(Field::ClientUsername, name),
        }
    }

    fn outcome(&self, kept: &mut Kept<'_, impl Members>) {
        let summary = self.summary;
        let nanoseconds = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        kept.number(Field::DownstreamContentSize, summary.response_bytes);
        kept.number(Field::DownstreamStatus, summary.status);
        kept.number(Field::Duration, nanoseconds(summary.duration));
        if let Some(failure) = summary.failure {
            kept.text(Field::FailureMessage, &failure.message);
            kept.optional(Field::FailureMiddleware, failure.middleware.as_deref());
            kept.text(Field::FailureReason, failure.kind.as_str());
        }
        kept.ratio(Field::GzipRatio, self.gzip_ratio());
        if let Some(ingress) = summary.ingress {
            kept.text(Field::KubernetesIngressName, &ingress.ingress_name);
            kept.text(Field::KubernetesIngressNamespace, &ingress.namespace);
            kept.text(Field::KubernetesServiceName, &ingress.service_name);
            kept.text(Field::KubernetesServicePort, &ingress.service_port);
        }
        if let Some(bytes) = self.origin_bytes() {
            kept.number(Field::OriginContentSize, bytes);
        }
        kept.number(Field::OriginDuration, nanoseconds(self.origin_duration()));
        kept.number(Field::OriginStatus, summary.origin_status);
        kept.number(Field::Overhead, nanoseconds(self.overhead()));
    }

    fn request(&self, kept: &mut Kept<'_, impl Members>) {
        let summary = self.summary;
        let authority = summary.host.map_or_default(header_text);
        let (host, port) = split_host(&authority);
        kept.text(Field::RequestAddr, &authority);
        kept.number(Field::RequestContentSize, summary.request_bytes);
        kept.number(Field::RequestCount, self.count);
        kept.text(Field::RequestHost, host);
        kept.optional(Field::RequestId, summary.request_id.map(|id| &*id.0));
        kept.plain(Field::RequestMethod, &[summary.method.as_str().as_bytes()]);
        kept.text(Field::RequestPath, &self.path());
        kept.plain(Field::RequestPort, &[port.as_bytes()]);
        kept.plain(Field::RequestProtocol, &[protocol(summary.version).as_bytes()]);
        kept.plain(Field::RequestScheme, &[if summary.tls.is_some() { b"https" } else { b"http" }]);
        kept.number(Field::RetryAttempts, summary.retry_attempts);
    }

    fn route(&self, kept: &mut Kept<'_, impl Members>) {
        let summary = self.summary;
        kept.optional(Field::RouterName, summary.router_name());
        kept.optional(Field::ServiceAddr, summary.server_address);
        if let Some(url) = summary.server_url {
            kept.optional(Field::ServiceName, summary.service);
            kept.text(Field::ServiceUrl, &redact(&replace_login(url, "")));
        }
        kept.optional(Field::SpanId, summary.trace.map(|ids| ids.span_hex()));
        kept.time(Field::StartLocal, self.start(), self.offset);
        kept.time(Field::StartUtc, self.start(), UtcOffset::UTC);
        if let Some(tls) = &summary.tls {
            let certificate =
                tls.client_certificate.filter(|_| self.fields.keeps(Field::TlsClientSubject));
            kept.plain(Field::TlsCipher, &[tls.cipher.as_bytes()]);
            kept.optional(Field::TlsClientSubject, certificate.and_then(subject));
            kept.plain(Field::TlsVersion, &[tls.version.as_bytes()]);
        }
        kept.optional(Field::TraceId, summary.trace.map(|ids| ids.trace_hex()));
    }

    fn gzip_ratio(&self) -> Option<f64> {
        let (origin, sent) = (self.origin_bytes()?, self.summary.response_bytes);
        (origin != sent && sent != 0).then(|| origin as f64 / sent as f64)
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

/// Host and port; `-` for a port that is not there.
fn split_host(host: &str) -> (&str, &str) {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            (name.trim_start_matches('[').trim_end_matches(']'), port)
        }
        _ => (host, "-"),
    }
}
