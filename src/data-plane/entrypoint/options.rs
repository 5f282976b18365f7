//! Options of `entryPoints.NAME`: what operators write in the startup configuration.
//!
//! Traefik v3: install configuration, entry points. Same keys, same defaults.

use pontoon_config::value::Duration;
use pontoon_http::client_address::Proxies;
use pontoon_http::networks::{NetworkError, Networks};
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
    /// Address to listen on: `[host]:port[/tcp|/udp]`; TCP unless specified. Required.
    #[schemars(extend("x-machine-specific" = "host"))]
    pub address: String,
    /// Lets your own routers handle ACME HTTP and TLS challenges. Default: false.
    #[serde(rename = "allowACMEByPass")]
    pub allow_acme_by_pass: bool,
    /// Lets other processes listen on the same port (`SO_REUSEPORT`). Default: false.
    pub reuse_port: bool,
    /// Routers without `entryPoints` use only the entry points that have this set. Default: false.
    pub as_default: bool,
    /// Client timeouts and graceful shutdown.
    #[shown]
    pub transport: Transport,
    /// Accepts the PROXY protocol. Does not apply to HTTP/3. Default: off.
    pub proxy_protocol: Option<ProxyProtocol>,
    /// Which clients' `X-Forwarded-*` headers are trusted.
    #[shown]
    pub forwarded_headers: ForwardedHeaders,
    /// Settings for all HTTP routers of the entry point.
    #[shown]
    pub http: Http,
    /// HTTP/2 settings for client connections.
    #[shown]
    pub http2: Http2,
    /// Enables HTTP/3 for routers with TLS, on the same UDP port. Default: off.
    pub http3: Option<Http3>,
    /// UDP sessions; used by `/udp` addresses only.
    #[shown]
    pub udp: Udp,
    /// Access logs, metrics and traces, unless a router overrides them. Default: all enabled.
    pub observability: Option<Observability>,
}

impl Options {
    /// True for an entry point that takes datagrams.
    pub fn is_udp(&self) -> bool {
        self.address.to_ascii_lowercase().ends_with("/udp")
    }

    /// `None` if any port will do, or the address is invalid.
    pub fn port(&self) -> Option<u16> {
        self.address
            .parse::<crate::Address>()
            .ok()
            .map(|address| address.port)
            .filter(|port| *port != 0)
    }
}

/// `transport`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Transport {
    /// Graceful shutdown.
    #[shown]
    pub life_cycle: LifeCycle,
    /// Timeouts of client connections.
    #[shown]
    pub responding_timeouts: RespondingTimeouts,
    /// Connection age after which a response has `Connection: close`. Not for HTTP/3. Default: 0, no limit.
    pub(crate) keep_alive_max_time: Duration,
    /// Number of requests after which a response has `Connection: close`. Not for HTTP/3. Default: 0, no limit.
    pub(crate) keep_alive_max_requests: u64,
}

/// `transport.lifeCycle`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LifeCycle {
    /// How long connections are still accepted after the shutdown signal, while `/ping` already fails, so that load balancers can
    /// notice. Default: 5 s in a cluster, otherwise 0.
    pub request_accept_grace_timeout: Option<Duration>,
    /// How long requests in flight can then take before they are aborted. Default: 10 s.
    #[default(Duration::from_secs(10))]
    pub(crate) grace_time_out: Duration,
}

/// `transport.respondingTimeouts`. Zero means no limit.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RespondingTimeouts {
    /// Timeout for reading a whole request, including its body; also for a PROXY header or `ClientHello`. Default: 60 s,
    /// which restarts with each 30 kB of the body, or any data of a gRPC request, and ends when a 2xx response begins.
    /// Differs: Traefik never extends the default.
    #[schemars(with = "Duration", extend("default" = "1m0s"))]
    pub read_timeout: Option<Duration>,
    /// Timeout for writing a whole response, from the end of the request headers. Default: 0, no limit.
    pub write_timeout: Duration,
    /// Timeout of an idle keep-alive connection. Default: 180 s.
    #[default(Duration::from_secs(180))]
    pub idle_timeout: Duration,
}

impl RespondingTimeouts {
    pub(crate) const READ_DEFAULT: Duration = Duration::from_secs(60);

    /// For showing and comparing options. A configuration that runs must keep an unset timeout apart from a set one.
    pub fn fill_in_default(&mut self) {
        self.read_timeout.get_or_insert(Self::READ_DEFAULT);
    }

    /// The timeout for a request, as opposed to a handshake. `None` for no limit.
    pub(crate) fn read(&self) -> Option<std::time::Duration> {
        self.read_timeout.map_or_else(
            || Some(pontoon_base::waits::capped(Self::READ_DEFAULT.into())),
            Duration::positive,
        )
    }
}

/// `proxyProtocol`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProxyProtocol {
    /// Trusts the PROXY header of any sender. Default: false.
    pub insecure: bool,
    /// Addresses or networks whose PROXY header is trusted; that of others is read and ignored. Default: none.
    #[serde(rename = "trustedIPs")]
    pub trusted_ips: Vec<String>,
}

impl ProxyProtocol {
    pub fn proxies(&self) -> Result<Proxies, NetworkError> {
        Ok(Proxies { insecure: self.insecure, listed: Networks::parse(&self.trusted_ips)? })
    }
}

