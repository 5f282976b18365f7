//! Options of the startup configuration that belong to no other part.
//!
//! Traefik v3: install configuration. Same keys, same defaults; `api.writable` and `api.tokenFile` are our own.

use std::collections::BTreeMap;

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::value::{Duration, FileOrContent};
use crate::middleware::plugin::OnFailure;
use crate::tls::options::Spiffe as SpiffeServers;

/// `global`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Global {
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
pub(crate) struct Core {
    /// `v2` or `v3`. Default: v3. Deprecated.
    #[default("v3".to_owned())]
    pub(crate) default_rule_syntax: String,
    /// Disables routers that ask for different TLS options for one host of one entry point. Default: false, and the host gets
    /// the default options, or those that ask for client certificates.
    #[serde(rename = "strictTLSOptions")]
    #[shown]
    pub(crate) strict_tls_options: bool,
}

/// `spiffe`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Spiffe {
    /// Address of the Workload API, `unix:///PATH` or `tcp://IP:PORT`. Required.
    #[serde(rename = "workloadAPIAddr")]
    pub(crate) workload_api_addr: String,
}

/// `ocsp`: presence turns stapling on.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Ocsp {
    /// Other addresses for responders, by the address in the certificate. Default: none.
    pub(crate) responder_overrides: BTreeMap<String, String>,
}

/// `serversTransport`: `default@internal` for HTTP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupServersTransport")]
pub(crate) struct ServersTransport {
    /// Takes any certificate. Default: false.
    pub(crate) insecure_skip_verify: bool,
    /// Authorities that sign the servers' certificates, each a path or PEM text. Default: those of the
    /// system.
    #[serde(rename = "rootCAs")]
    pub(crate) root_cas: Vec<FileOrContent>,
    /// Idle connections kept for each server. Default: 200.
    #[default(200)]
    pub(crate) max_idle_conns_per_host: i64,
    /// Time limits towards servers.
    #[shown]
    pub(crate) forwarding_timeouts: ForwardingTimeouts,
    /// Verifies servers by SPIFFE ids.
    pub(crate) spiffe: Option<SpiffeServers>,
}

/// `serversTransport.forwardingTimeouts`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupForwardingTimeouts")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub(crate) struct ForwardingTimeouts {
    /// To connect. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub(crate) dial_timeout: Duration,
    /// Until the head of the response. Default: 0, no limit.
    pub(crate) response_header_timeout: Duration,
    /// How long a connection may idle. Default: 90 s.
    #[default(Duration::from_secs(90))]
    pub(crate) idle_conn_timeout: Duration,
    /// Between two reads of an answer. Default: 0, no limit.
    pub(crate) read_timeout: Duration,
    /// Between two writes of a request. Default: 0, no limit.
    pub(crate) write_timeout: Duration,
}

/// `tcpServersTransport`: `default@internal` for TCP.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupTcpServersTransport")]
pub(crate) struct TcpServersTransport {
    /// Time between two TCP keep-alive probes. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) dial_keep_alive: Duration,
    /// To connect. Default: 30 s.
    #[default(Duration::from_secs(30))]
    pub(crate) dial_timeout: Duration,
    /// How long the other side may go on after one side has ended; negative: for ever. Default: 0.
    ///
    /// Differs: Traefik 3.7.9 reads it and forgets it.
    pub(crate) termination_delay: Duration,
    /// TLS towards servers.
    pub(crate) tls: Option<TcpTransportTls>,
}

/// `tcpServersTransport.tls`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "StartupTcpTransportTls")]
pub(crate) struct TcpTransportTls {
    /// Takes any certificate. Default: false.
    pub(crate) insecure_skip_verify: bool,
    /// Authorities that sign the servers' certificates, each a path or PEM text. Default: those of the
    /// system.
    #[serde(rename = "rootCAs")]
    pub(crate) root_cas: Vec<FileOrContent>,
    /// Verifies servers by SPIFFE ids.
    ///
    /// Differs: Traefik 3.7.9 takes ids and trust domain from `serversTransport.spiffe` instead.
    pub(crate) spiffe: Option<SpiffeServers>,
}

/// `api`: presence makes the service `api@internal`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Api {
    /// Put before the paths of API and dashboard. Default: /.
    #[default("/".to_owned())]
    pub(crate) base_path: String,
    /// Answers on the entry point `traefik` without authentication. Default: false.
    pub(crate) insecure: bool,
    /// The dashboard, beside the API. Default: true.
    #[default(true)]
    pub(crate) dashboard: bool,
    /// Debugging endpoints. Default: false.
    ///
    /// Differs: they tell of Go's runtime, which is not here; the option is named at start.
    pub(crate) debug: bool,
    /// No advertisement in the dashboard, which has none anyway; told by `/api/version`. Default: false.
    pub(crate) disable_dashboard_ad: bool,
    /// Name shown in the dashboard. Default: none.
    pub(crate) dashboard_name: String,
    /// Allows calls that change the configuration; needs `tokenFile`. Default: false. Our own.
    pub(crate) writable: bool,
    /// File with the tokens of the write calls, `name role sha256:HEX` a line; re-read on change. Default:
    /// none. Our own.
    pub(crate) token_file: String,
}

