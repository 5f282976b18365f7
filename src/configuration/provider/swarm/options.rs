//! Options of `providers.swarm`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.swarm`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Swarm {
    /// Exposes services unless they have the label `traefik.enable=false`. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Expression that a service's labels must satisfy. Default: none.
    pub constraints: String,
    /// Keeps services that have no healthy container; they return 503. Default: false.
    pub allow_empty_services: bool,
    /// Network whose addresses are used. Default: any.
    pub network: String,
    /// Uses the node's address and the port that a task publishes in `host` mode. Default: false. Differs: it has no effect in
    /// Traefik.
    #[serde(rename = "useBindPortIP")]
    pub use_bind_port_ip: bool,
    /// Watches for changes. Default: true.
    #[default(true)]
    pub watch: bool,
    /// Go template for the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// User name for HTTP basic authentication. Default: none.
    pub username: String,
    /// Password for HTTP basic authentication. Default: none.
    pub password: Secret,
    /// Address of the Docker API: `unix:///PATH`, `tcp://HOST:PORT`, `http://…` or `https://…`. Default: `DOCKER_HOST`, or
    /// `unix:///var/run/docker.sock`. Differs: `ssh://` is not supported.
    #[default(crate::docker::ENDPOINT.to_owned())]
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub endpoint: String,
    /// TLS settings for the Docker API. Default: for `tcp://`, from `DOCKER_CERT_PATH` and `DOCKER_TLS_VERIFY`; `https://` trusts
    /// the system CAs.
    pub tls: Option<ClientTls>,
    /// Timeout of an API request, except for the event stream. Default: 0, which means 30 s.
    pub(crate) http_client_timeout: Duration,
    /// Maximum polling interval; events and starting tasks shorten it. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) refresh_seconds: Duration,
}
