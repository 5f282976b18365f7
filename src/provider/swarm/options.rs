//! Options of `providers.swarm`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.swarm`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Swarm {
    /// Services are used unless a label says no. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Expression over labels that services must meet. Default: none.
    pub constraints: String,
    /// Keeps services without a healthy container. Default: false.
    pub allow_empty_services: bool,
    /// Network whose addresses are used. Default: any.
    pub network: String,
    /// Uses the address of the node and the port that a task publishes in the mode `host`. Default: false. Differs: Traefik
    /// sees no ports of a swarm, so that there it has no effect.
    #[serde(rename = "useBindPortIP")]
    pub use_bind_port_ip: bool,
    /// Follows changes. Default: true.
    #[default(true)]
    pub watch: bool,
    /// Template of the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// User for HTTP basic authentication. Default: none.
    pub username: String,
    /// Password for HTTP basic authentication. Default: none.
    pub password: Secret,
    /// Where Docker answers: `unix:///PATH`, `tcp://HOST:PORT`, `http://…` or `https://…`. Default:
    /// that of `DOCKER_HOST`, or `unix:///var/run/docker.sock`. Differs: `ssh://` is not spoken.
    #[default(crate::docker::ENDPOINT.to_owned())]
    pub endpoint: String,
    /// TLS towards Docker. Default: as `DOCKER_CERT_PATH` and `DOCKER_TLS_VERIFY` say for `tcp://`, or none; `https://`
    /// trusts the authorities of the system.
    pub tls: Option<ClientTls>,
    /// Time limit of a call; the stream of events has none. Default: 0, which means 30 s.
    pub(crate) http_client_timeout: Duration,
    /// Longest time between two looks; events and starting tasks shorten it. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) refresh_seconds: Duration,
}
