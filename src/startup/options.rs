//! Options of the startup configuration that belong to no other part.
//!
//! Traefik v3: install configuration. Same keys, same defaults; `api.writable` and `api.tokenFile` are our own.

use std::collections::BTreeMap;

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_middleware::plugin::OnFailure;
use pontoon_options::options;
use pontoon_tls::options::Spiffe as SpiffeServers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `global`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Global {
    /// Looks for new releases. Default: true. Differs: we never look.
    #[default(true)]
    pub(crate) check_new_version: bool,
    /// Sends statistics. Default: false. Differs: we never do.
    pub(crate) send_anonymous_usage: bool,
    /// Has no effect, as in Traefik; entry points have a key of this name. Default: false.
    pub(crate) not_append_x_forwarded_for: bool,
}

/// `core`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Core {
    /// `v2` or `v3`. Default: v3. Deprecated.
    #[default("v3".to_owned())]
    pub default_rule_syntax: String,
    /// Disables routers that ask for different TLS options for one host of one entry point. Default: false, and the host gets
    /// the default options, or those that ask for client certificates.
    #[serde(rename = "strictTLSOptions")]
    #[shown]
    pub strict_tls_options: bool,
}

/// `spiffe`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Spiffe {
    /// Address of the Workload API, `unix:///PATH` or `tcp://IP:PORT`. Required.
    #[serde(rename = "workloadAPIAddr")]
    pub workload_api_addr: String,
}

/// `ocsp`: presence turns stapling on.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Ocsp {
    /// Other addresses for responders, by the address in the certificate. Default: none.
    pub responder_overrides: BTreeMap<String, String>,
}

/// `serversTransport`: `default@internal` for HTTP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupServersTransport")]
pub struct ServersTransport {
    /// Takes any certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// Authorities that sign the servers' certificates, each a path or PEM text. Default: those of the
    /// system.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Idle connections kept for each server. Default: 200.
    #[default(200)]
    pub max_idle_conns_per_host: i64,
    /// Time limits towards servers.
    #[shown]
    pub forwarding_timeouts: ForwardingTimeouts,
    /// Verifies servers by SPIFFE ids.
    pub spiffe: Option<SpiffeServers>,
}

/// `serversTransport.forwardingTimeouts`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupForwardingTimeouts")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct ForwardingTimeouts {
    /// To connect. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// Until the head of the response. Default: 0, no limit.
    pub response_header_timeout: Duration,
    /// How long a connection may idle. Default: 90 s.
    #[default(Duration::from_secs(90))]
    pub idle_conn_timeout: Duration,
    /// Between two reads of an answer. Default: 0, no limit.
    pub read_timeout: Duration,
    /// Between two writes of a request. Default: 0, no limit.
    pub write_timeout: Duration,
}

/// `tcpServersTransport`: `default@internal` for TCP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupTcpServersTransport")]
pub struct TcpServersTransport {
    /// Time between two TCP keep-alive probes. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub dial_keep_alive: Duration,
    /// To connect. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub dial_timeout: Duration,
    /// How long the other side may go on after one side has ended; negative: for ever. Default: 0.
    ///
    /// Differs: Traefik 3.7.9 reads it and forgets it.
    pub termination_delay: Duration,
    /// TLS towards servers.
    pub tls: Option<TcpTransportTls>,
}

/// `tcpServersTransport.tls`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupTcpTransportTls")]
pub struct TcpTransportTls {
    /// Takes any certificate. Default: false.
    pub insecure_skip_verify: bool,
    /// Authorities that sign the servers' certificates, each a path or PEM text. Default: those of the
    /// system.
    #[serde(rename = "rootCAs")]
    pub root_cas: Vec<FileOrContent>,
    /// Verifies servers by SPIFFE ids.
    ///
    /// Differs: Traefik 3.7.9 takes ids and trust domain from `serversTransport.spiffe` instead.
    pub spiffe: Option<SpiffeServers>,
}

/// `api`: presence makes the service `api@internal`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Api {
    /// Put before the paths of API and dashboard. Default: /.
    #[default("/".to_owned())]
    pub base_path: String,
    /// Answers on the entry point `traefik` without authentication. Default: false.
    pub insecure: bool,
    /// The dashboard, beside the API. Default: true.
    #[default(true)]
    pub dashboard: bool,
    /// Debugging endpoints. Default: false.
    ///
    /// Differs: they tell of Go's runtime, which is not here; the option is named at start.
    pub debug: bool,
    /// No advertisement in the dashboard, which has none anyway; told by `/api/version`. Default: false.
    pub disable_dashboard_ad: bool,
    /// Name shown in the dashboard. Default: none.
    pub dashboard_name: String,
    /// Allows calls that change the configuration; needs `tokenFile`. Default: false. Our own.
    pub writable: bool,
    /// File with the tokens of the write calls, `name role sha256:HEX` a line; re-read on change. Default:
    /// none. Our own.
    pub token_file: String,
}

