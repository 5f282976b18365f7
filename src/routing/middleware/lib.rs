//! HTTP middlewares: one file each, and the registry that puts them under Traefik's names.

mod add_prefix;
pub mod ban;
pub mod basic_auth;
mod buffering;
mod chain;
mod circuit_breaker;
pub mod claimed;
mod compress;
pub mod condition;
mod content_type;
mod digest_auth;
pub mod effect;
mod encoded_characters;
mod entity_tag;
mod errors;
mod fixed_status;
mod forward_auth;
pub mod fuzzing;
mod geo_ip;
mod grpc_web;
pub mod guard;
mod header_modifier;
mod headers;
mod in_flight_req;
mod inline;
mod ip_allow_list;
mod ip_deny_list;
pub mod maintenance;
mod named;
mod pass_tls_client_cert;
pub mod plugin;
mod rate_limit;
pub mod recursion;
mod redirect;
mod redirect_regex;
mod redirect_scheme;
mod replace_path;
mod replace_path_regex;
mod request_id;
mod response_timeout;
mod retry;
pub mod rewrite;
pub mod rewrite_body;
pub mod router_span;
mod secret;
mod server_name;
pub mod source;
pub mod statuses;
mod strip_prefix;
mod strip_prefix_regex;
mod tap;
#[cfg(test)]
mod testing;
mod traced;
mod url_rewrite;
pub mod user_field;

use std::any::Any;
use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::Arc;

use ::http::{HeaderName, StatusCode};
use pontoon_async_methods::async_methods;
use pontoon_config::reason;
use pontoon_config::value::is_default;
use pontoon_http::{
    Body, BodyError, Exchange, Failure, FailureKind, Needs, ProxyError, Reason, Request, Response,
    SharedHandler,
};
use pontoon_replica::limits::{Flights, Identity, Limits, Rate, Rates};
use serde::{Deserialize, Serialize};

pub use chain::{Chain, Next, Running};

pub use inline::{Inline, Origin, inline};

pub use named::named;

use rate_limit::Scope;

pub use traced::Link;

/// Changes a request or its response, or responds itself. One instance serves all requests of the objects that use it.
#[async_methods]
pub trait Middleware: Send + Sync {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError>;

    /// What [`Self::handle`] does, if that never waits. A chain then needs no future for it.
    fn as_inline(&self) -> Option<&dyn Inline> {
        None
    }

    /// A fast path for middlewares that rarely wait and never inspect responses. True if the request is admitted; false, without
    /// any effect, if [`Self::handle`] has to decide.
    fn admits_at_once(&self, _request: &Request) -> bool {
        false
    }

    /// False if it neither uses nor affects the forwarded headers, which may then be [deferred](pontoon_http::forwarded).
    fn reads_forwarded(&self) -> bool {
        true
    }

    /// What the entry point has to do for it. One that wraps another passes this on.
    fn needs(&self) -> Needs {
        Needs::NONE
    }

    /// A value that middlewares in front of this one can read with [`Next::annotation`].
    fn annotation(&self) -> Option<&dyn Any> {
        None
    }

    /// Whether it admits only some clients, which [`named`] knows.
    fn is_guard(&self) -> bool {
        false
    }

    /// Its qualified name, which [`named`] gives it.
    fn name(&self) -> Option<&Arc<str>> {
        None
    }
}

/// A middleware that routers share.
pub type Shared = Arc<dyn Middleware>;

/// Options from which a middleware is built.
pub trait Build {
    /// Traefik's name for its spans; `None` if the middleware creates its own.
    const SPAN: Option<&'static str>;
    /// Whether each router or service gets its own instance, with separate counters, as in Traefik.
    const PER_USER: bool = false;

    /// Whom it admits. The default is the strictest, so that a new type fails closed.
    fn access(&self) -> guard::Access {
        guard::Access::Identified
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError>;
}

/// The resources that a middleware can use while it is built.
pub struct BuildContext<'a> {
    /// Qualified name of the middleware, such as `auth@file`.
    pub name: &'a str,
    /// The router or service that owns this instance, for types with [`Build::PER_USER`].
    pub user: &'a str,
    /// Looks up the objects that a middleware refers to.
    pub lookup: &'a dyn Lookup,
    /// Limits that hold over all peers.
    pub limits: &'a Arc<Limits>,
    /// The available plugins.
    pub plugins: &'a plugin::Registry,
    /// Problems that do not prevent the build; see [`BuildContext::warn`].
    pub warnings: &'a RefCell<Vec<String>>,
    /// What matters to other middlewares of a route; see [`BuildContext::declare`].
    pub effects: &'a RefCell<Vec<effect::Effect>>,
}

