//! Options of `entryPoints.NAME`: what operators write in the startup configuration.
//!
//! Traefik v3: install configuration, entry points. Same keys, same defaults.

use pontoon_config::value::Duration;
use pontoon_observe::trace::Traces;
use pontoon_options::options;
use pontoon_router::options::Tls;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `entryPoints`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Options {
    /// Where to listen: `[host]:port[/tcp|/udp]`. Required. Protocol: TCP.
    pub address: String,
    /// Lets routers of users serve ACME's HTTP and TLS challenges. Default: false.
    #[serde(rename = "allowACMEByPass")]
    pub allow_acme_by_pass: bool,
    /// Lets other processes listen on the same port (`SO_REUSEPORT`). Default: false.
    pub reuse_port: bool,
    /// Routers that name no entry point are on those with this set. Default: false.
    pub as_default: bool,
    /// Timeouts of connections, and how the entry point ends.
    #[shown]
    pub transport: Transport,
    /// Reads the PROXY protocol. Default: no.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Whose `X-Forwarded-*` headers are believed.
    #[shown]
    pub forwarded_headers: ForwardedHeaders,
    /// What all HTTP routers of the entry point share.
    #[shown]
    pub http: Http,
    /// HTTP/2 of clients.
    #[shown]
    pub http2: Http2,
    /// Presence enables HTTP/3, for routers with TLS, on the UDP port of the same number. Default: no.
    pub http3: Option<Http3>,
    /// UDP sessions; used by `/udp` addresses only.
    #[shown]
    pub udp: Udp,
    /// What is observed of requests, unless a router says otherwise. Default: all.
    pub observability: Option<Observability>,
}

impl Options {
    /// True for an entry point that takes datagrams.
    pub fn is_udp(&self) -> bool {
        self.address.to_ascii_lowercase().ends_with("/udp")
    }
}

/// `transport`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Transport {
    /// How the entry point ends.
    #[shown]
    pub life_cycle: LifeCycle,
    /// Time limits of a client's connection.
    #[shown]
    pub responding_timeouts: RespondingTimeouts,
    /// Age of a connection at which the response says `Connection: close`. Not for HTTP/3. Default: 0, no limit.
    pub(crate) keep_alive_max_time: Duration,
    /// Number of requests after which the response says `Connection: close`. Not for HTTP/3. Default: 0, no limit.
    pub(crate) keep_alive_max_requests: u64,
}

/// `transport.lifeCycle`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LifeCycle {
    /// How long to go on accepting after the order to end, while `ping` already says so: until whoever sends requests here
    /// has noticed. Default: 5 s in a cluster, 0 for a peer alone.
    pub request_accept_grace_timeout: Option<Duration>,
    /// How long requests may then take to end before they are cut off. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) grace_time_out: Duration,
}

/// `transport.respondingTimeouts`. Zero means no limit.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RespondingTimeouts {
    /// To read a request with its body; also a PROXY header, a `ClientHello`. Default: 60 s.
    #[default(Duration::from_secs(60))]
    pub read_timeout: Duration,
    /// To write a response, from the end of the request's head on. Default: 0, no limit.
    pub write_timeout: Duration,
    /// How long a connection may wait for its next request. Default: 180 s.
    #[default(Duration::from_secs(180))]
    pub idle_timeout: Duration,
}

/// `proxyProtocol`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProxyProtocol {
    /// Believes the header of any sender. Default: false.
    pub insecure: bool,
    /// Addresses or networks whose header is believed; that of others is read and ignored. Default: none.
    #[serde(rename = "trustedIPs")]
    pub trusted_ips: Vec<String>,
}

/// `forwardedHeaders`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ForwardedHeaders {
    /// Believes the `X-Forwarded-*` headers of any client. Default: false.
    pub insecure: bool,
    /// Addresses or networks whose `X-Forwarded-*` headers are believed. Default: none.
    #[serde(rename = "trustedIPs")]
    pub trusted_ips: Vec<String>,
    /// Headers that routers and middlewares see although `Connection` lists them. Default: none.
    pub connection: Vec<String>,
    /// Leaves `X-Forwarded-For` without the client's own address. Default: false.
    #[serde(rename = "notAppendXForwardedFor")]
    pub not_append_x_forwarded_for: bool,
    /// Sets `X-Forwarded-Scheme` and `X-Scheme` to what `X-Forwarded-Proto` says. Default: false.
    #[serde(rename = "addXForwardedSchemeHeaders")]
    pub(crate) add_x_forwarded_scheme_headers: bool,
}

