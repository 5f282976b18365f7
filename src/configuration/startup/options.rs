//! Options of the startup configuration that belong to no other part.
//!
//! Traefik v3: install configuration. Same keys, same defaults; `api.writable` and `api.tokenFile` are our own.

use std::collections::BTreeMap;

use pontoon_config::secret::Mark;
use pontoon_config::size::ByteSize;
use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use pontoon_tls::options::Spiffe as SpiffeServers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `global`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Global {
    /// Checks for new releases. Default: true. Differs: Pontoon never checks.
    #[default(true)]
    pub(crate) check_new_version: bool,
    /// Sends usage statistics. Default: false. Differs: Pontoon never sends any.
    pub(crate) send_anonymous_usage: bool,
    /// Ignored, as in Traefik; use the entry point option of this name. Default: false.
    pub(crate) not_append_x_forwarded_for: bool,
}

/// `core`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Core {
    /// `v2` or `v3`. Deprecated. Default: v3.
    #[default("v3".to_owned())]
    pub default_rule_syntax: String,
    /// Disables routers that specify different TLS options for the same host and entry point. Otherwise the host gets the default
    /// options, or those that request client certificates. Default: false.
    #[serde(rename = "strictTLSOptions")]
    #[shown]
    pub strict_tls_options: bool,
}

/// `plan`: limits of the compiled dynamic configuration. They must be the same on all peers.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Plan {
    /// Limit of the estimated memory of all dynamic objects. Above it, the largest objects of the largest provider are rejected.
    /// Default: 2Gi. Pontoon extension.
    #[default(ByteSize(2 << 30))]
    pub max_memory: ByteSize,
    /// Levels of services and middlewares that refer to each other, 1 to 128. Default: 64. Pontoon extension.
    #[default(64)]
    pub max_depth: usize,
    /// Services and middlewares that one of them may expand to, counting each repeated reference. Default: 10,000. Pontoon extension.
    #[default(10_000)]
    pub max_fan_out: u64,
    /// How long a start waits for the stored configuration to compile. Then the API and providers start, and requests get 503
    /// until it has compiled. Default: 10 s. Pontoon extension.
    #[default(Duration::from_secs(10))]
    pub startup_timeout: Duration,
}

/// `bodies`: request and response bodies that are held in memory.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Bodies {
    /// Memory for all of them on this peer, at least 1Mi. Beyond it, guards respond with 503, and copies for retries, failover,
    /// mirrors and caches are given up. Default: a quarter of the container's or machine's memory, up to 1Gi. Pontoon extension.
    #[schemars(extend("x-machine-specific" = true))]
    pub max_memory: Option<ByteSize>,
}

/// `spiffe`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Spiffe {
    /// Address of the Workload API, `unix:///PATH` or `tcp://IP:PORT`. Required.
    #[serde(rename = "workloadAPIAddr")]
    #[schemars(extend("x-machine-specific" = true))]
    pub workload_api_addr: String,
}

/// `ocsp`: presence turns stapling on.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Ocsp {
    /// Replaces responder URLs in certificates that match a key exactly. Default: none.
    pub responder_overrides: BTreeMap<String, String>,
}

/// `serversTransport`: `default@internal` for HTTP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupServersTransport")]
pub struct ServersTransport {
    /// Does not verify the server's certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// CA certificates that verify servers, each a path or PEM. Default: the system CAs.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Idle keep-alive connections per server. Default: 200.
    #[default(200)]
    pub max_idle_conns_per_host: i64,
    /// Upstream timeouts.
    #[shown]
    pub forwarding_timeouts: ForwardingTimeouts,
    /// Verifies servers by SPIFFE ID.
    pub spiffe: Option<SpiffeServers>,
}

/// `serversTransport.forwardingTimeouts`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupForwardingTimeouts")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct ForwardingTimeouts {
    /// Connection timeout. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// Timeout for the response headers; then 504. Default: 0, no limit.
    pub response_header_timeout: Duration,
    /// Timeout of an idle keep-alive connection. Default: 90 s.
    #[default(Duration::from_secs(90))]
    pub idle_conn_timeout: Duration,
    /// Timeout between two reads of a response. Default: 0, no limit.
    pub read_timeout: Duration,
    /// Timeout between two writes of a request. Default: 0, no limit.
    pub write_timeout: Duration,
}

/// `tcpServersTransport`: `default@internal` for TCP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupTcpServersTransport")]
pub struct TcpServersTransport {
    /// Interval between TCP keep-alive probes. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub dial_keep_alive: Duration,
    /// Connection timeout. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// How long a half-closed connection stays open; negative means no limit. Default: 0. Differs: Traefik 3.7.9 ignores it.
    pub termination_delay: Duration,
    /// TLS settings for upstream connections.
    pub tls: Option<TcpTransportTls>,
}

/// `tcpServersTransport.tls`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupTcpTransportTls")]
pub struct TcpTransportTls {
    /// Does not verify the server's certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// CA certificates that verify servers, each a path or PEM. Default: the system CAs.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Verifies servers by SPIFFE ID. Differs: Traefik 3.7.9 takes the IDs and trust domain from `serversTransport.spiffe` instead.
    pub spiffe: Option<SpiffeServers>,
}

/// `api`: presence makes the service `api@internal`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Api {
    /// Path prefix of the API and dashboard. Default: /.
    #[default("/".to_owned())]
    pub base_path: String,
    /// Serves the API on the entry point `traefik`, without authentication. Default: false.
    pub insecure: bool,
    /// Enables the dashboard. Default: true.
    #[default(true)]
    pub dashboard: bool,
    /// Debugging endpoints. Default: false. Differs: these are specific to Go and do not exist; the option is reported at startup.
    pub debug: bool,
    /// Only reported by `/api/version`: the dashboard has no advertisements. Default: false.
    pub disable_dashboard_ad: bool,
    /// Name shown in the dashboard. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub dashboard_name: String,
    /// `true` accepts changes on ports, and requires `tokenFile`, `login` or a cluster. `false` also rejects those of local commands.
    /// Default: only root and the peer's user can make changes, on its machine. Pontoon extension.
    pub writable: Option<bool>,
    /// File with API tokens, one `name role sha256:HEX` per line; reloaded when it changes. Default: none. Pontoon extension.
    #[schemars(transform = Mark::Public)]
    #[schemars(extend("x-machine-specific" = "value"))]
    pub token_file: String,
    /// Gives roles to users who have logged in through `plugin.oidc`. Default: none. Pontoon extension.
    pub login: Option<ApiLogin>,
}

/// `api.login`. A user gets the highest role whose condition holds.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ApiLogin {
    /// Qualified name of the `plugin.oidc` middleware in front of `api@internal`, such as `sso@file`. Required. Pontoon extension.
    pub middleware: String,
    /// Condition on the claims for the role `admin`. Default: nobody. Pontoon extension.
    pub admin: String,
    /// Condition on the claims for the role `write`. Default: nobody. Pontoon extension.
    pub write: String,
    /// Condition on the claims for the role `read`. Default: nobody. Pontoon extension.
    pub read: String,
}

/// `ping`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Ping {
    /// Entry point that serves `/ping`. Default: traefik.
    #[default("traefik".to_owned())]
    pub entry_point: String,
    /// Creates no router; route to `ping@internal` yourself. Default: false.
    pub manual_routing: bool,
    /// Status during graceful shutdown. Default: 503.
    #[default(503)]
    pub terminating_status_code: u16,
}