/// `ping`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Ping {
    /// Entry point that answers `/ping`. Default: traefik.
    #[default("traefik".to_owned())]
    pub(crate) entry_point: String,
    /// Makes no router; the user's own one names `ping@internal`. Default: false.
    pub(crate) manual_routing: bool,
    /// Status while the program ends. Default: 503.
    #[default(503)]
    pub(crate) terminating_status_code: u16,
}

/// `experimental`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Experimental {
    /// Plugins from Traefik's catalogue or a `source`, by name.
    pub(crate) plugins: BTreeMap<String, Plugin>,
    /// Plugins from `./plugins-local/src`, by name.
    pub(crate) local_plugins: BTreeMap<String, Plugin>,
    /// Does not start without all plugins. Default: false.
    pub(crate) abort_on_plugin_failure: bool,
    /// Another HTTP/1 proxy of Traefik's.
    ///
    /// Differs: there is one proxy, which is always used; the option is named at start.
    pub(crate) fast_proxy: Option<FastProxy>,
    /// Allows `otlp` in `log` and `accessLog`. Default: false.
    pub(crate) otlp_logs: bool,
    /// Allows `providers.knative`. Default: false.
    pub(crate) knative: bool,
    /// Deprecated, without effect.
    pub(crate) kubernetes_gateway: bool,
    /// Deprecated, without effect.
    #[serde(rename = "kubernetesIngressNGINX")]
    pub(crate) kubernetes_ingress_nginx: bool,
}

/// An entry of `experimental.plugins` or `localPlugins`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Plugin {
    /// Name of the module. Required without `source`.
    pub(crate) module_name: String,
    /// Release. Required for those from the catalogue.
    pub(crate) version: String,
    /// Our own. Path or URL of a `.wasm` or an archive; one peer gets it for all. Default: by `moduleName`.
    pub(crate) source: String,
    /// SHA-256 of the archive or the `.wasm`.
    ///
    /// Differs: it is required, but for plugins in `./plugins-local`.
    pub(crate) hash: String,
    /// What the plugin may use.
    #[shown]
    pub(crate) settings: PluginSettings,
}

/// `settings` of a plugin. Limits hold for each middleware that uses it, on each peer.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PluginSettings {
    /// Environment variables that it sees. Default: none.
    pub(crate) envs: Vec<String>,
    /// Folders that it sees, each as `FOLDER[:AS][:ro]`. Default: none.
    pub(crate) mounts: Vec<String>,
    /// Allows unsafe code. Default: false.
    ///
    /// Differs: it is for plugins in Go source, which do not run.
    pub(crate) use_unsafe: bool,
    /// Our own. How long one call of the plugin may run; waiting for a body does not count. Default: 1 s.
    #[default(Duration::from_secs(1))]
    pub(crate) timeout: Duration,
    /// Our own. Memory of one instance. Default: 128 MiB.
    #[default(128 << 20)]
    pub(crate) max_memory_bytes: usize,
    /// Our own. Instances; each serves one request, until the head of its response. Default: 256.
    #[default(256)]
    pub(crate) max_instances: usize,
    /// Our own. Requests that wait for an instance, for at most `timeout`; further ones get 503. Default: 256.
    #[default(256)]
    pub(crate) max_queue: usize,
    /// Our own. Largest body that is kept for the plugin, or that it writes. Default: 16 MiB.
    #[default(16 << 20)]
    pub(crate) max_body_bytes: usize,
    /// Our own. Where the plugin traps, is busy or cannot be loaded, `closed` refuses the request, and `open` lets it pass as it
    /// came. Default: closed.
    pub(crate) on_failure: OnFailure,
}

/// `waf`: what all firewalls (`plugin.coraza`) share.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Waf {
    /// Our own. Folder of the Core Rule Set on this machine, read at the start. Default: what `pontoon waf install` has brought.
    pub(crate) rules: String,
}

/// `hub`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Hub {
    /// Our own. For calls to models, and for the matcher `Model`.
    pub(crate) aigateway: Option<HubGateway>,
    /// Our own. For the middleware `mcp`.
    pub(crate) mcpgateway: Option<HubGateway>,
}

/// `hub.aigateway` and `hub.mcpgateway`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HubGateway {
    /// Our own. Bytes of a request's body; more get 413. Default: 32 MiB.
    pub(crate) max_request_body_size: usize,
}

/// `experimental.fastProxy`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct FastProxy {
    /// Marks requests. Default: false.
    ///
    /// Differs: there is one proxy, which is always used.
    pub(crate) debug: bool,
}