/// `http`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Http {
    /// Sends all requests elsewhere. Default: no.
    pub redirections: Option<Redirections>,
    /// Middlewares in front of those of each router; an unqualified name is looked up in the router's provider.
    pub middlewares: Vec<String>,
    /// TLS of routers that have no `tls` of their own. Default: none.
    pub tls: Option<Tls>,
    /// Which percent-encoded characters a path may hold. Default: all.
    pub encoded_characters: Option<EncodedCharacters>,
    /// Encodes `;` in queries instead of taking it for `&`. Default: false.
    pub(crate) encode_query_semicolons: bool,
    /// Resolves `.`, `..` and repeated slashes of paths before routing, in each spelling that a server may know them by
    /// (`..;x`, `%2e%2e`, `..%2F`). Without it a server that resolves them serves what its router does not stand for.
    /// Default: true.
    #[default(true)]
    pub(crate) sanitize_path: bool,
    /// Size of a request's head in bytes, at most. Default: 1 MiB.
    #[default(1_048_576)]
    pub(crate) max_header_bytes: u64,
    /// Headers of a request, at most; each line counts. More are answered 431. Over HTTP/1 and HTTP/2. Default: 500.
    #[default(500)]
    pub(crate) max_header_value_count: usize,
    /// What is done with headers and trailers whose name has anything but letters, digits and `-`: CGI-like servers take
    /// `X.Auth.User` and `X_Auth_User` for `X-Auth-User`. Default: keep.
    pub alias_headers_strategy: Option<HeadersStrategy>,
    /// Deprecated: the same for names with `_` alone. Where both are set they must agree. Default: keep.
    pub underscore_headers_strategy: Option<HeadersStrategy>,
}

/// `http.aliasHeadersStrategy`, `http.underscoreHeadersStrategy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum HeadersStrategy {
    /// They go on as they are.
    #[default]
    Keep,
    /// They are dropped.
    Delete,
    /// The request is answered 400.
    Reject,
}

/// `http.redirections`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Redirections {
    /// Where to.
    pub entry_point: Option<RedirectEntryPoint>,
}

/// `http.redirections.entryPoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RedirectEntryPoint {
    /// Name of an entry point, or `:port`. Required.
    pub to: String,
    /// Scheme of the new address. Default: `https`.
    #[default("https".to_owned())]
    pub scheme: String,
    /// 301 or 308 instead of 302 or 307. Default: true.
    #[default(true)]
    pub permanent: bool,
    /// Priority of the router that redirects. Default: 9223372036854775806.
    #[default(i64::MAX - 1)]
    pub priority: i64,
}

/// `http.encodedCharacters`: a request whose path holds one that is not allowed is answered 400.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EncodedCharacters {
    /// `%2F`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_slash: bool,
    /// `%5C`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_back_slash: bool,
    /// `%00`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_null_character: bool,
    /// `%3B`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_semicolon: bool,
    /// `%25`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_percent: bool,
    /// `%3F`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_question_mark: bool,
    /// `%23`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_hash: bool,
}

/// `http2`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Http2 {
    /// Requests at a time on one connection, at most. Default: 250.
    #[default(250)]
    pub(crate) max_concurrent_streams: u32,
    /// Size in bytes of the table that a client's header compression may use, at most. Default: 4096.
    #[default(4096)]
    pub(crate) max_decoder_header_table_size: u32,
    /// Size in bytes of the table that our header compression uses, at most. Default: 4096.
    ///
    /// Differs: it is what the client allows, 4096 unless it says so; another value is named at start.
    #[default(4096)]
    pub(crate) max_encoder_header_table_size: u32,
}

/// `http3`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Http3 {
    /// UDP port told to clients (`Alt-Svc`), where it is another one from outside. Default: 0, the entry point's own.
    pub(crate) advertised_port: u16,
}