impl BuildContext<'_> {
    /// Records a problem in the options that does not prevent the build. It appears in the log, the API and `pontoon check`.
    pub fn warn(&self, problem: impl Into<String>) {
        self.warnings.borrow_mut().push(problem.into());
    }

    /// Token buckets that hold over `scope`, for a middleware with these options.
    fn rates(&self, scope: Scope, options: &impl Serialize, rate: Rate) -> Arc<Rates> {
        match scope {
            Scope::Peer => self.limits.own_rates(rate),
            Scope::Cluster => self.known_as("rate", options, |who| self.limits.rates(who, rate)),
        }
    }

    /// Limits on in-flight requests that apply across `scope`, for a middleware with these options.
    fn flights(&self, scope: Scope, options: &impl Serialize, amount: u32) -> Arc<Flights> {
        match scope {
            Scope::Peer => self.limits.own_flights(amount),
            Scope::Cluster => {
                self.known_as("flight", options, |who| self.limits.flights(who, amount))
            }
        }
    }

    /// Peers know a limit that they share by who has it, and by its options.
    fn known_as<T>(
        &self,
        kind: &'static str,
        options: &impl Serialize,
        limit: impl FnOnce(&Identity<'_>) -> T,
    ) -> T {
        let options = serde_json::to_vec(options).unwrap_or_default();
        limit(&Identity { kind, name: self.name, user: self.user, options: &options })
    }
}

/// Finds other objects by the names that options hold; an unqualified name is looked up in the provider of the
/// object that refers to it.
pub trait Lookup {
    /// Returns the options of a middleware without building it.
    fn middleware_options(&self, name: &str) -> Result<Arc<Options>, BuildError>;
    /// A middleware, built.
    fn middleware(&self, name: &str) -> Result<Shared, BuildError>;
    /// A built service. Fails for a reference cycle.
    fn service(&self, name: &str) -> Result<SharedHandler, BuildError>;
    /// Whether the middleware belongs to a limited token's set, and so must use limited transports.
    fn is_limited(&self) -> bool {
        false
    }
}

/// Why a middleware cannot be built. The router that uses it is disabled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// An option has a value that cannot work.
    #[error("option `{option}`: {problem}")]
    Option { option: &'static str, problem: String },
    /// Any other error, with Traefik's message.
    #[error("{0}")]
    Other(String),
    #[error(
        "invalid middleware \"{0}\" configuration: invalid middleware type or middleware does not exist"
    )]
    NoType(String),
    /// A referenced service or middleware is missing or invalid.
    #[error("{0}")]
    Reference(reason::Reason),
}

impl From<BuildError> for reason::Reason {
    fn from(error: BuildError) -> Self {
        let text = error.to_string();
        match error {
            BuildError::Reference(reason) => reason,
            BuildError::NoType(middleware) => Self::from(text).naming(&middleware),
            BuildError::Option { .. } | BuildError::Other(_) => text.into(),
        }
    }
}

impl BuildError {
    pub fn option(option: &'static str, problem: impl Into<String>) -> Self {
        Self::Option { option, problem: problem.into() }
    }
}