/// `forwardedHeaders`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ForwardedHeaders {
    /// Trusts the `X-Forwarded-*` headers of any client, whose address is then the last one in `X-Forwarded-For`. Default: false.
    pub insecure: bool,
    /// Addresses or networks whose `X-Forwarded-*` headers are trusted. Behind them, the client's address is the rightmost one in
    /// `X-Forwarded-For` that is not in this list. Default: none.
    #[serde(rename = "trustedIPs")]
    pub trusted_ips: Vec<String>,
    /// Headers that routers and middlewares see even if `Connection` lists them. Default: none.
    pub connection: Vec<String>,
    /// Does not append the client's address to `X-Forwarded-For`. Default: false.
    #[serde(rename = "notAppendXForwardedFor")]
    pub not_append_x_forwarded_for: bool,
    /// Sets `X-Forwarded-Scheme` and `X-Scheme` to the value of `X-Forwarded-Proto`. Default: false.
    #[serde(rename = "addXForwardedSchemeHeaders")]
    pub(crate) add_x_forwarded_scheme_headers: bool,
}

impl ForwardedHeaders {
    pub fn proxies(&self) -> Result<Proxies, NetworkError> {
        Ok(Proxies { insecure: self.insecure, listed: Networks::parse(&self.trusted_ips)? })
    }
}

/// `http`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Http {
    /// Redirects all requests, usually to HTTPS. Default: off.
    pub redirections: Option<Redirections>,
    /// Middlewares that run before each router's own; a name without `@provider` is looked up in the router's provider.
    pub middlewares: Vec<String>,
    /// TLS settings for routers without their own `tls`. Default: none.
    pub tls: Option<Tls>,
    /// Percent-encoded characters that are allowed in paths. Default: all.
    pub encoded_characters: Option<EncodedCharacters>,
    /// Encodes `;` in queries instead of treating it as `&`. Default: false.
    pub(crate) encode_query_semicolons: bool,
    /// Resolves `.`, `..` and repeated slashes in paths before routing, including forms such as `..;x`, `%2e%2e` and `..%2F`.
    /// Without it, a request can bypass a router's rule on an upstream that resolves them. Default: true.
    #[default(true)]
    pub(crate) sanitize_path: bool,
    /// Maximum size of the request headers in bytes; larger requests get 431. Default: 1 MiB.
    #[default(1_048_576)]
    pub(crate) max_header_bytes: u64,
    /// Maximum number of header lines in an HTTP/1 or HTTP/2 request; more get 431. Default: 500.
    #[default(500)]
    pub(crate) max_header_value_count: usize,
    /// How to treat headers and trailers whose name has characters other than letters, digits and `-`. CGI-like servers read
    /// `X.Auth.User` and `X_Auth_User` as `X-Auth-User`. Default: keep.
    pub alias_headers_strategy: Option<HeadersStrategy>,
    /// Deprecated: like `aliasHeadersStrategy`, but only for names with `_`. If both are set, they must agree. Default: keep.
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
    /// Target of the redirect.
    pub entry_point: Option<RedirectEntryPoint>,
}

/// `http.redirections.entryPoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RedirectEntryPoint {
    /// Name of an entry point, or `:port`. Required.
    pub to: String,
    /// Scheme of the redirect URL. Default: `https`.
    #[default("https".to_owned())]
    pub scheme: String,
    /// Responds with 301 or 308 instead of 302 or 307. Default: true.
    #[default(true)]
    pub permanent: bool,
    /// Priority of the redirecting router. Default: 9223372036854775806.
    #[default(i64::MAX - 1)]
    pub priority: i64,
}

/// `http.encodedCharacters`: a request whose path holds one that is not allowed is answered 400.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EncodedCharacters {
    /// Allows `%2F`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_slash: bool,
    /// Allows `%5C`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_back_slash: bool,
    /// Allows `%00`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_null_character: bool,
    /// Allows `%3B`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_semicolon: bool,
    /// Allows `%25`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_percent: bool,
    /// Allows `%3F`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_question_mark: bool,
    /// Allows `%23`. Default: true.
    #[default(true)]
    pub(crate) allow_encoded_hash: bool,
}

/// `http2`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Http2 {
    /// Maximum concurrent requests per connection. Default: 250.
    #[default(250)]
    pub(crate) max_concurrent_streams: u32,
    /// Maximum size in bytes of the HPACK table for request headers. Default: 4096.
    #[default(4096)]
    pub(crate) max_decoder_header_table_size: u32,
    /// Maximum size in bytes of the HPACK table for response headers. Default: 4096. Differs: the client's setting always applies
    /// (4096 unless it sends one); any other value is reported at startup.
    #[default(4096)]
    pub(crate) max_encoder_header_table_size: u32,
}

/// `http3`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Http3 {
    /// UDP port advertised in `Alt-Svc`, if NAT or a load balancer maps it. Default: 0, the entry point's port.
    pub(crate) advertised_port: u16,
}

/// `udp`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Udp {
    /// Idle timeout of a session. Default: 3 s.
    #[default(Duration::from_secs(3))]
    pub timeout: Duration,
}

/// `observability`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Observability {
    /// Enables the access log. Default: true.
    #[default(true)]
    pub access_logs: bool,
    /// Enables metrics. Default: true.
    #[default(true)]
    pub metrics: bool,
    /// Enables tracing. Default: true.
    #[default(true)]
    pub tracing: bool,
    /// `detailed` adds spans for the router, middlewares, service and metrics. Default: minimal.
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
        let mut options: Options = serde_json::from_str(r#"{"address":":80"}"#).unwrap();
        options.transport.responding_timeouts.fill_in_default();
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