/// `udp`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Udp {
    /// Silence after which a session ends. Default: 3 s.
    #[default(Duration::from_secs(3))]
    pub timeout: Duration,
}

/// `observability`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Observability {
    /// Lines in the access log. Default: true.
    #[default(true)]
    pub access_logs: bool,
    /// Metrics. Default: true.
    #[default(true)]
    pub metrics: bool,
    /// Traces. Default: true.
    #[default(true)]
    pub tracing: bool,
    /// How much traces tell. Default: minimal.
    #[shown]
    pub trace_verbosity: TraceVerbosity,
}

impl Observability {
    /// How much traces tell.
    pub(crate) fn traces(&self) -> Traces {
        match (self.tracing, self.trace_verbosity) {
            (false, _) => Traces::None,
            (true, TraceVerbosity::Minimal) => Traces::Minimal,
            (true, TraceVerbosity::Detailed) => Traces::Detailed,
        }
    }
}

/// `observability.traceVerbosity`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum TraceVerbosity {
    /// A span of the request and one of the server's answer.
    #[default]
    Minimal,
    /// Also a span of each middleware.
    Detailed,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_entry_point_has_traefiks_defaults() {
        let options: Options = serde_json::from_str(r#"{"address":":80"}"#).unwrap();
        assert_eq!(
            serde_json::to_value(&options).unwrap(),
            serde_json::json!({
                "address": ":80",
                "transport": {
                    "lifeCycle": { "graceTimeOut": "10s" },
                    "respondingTimeouts": { "readTimeout": "1m0s", "idleTimeout": "3m0s" },
                },
                "forwardedHeaders": {},
                "http": {
                    "sanitizePath": true,
                    "maxHeaderBytes": 1_048_576,
                    "maxHeaderValueCount": 500,
                },
                "http2": {
                    "maxConcurrentStreams": 250,
                    "maxDecoderHeaderTableSize": 4096,
                    "maxEncoderHeaderTableSize": 4096,
                },
                "udp": { "timeout": "3s" },
            })
        );
    }

    /// `observability.tracing` and `traceVerbosity`.
    #[test]
    fn entry_points_say_how_much_is_traced() {
        for (text, traces) in [
            ("{}", Traces::Minimal),
            (r#"{"traceVerbosity":"detailed"}"#, Traces::Detailed),
            (r#"{"tracing":false,"traceVerbosity":"detailed"}"#, Traces::None),
        ] {
            let options: Observability = serde_json::from_str(text).unwrap();
            assert_eq!(options.traces(), traces, "{text}");
        }
    }

    #[test]
    fn what_is_written_reads_back_equal() {
        let text = r#"{"address":"[::1]:443/tcp","allowACMEByPass":true,"reusePort":true,"asDefault":true,
            "transport":{"lifeCycle":{"requestAcceptGraceTimeout":5,"graceTimeOut":0},
              "respondingTimeouts":{"readTimeout":0,"writeTimeout":"1s","idleTimeout":0},
              "keepAliveMaxTime":"1h","keepAliveMaxRequests":7},
            "proxyProtocol":{"trustedIPs":["10.0.0.0/8"]},
            "forwardedHeaders":{"insecure":true,"trustedIPs":["::1"],"connection":["Foo"],"notAppendXForwardedFor":true,
              "addXForwardedSchemeHeaders":true},
            "http":{"redirections":{"entryPoint":{"to":":443","permanent":false}},"middlewares":["a@file"],
              "tls":{"options":"o","certResolver":"r","domains":[{"main":"m","sans":["s"]}]},
              "encodedCharacters":{"allowEncodedSlash":false},"encodeQuerySemicolons":true,"sanitizePath":false,
              "maxHeaderBytes":100,"maxHeaderValueCount":7,"aliasHeadersStrategy":"reject",
              "underscoreHeadersStrategy":"reject"},
            "http2":{"maxConcurrentStreams":1},"http3":{"advertisedPort":443},"udp":{"timeout":1},
            "observability":{"metrics":false,"traceVerbosity":"detailed"}}"#;
        let options: Options = serde_json::from_str(text).unwrap();
        let again = serde_json::from_value(serde_json::to_value(&options).unwrap()).unwrap();
        assert_eq!(options, again);
    }
}