/// Expands the registry: `Options` (a `middlewares.NAME` entry, exactly one field of which is set), and its `build`.
macro_rules! middlewares {
    ($($key:literal => $field:ident: $options:ty,)*) => {
        /// An entry of `http.middlewares`: exactly one type is set.
        #[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        #[schemars(rename = "Middleware")]
        pub struct Options {
            $(
                #[serde(rename = $key, default, skip_serializing_if = "Option::is_none")]
                pub $field: Option<$options>,
            )*
        }

        impl Options {
            /// Traefik's keys, in the order of the registry: none may be missing among the samples.
            #[cfg(test)]
            pub(crate) const NAMES: &[&str] = &[$($key),*];

            /// The keys that are set.
            pub fn kinds(&self) -> Vec<&'static str> {
                let mut kinds = Vec::new();
                $(if self.$field.is_some() { kinds.push($key); })*
                kinds
            }

            /// See [`Build::SPAN`].
            pub fn span_name(&self) -> Option<&'static str> {
                $(if self.$field.is_some() { return <$options as Build>::SPAN; })*
                None
            }

            /// The strictest [`Build::access`] of the types that are set.
            fn declared_access(&self) -> Option<guard::Access> {
                [$(self.$field.as_ref().map(Build::access)),*].into_iter().flatten().max()
            }

            /// See [`Build::PER_USER`].
            pub fn is_per_user(&self) -> bool {
                $((self.$field.is_some() && <$options as Build>::PER_USER))||*
            }

            /// Builds the one type that is set. As in Traefik, none or several are an error.
            pub fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
                match self.kinds().len() {
                    0 => return Err(BuildError::NoType(context.name.to_owned())),
                    1 => {}
                    _ => return Err(BuildError::Other(
                        "cannot create middleware: multi-types middleware not supported, consider declaring two \
                         different pieces of middleware instead".to_owned()
                    )),
                }
                $(if let Some(options) = &self.$field { return options.build(context); })*
                Err(BuildError::Other("no middleware type is set".to_owned()))
            }
        }
    };
}

middlewares! {
    "addPrefix" => add_prefix: add_prefix::AddPrefix,
    "ban" => ban: ban::Ban,
    "basicAuth" => basic_auth: basic_auth::BasicAuth,
    "buffering" => buffering: buffering::Buffering,
    "chain" => chain: chain::ChainOptions,
    "circuitBreaker" => circuit_breaker: circuit_breaker::CircuitBreaker,
    "compress" => compress: compress::Compress,
    "contentType" => content_type: content_type::ContentType,
    "digestAuth" => digest_auth: digest_auth::DigestAuth,
    "encodedCharacters" => encoded_characters: encoded_characters::EncodedCharacters,
    "errors" => errors: errors::Errors,
    "fixedStatus" => fixed_status: fixed_status::FixedStatus,
    "forwardAuth" => forward_auth: forward_auth::ForwardAuth,
    "geoIP" => geo_ip: geo_ip::GeoIp,
    "grpcWeb" => grpc_web: grpc_web::GrpcWeb,
    "headers" => headers: headers::Headers,
    "inFlightReq" => in_flight_req: in_flight_req::InFlightReq,
    "ipAllowList" => ip_allow_list: ip_allow_list::IpAllowList,
    "ipDenyList" => ip_deny_list: ip_deny_list::IpDenyList,
    "ipWhiteList" => ip_white_list: ip_allow_list::IpWhiteList,
    "passTLSClientCert" => pass_tls_client_cert: pass_tls_client_cert::PassTlsClientCert,
    "plugin" => plugin: plugin::Plugin,
    "rateLimit" => rate_limit: rate_limit::RateLimit,
    "redirectRegex" => redirect_regex: redirect_regex::RedirectRegex,
    "redirectScheme" => redirect_scheme: redirect_scheme::RedirectScheme,
    "replacePath" => replace_path: replace_path::ReplacePath,
    "replacePathRegex" => replace_path_regex: replace_path_regex::ReplacePathRegex,
    "requestHeaderModifier" => request_header_modifier: header_modifier::RequestHeaderModifier,
    "requestId" => request_id: request_id::RequestIdOptions,
    "requestRedirect" => request_redirect: url_rewrite::RequestRedirect,
    "responseHeaderModifier" => response_header_modifier: header_modifier::ResponseHeaderModifier,
    "responseTimeout" => response_timeout: response_timeout::ResponseTimeout,
    "retry" => retry: retry::Retry,
    "rewriteBody" => rewrite_body: rewrite_body::RewriteBody,
    "serverName" => server_name: server_name::ServerName,
    "stripPrefix" => strip_prefix: strip_prefix::StripPrefix,
    "stripPrefixRegex" => strip_prefix_regex: strip_prefix_regex::StripPrefixRegex,
    "tap" => tap: tap::Tap,
    "urlRewrite" => url_rewrite: url_rewrite::UrlRewrite,
}

impl Options {
    /// A `redirectScheme`, for the redirections of entry points.
    pub fn redirect(scheme: String, port: String, permanent: bool) -> Self {
        let redirect = redirect_scheme::RedirectScheme { scheme, port, permanent, status_code: 0 };
        Self { redirect_scheme: Some(redirect), ..Self::default() }
    }

