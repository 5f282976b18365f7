//! Options of `experimental`, which declares the plugins.

use std::collections::BTreeMap;

use pontoon_config::secret::Mark;
use pontoon_config::value::Duration;
use pontoon_middleware::plugin::OnFailure;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `experimental`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Experimental {
    /// Plugins from Traefik's catalog or a `source`, by name.
    pub plugins: BTreeMap<String, Plugin>,
    /// Plugins from `./plugins-local/src`, by name.
    pub local_plugins: BTreeMap<String, Plugin>,
    /// Fails at startup if a plugin cannot be loaded. Default: false.
    pub abort_on_plugin_failure: bool,
    /// Traefik's alternative HTTP/1 proxy. Differs: Pontoon has only one implementation; the option is reported at startup.
    pub fast_proxy: Option<FastProxy>,
    /// Allows `otlp` in `log` and `accessLog`. Records are batched and retried as for
    /// `tracing.otlp`, but every second, and the variables start with `OTEL_BLRP_`. Default: false.
    pub otlp_logs: bool,
    /// Allows `providers.knative`. Default: false.
    pub knative: bool,
    /// Deprecated and ignored.
    pub kubernetes_gateway: bool,
    /// Deprecated and ignored.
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
    /// Version. Required for plugins from the catalog.
    pub version: String,
    /// Pontoon extension. Path or URL of a `.wasm` file or an archive; one peer fetches it for all. Default: located by `moduleName`.
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub source: String,
    /// SHA-256 of the archive or `.wasm` file. Differs: it is required, except for built-in plugins and those in `./plugins-local`.
    pub hash: String,
    /// Sandbox and limits, per middleware and peer.
    #[shown]
    pub settings: PluginSettings,
}

/// `settings` of a plugin. Limits hold for each middleware that uses it, on each peer.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PluginSettings {
    /// Names of environment variables that the plugin can read. Default: none.
    pub envs: Vec<String>,
    /// Directories that the plugin can access, each as `DIRECTORY[:AS][:ro]`. A built-in plugin may read files
    /// there that labels or the API name. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub mounts: Vec<String>,
    /// Allows unsafe code. Default: false. Differs: it applies to Go source plugins, which are not supported.
    pub use_unsafe: bool,
    /// Pontoon extension. Timeout of one call to the plugin, excluding waits for a body. Default: 1 s.
    #[default(Duration::from_secs(1))]
    pub timeout: Duration,
    /// Pontoon extension. Maximum memory per instance. Default: 128 MiB.
    #[default(128 << 20)]
    pub max_memory_bytes: usize,
    /// Pontoon extension. Maximum instances; each serves one request, up to its response headers. Idle ones are dropped after a minute or
    /// two. Default: 256.
    #[default(256)]
    pub max_instances: usize,
    /// Pontoon extension. Maximum requests waiting for an instance, each for at most `timeout`; others get 503. Default: 256.
    #[default(256)]
    pub max_queue: usize,
    /// Pontoon extension. Maximum size of a body that is buffered for the plugin or written by it; then 413, or 500 for a response. Default:
    /// 16 MiB.
    #[default(16 << 20)]
    pub max_body_bytes: usize,
    /// Pontoon extension. If the plugin traps, is busy or is not loaded, `closed` rejects the request, and `open` passes it on unchanged.
    /// Default: closed.
    pub on_failure: OnFailure,
}

/// `experimental.fastProxy`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FastProxy {
    /// Marks requests. Default: false. Differs: it has no effect, as Pontoon has only one proxy implementation.
    pub debug: bool,
}
