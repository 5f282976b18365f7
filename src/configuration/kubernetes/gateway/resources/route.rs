//! The specs of routes. All kinds have the same shape, so they share their types.

use serde::Deserialize;
use serde_json::Value;

use super::ObjectRef;

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteSpec {
    /// Kept verbatim, because the status repeats them.
    pub(crate) parent_refs: Vec<Value>,
    pub(crate) hostnames: Vec<String>,
    pub(crate) rules: Vec<RouteRule>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ParentRef {
    pub group: Option<String>,
    pub kind: Option<String>,
    pub(crate) namespace: String,
    pub name: String,
    pub(crate) section_name: String,
    pub port: u16,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteRule {
    pub(crate) matches: Vec<Match>,
    pub(crate) filters: Vec<Filter>,
    pub(crate) backend_refs: Vec<BackendRef>,
    pub(crate) timeouts: Timeouts,
    pub(crate) retry: Option<Retry>,
    pub(crate) session_persistence: Option<SessionPersistence>,
}

/// Keeps clients on their backends.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct SessionPersistence {
    pub(crate) session_name: String,
    /// Defaults to `Cookie`.
    #[serde(rename = "type")]
    pub kind: String,
    /// For cookies that outlive the browser.
    pub(crate) absolute_timeout: String,
    pub(crate) cookie_config: CookieConfig,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CookieConfig {
    /// `Session` (the default) or `Permanent`.
    pub(crate) lifetime_type: String,
}

/// Durations such as `1m30s`. Zero disables the timeout; the default is the entry point's.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Timeouts {
    /// The timeout until the client has its response.
    pub request: String,
    /// The timeout of each attempt at a backend.
    pub(crate) backend_request: String,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Retry {
    pub(crate) codes: Vec<u16>,
    /// The number of retries. Default: 1.
    pub(crate) attempts: Option<u32>,
    pub(crate) backoff: String,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Match {
    pub path: Option<Pattern>,
    pub headers: Vec<Pattern>,
    pub(crate) query_params: Vec<Pattern>,
    /// A text for HTTP, service and method for gRPC.
    pub method: Value,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Pattern {
    #[serde(rename = "type")]
    pub kind: String,
    pub name: String,
    pub value: String,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Filter {
    #[serde(rename = "type")]
    pub kind: String,
    pub(crate) request_header_modifier: HeaderFilter,
    pub(crate) response_header_modifier: HeaderFilter,
    pub(crate) request_redirect: RewriteFilter,
    pub(crate) url_rewrite: RewriteFilter,
    pub(crate) request_mirror: Mirror,
    pub(crate) cors: Cors,
    pub(crate) extension_ref: ObjectRef,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct HeaderFilter {
    pub set: Vec<Pattern>,
    pub add: Vec<Pattern>,
    pub remove: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RewriteFilter {
    pub scheme: String,
    pub(crate) hostname: String,
    pub port: u16,
    pub(crate) status_code: Option<u16>,
    pub path: Option<PathModifier>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PathModifier {
    #[serde(rename = "type")]
    pub kind: String,
    pub(crate) replace_full_path: String,
    pub(crate) replace_prefix_match: String,
}

/// The mirror backend and its share of the requests. Default: all.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Mirror {
    pub(crate) backend_ref: BackendRef,
    pub(crate) percent: Option<i64>,
    pub(crate) fraction: Option<Fraction>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Fraction {
    pub(crate) numerator: i64,
    /// Absent: 100.
    pub(crate) denominator: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Cors {
    pub(crate) allow_origins: Vec<String>,
    pub(crate) allow_methods: Vec<String>,
    pub(crate) allow_headers: Vec<String>,
    pub(crate) expose_headers: Vec<String>,
    pub(crate) allow_credentials: bool,
    pub(crate) max_age: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackendRef {
    pub group: String,
    pub kind: String,
    pub name: String,
    pub(crate) namespace: String,
    pub port: u16,
    pub(crate) weight: Option<i64>,
    pub(crate) filters: Vec<Filter>,
}