    /// A permanent `redirectRegex`, for the redirect to the dashboard.
    pub fn redirect_regex(regex: String, replacement: String) -> Self {
        let redirect =
            redirect_regex::RedirectRegex { regex, replacement, permanent: true, status_code: 0 };
        Self { redirect_regex: Some(redirect), ..Self::default() }
    }

    /// A `stripPrefix`, for the dashboard.
    pub fn strip_prefix(prefixes: Vec<String>) -> Self {
        let strip = strip_prefix::StripPrefix { prefixes, force_slash: None };
        Self { strip_prefix: Some(strip), ..Self::default() }
    }

    /// The API's name of the type: the key in lower case; of a plugin, the plugin's own name.
    pub fn type_name(&self) -> String {
        if let Some((name, _)) = self.plugin.as_ref().and_then(|plugin| plugin.named().next()) {
            return name.clone();
        }
        self.kinds().first().map_or_default(|kind| kind.to_ascii_lowercase())
    }
}

/// The error for a response body that failed before anything was sent to the client.
pub fn upstream_body_error(exchange: &Exchange, error: &BodyError) -> ProxyError {
    let server = exchange.record().server_address.as_deref().unwrap_or("the service").to_owned();
    ProxyError::Upstream { server, reason: error.to_string() }
}

/// A response with the status text as its body and no content type, as in Traefik.
pub fn status_response(status: StatusCode) -> Response {
    let mut response = Response::new(Body::from(status_text(status)));
    *response.status_mut() = status;
    response
}

/// `response` with the message that the middleware's span gets.
pub fn because(reason: impl Into<Cow<'static, str>>, mut response: Response) -> Response {
    response.extensions_mut().insert(Reason(reason.into()));
    response
}

/// 503 from a guard that lacks a dependency. The cause is hidden from the client, and listed as a problem in the dashboard.
pub fn unavailable(cause: impl Into<Cow<'static, str>>) -> Response {
    let mut response = status_response(StatusCode::SERVICE_UNAVAILABLE);
    response.extensions_mut().insert(Failure::new(FailureKind::RouterDisabled, cause));
    response
}

/// The status of the option `rejectStatusCode`; 0 means 403.
pub fn reject_status(code: u16) -> Result<StatusCode, BuildError> {
    let status = StatusCode::from_u16(if code == 0 { 403 } else { code }).ok();
    let status = status.filter(|status| status.canonical_reason().is_some());
    status.ok_or_else(|| BuildError::Other(format!("invalid HTTP status code {code}")))
}

/// The header that an option names; `None` if the option is empty.
pub fn optional_header(option: &'static str, name: &str) -> Result<Option<HeaderName>, BuildError> {
    (!name.is_empty()).then(|| headers::custom::header_name(option, name.trim())).transpose()
}

/// Makes `text` a valid header value by replacing control characters with spaces. Go replaces only line breaks.
pub fn sanitize_header_value(text: &str) -> String {
    text.replace(char::is_control, " ")
}

