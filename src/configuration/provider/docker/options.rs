//! Options of `providers.docker`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The default endpoint.
pub const ENDPOINT: &str = "unix:///var/run/docker.sock";

/// `providers.docker`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Docker {
    /// Exposes containers unless they have the label `traefik.enable=false`. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Expression that a container's labels must satisfy. Default: none.
    pub constraints: String,
    /// Keeps services that have no healthy container; they return 503. Default: false.
    pub allow_empty_services: bool,
    /// Network whose addresses are used. Default: any.
    pub network: String,
    /// Uses the address and port that the container's port is bound to. Default: false.
    #[serde(rename = "useBindPortIP")]
    pub use_bind_port_ip: bool,
    /// Watches for changes. Default: true.
    #[default(true)]
    pub watch: bool,
    /// Go template for the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// User name for HTTP basic authentication. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub username: String,
    /// Password for HTTP basic authentication. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub password: Secret,
    /// Address of the Docker API: `unix:///PATH`, `tcp://HOST:PORT`, `http://…` or `https://…`. Default: `DOCKER_HOST`, or
    /// `unix:///var/run/docker.sock`. Differs: `ssh://` is not supported.
    #[default(ENDPOINT.to_owned())]
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub endpoint: String,
    /// TLS settings for the Docker API. Default: for `tcp://`, from `DOCKER_CERT_PATH` and `DOCKER_TLS_VERIFY`; `https://` trusts
    /// the system CAs.
    #[schemars(extend("x-machine-specific" = true))]
    pub tls: Option<ClientTls>,
    /// Whose containers a cluster serves: with `leader`, those of one engine, which all peers should share; with `eachPeer`, those
    /// of every peer's engine, with the replicas on several hosts as one service. Default: `leader`. Pontoon extension.
    pub runs_on: RunsOn,
    /// With `runsOn: eachPeer`, other hosts only fill gaps: a peer uses its own replicas while one is healthy, a router whose rule
    /// names no host stays on its host, and no replica gets the guards of another. Default: false; `cluster init --docker` sets it.
    /// Pontoon extension.
    pub local_first: bool,
    /// Timeout of an API request, except for the event stream. Default: 0, which means 30 s.
    pub(crate) http_client_timeout: Duration,
    /// How long HTTP requests wait for the successor while a site's only container is recreated, instead of failing. They then
    /// pass the successor's middlewares. Default: 0, they do not wait. Pontoon extension.
    pub successor_timeout: Duration,
    /// How many requests may wait for successors on each peer; further ones get 503. Default: 0, which means 1000. Pontoon
    /// extension.
    pub(crate) max_waiting_requests: usize,
}

impl Docker {
    /// `maxWaitingRequests`, with its default.
    pub fn waiting_requests_max(&self) -> usize {
        if self.max_waiting_requests == 0 { 1000 } else { self.max_waiting_requests }
    }
}

/// Which engines a cluster uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RunsOn {
    /// One engine for all peers.
    #[default]
    Leader,
    /// The engine of each peer.
    EachPeer,
}