/// `ping`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Ping {
    /// Entry point that answers `/ping`. Default: traefik.
    #[default("traefik".to_owned())]
    pub entry_point: String,
    /// Makes no router; the user's own one names `ping@internal`. Default: false.
    pub manual_routing: bool,
    /// Status while the program ends. Default: 503.
    #[default(503)]
    pub terminating_status_code: u16,
}

/// `experimental`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Experimental {
    /// Plugins from Traefik's catalogue or a `source`, by name.
    pub plugins: BTreeMap<String, Plugin>,
    /// Plugins from `./plugins-local/src`, by name.
    pub local_plugins: BTreeMap<String, Plugin>,
    /// Does not start without all plugins. Default: false.
    pub abort_on_plugin_failure: bool,
    /// Another HTTP/1 proxy of Traefik's.
    ///
    /// Differs: there is one proxy, which is always used; the option is named at start.
    pub(crate) fast_proxy: Option<FastProxy>,
    /// Allows `otlp` in `log` and `accessLog`. Default: false.
    pub(crate) otlp_logs: bool,
    /// Allows `providers.knative`. Default: false.
    pub knative: bool,
    /// Deprecated, without effect.
    pub kubernetes_gateway: bool,
    /// Deprecated, without effect.
    #[serde(rename = "kubernetesIngressNGINX")]
    pub kubernetes_ingress_nginx: bool,
}

/// An entry of `experimental.plugins` or `localPlugins`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Plugin {
    /// Name of the module. Required without `source`.
    pub module_name: String,
    /// Release. Required for those from the catalogue.
    pub version: String,
    /// Our own. Path or URL of a `.wasm` or an archive; one peer gets it for all. Default: by `moduleName`.
    pub source: String,
    /// SHA-256 of the archive or the `.wasm`.
    ///
    /// Differs: it is required, but for plugins in `./plugins-local`.
    pub hash: String,
    /// What the plugin may use.
    #[shown]
    pub settings: PluginSettings,
}

/// `settings` of a plugin. Limits hold for each middleware that uses it, on each peer.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PluginSettings {
    /// Environment variables that it sees. Default: none.
    pub envs: Vec<String>,
    /// Folders that it sees, each as `FOLDER[:AS][:ro]`. Default: none.
    pub mounts: Vec<String>,
    /// Allows unsafe code. Default: false.
    ///
    /// Differs: it is for plugins in Go source, which do not run.
    pub use_unsafe: bool,
    /// Our own. How long one call of the plugin may run; waiting for a body does not count. Default: 1 s.
    #[default(Duration::from_secs(1))]
    pub timeout: Duration,
    /// Our own. Memory of one instance. Default: 128 MiB.
    #[default(128 << 20)]
    pub max_memory_bytes: usize,
    /// Our own. Instances; each serves one request, until the head of its response. Default: 256.
    #[default(256)]
    pub max_instances: usize,
    /// Our own. Requests that wait for an instance, for at most `timeout`; further ones get 503. Default: 256.
    #[default(256)]
    pub max_queue: usize,
    /// Our own. Largest body that is kept for the plugin, or that it writes. Default: 16 MiB.
    #[default(16 << 20)]
    pub max_body_bytes: usize,
    /// Our own. Where the plugin traps, is busy or cannot be loaded, `closed` refuses the request, and `open` lets it pass as it
    /// came. Default: closed.
    pub on_failure: OnFailure,
}

/// `waf`: what all firewalls (`plugin.coraza`) share.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Waf {
    /// Our own. Folder of the Core Rule Set on this machine, read at the start. Default: what `pontoon waf install` has brought.
    pub rules: String,
}

/// `hub`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Hub {
    /// Our own. For calls to models, and for the matcher `Model`.
    pub aigateway: Option<HubGateway>,
    /// Our own. For the middleware `mcp`.
    pub mcpgateway: Option<HubGateway>,
}

/// `hub.aigateway` and `hub.mcpgateway`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HubGateway {
    /// Our own. Bytes of a request's body; more get 413. Default: 32 MiB.
    pub max_request_body_size: usize,
}

/// `experimental.fastProxy`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct FastProxy {
    /// Marks requests. Default: false.
    ///
    /// Differs: there is one proxy, which is always used.
    pub debug: bool,
}