pub(crate) fn status_text(status: StatusCode) -> &'static str {
    pontoon_http::reason(status).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every type, with options of each kind: what the decoder and the API must agree on.
    const ALL: &str = r#"[
        {"addPrefix": {"prefix": "/a"}},
        {"ban": {"status": ["401"], "maxFailures": 6, "window": "1m0s", "duration": "10m0s"}},
        {"basicAuth": {"users": ["a:b"], "usersFile": "f", "realm": "r", "removeHeader": true, "headerField": "X"}},
        {"buffering": {"maxRequestBodyBytes": 1, "memRequestBodyBytes": 2, "maxResponseBodyBytes": 3,
            "memResponseBodyBytes": 4, "retryExpression": "Attempts() < 2"}},
        {"chain": {"middlewares": ["a", "b"]}},
        {"circuitBreaker": {"expression": "NetworkErrorRatio() > 0.5", "checkPeriod": "100ms",
            "fallbackDuration": "10s", "recoveryDuration": "10s", "responseCode": 503}},
        {"compress": {"encodings": ["gzip"], "defaultEncoding": "gzip"}},
        {"contentType": {}},
        {"digestAuth": {"users": ["a:b:c"], "realm": "traefik"}},
        {"encodedCharacters": {"allowEncodedBackSlash": true}},
        {"errors": {"status": ["500"], "statusRewrites": {"500": 200}, "service": "s", "query": "/{status}",
            "errorRequestHeaders": []}},
        {"fixedStatus": {"status": 500}},
        {"forwardAuth": {"address": "http://a", "tls": {"ca": "x", "caOptional": true, "insecureSkipVerify": true},
            "trustForwardHeader": false, "maxBodySize": -1, "authSigninURL": "http://b"}},
        {"geoIP": {"allowCountries": ["DE"], "denyASNs": [64496], "countryHeader": "X-Country"}},
        {"grpcWeb": {"allowOrigins": ["*"]}},
        {"headers": {"customRequestHeaders": {"A": ""}, "stsSeconds": 0, "forceSTSHeader": true,
            "browserXssFilter": true, "customBrowserXSSValue": "1", "contentTypeNosniff": true}},
        {"inFlightReq": {"amount": 1, "sourceCriterion": {"requestHost": true}}},
        {"ipAllowList": {"sourceRange": ["::1"], "ipStrategy": {"depth": 1, "excludedIPs": ["::2"], "ipv6Subnet": 64},
            "rejectStatusCode": 404}},
        {"ipDenyList": {"sourceRange": ["::1"], "rejectStatusCode": 404}},
        {"ipWhiteList": {"sourceRange": ["::1"]}},
        {"passTLSClientCert": {"pem": true, "info": {"notAfter": true, "subject": {"organizationalUnit": true},
            "issuer": {"domainComponent": true}}}},
        {"plugin": {"demo": {"anything": [1, true, "x"]}}},
        {"rateLimit": {"average": 10, "period": "1m0s", "burst": 1, "redis": {"endpoints": ["a:1"], "password": "p",
            "minIdleConns": 1, "readTimeout": "3s", "writeTimeout": "3s", "dialTimeout": "5s"}}},
        {"redirectRegex": {"regex": "a", "replacement": "b", "permanent": true}},
        {"redirectScheme": {"scheme": "https", "port": "443"}},
        {"replacePath": {"path": "/a"}},
        {"replacePathRegex": {"regex": "a", "replacement": "$1"}},
        {"requestHeaderModifier": {"set": {"A": "b"}, "add": {"C": "d"}, "remove": ["E"]}},
        {"requestId": {"header": "X-Id", "keep": true}},
        {"requestRedirect": {"scheme": "https", "hostname": "a", "port": 1, "path": "/a", "pathPrefix": "/b",
            "statusCode": 302}},
        {"responseHeaderModifier": {"set": {"A": "b"}}},
        {"responseTimeout": {"timeout": "1s"}},
        {"retry": {"attempts": 3, "initialInterval": "10ms", "maxRequestBodyBytes": 2097152, "status": ["503"]}},
        {"rewriteBody": {"rewrites": [{"regex": "a", "replacement": "b"}], "contentTypes": ["text/*"]}},
        {"serverName": {"names": ["a"], "except": ["b"]}},
        {"stripPrefix": {"prefixes": ["/a"], "forceSlash": false}},
        {"stripPrefixRegex": {"regex": ["a"]}},
        {"tap": {"request": {"service": "a", "timeout": "10s"}, "response": {"service": "b", "path": "/x",
            "recordBody": true, "maxRecordBodySize": -1, "timeout": "0s", "requestHeaders": ["X-Id"]}}},
        {"urlRewrite": {"hostname": "a", "path": "/a", "pathPrefix": "/b"}}
    ]"#;

    #[test]
    fn every_type_decodes_and_is_shown_as_it_was_written() {
        let written: serde_json::Value = serde_json::from_str(ALL).unwrap();
        let decoded: Vec<Options> = serde_json::from_str(ALL).unwrap();
        assert_eq!(serde_json::to_value(&decoded).unwrap(), written);
        let kinds: Vec<_> = decoded.iter().flat_map(Options::kinds).collect();
        assert_eq!(kinds, Options::NAMES);
    }

    #[test]
    fn type_names_are_the_keys_in_lower_case() {
        let named = |json: &str| serde_json::from_str::<Options>(json).unwrap().type_name();
        assert_eq!(named(r#"{"ipAllowList": {}}"#), "ipallowlist");
        assert_eq!(named(r#"{"plugin": {"demoPlugin": {}}}"#), "demoPlugin");
    }

    #[test]
    fn secrets_do_not_show() {
        let options: Vec<Options> = serde_json::from_str(ALL).unwrap();
        let shown = format!("{options:?}");
        assert!(!shown.contains("a:b") && !shown.contains("\"p\""), "{shown}");
    }
}
