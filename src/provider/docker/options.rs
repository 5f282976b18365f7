//! Options of `providers.docker`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where an engine answers if nobody says another place.
pub const ENDPOINT: &str = "unix:///var/run/docker.sock";

/// `providers.docker`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Docker {
    /// Containers are used unless a label says no. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Expression over labels that containers must meet. Default: none.
    pub constraints: String,
    /// Keeps services without a healthy container. Default: false.
    pub allow_empty_services: bool,
    /// Network whose addresses are used. Default: any.
    pub network: String,
    /// Uses the address and port that the container's port is bound to. Default: false.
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
    #[default(ENDPOINT.to_owned())]
    pub endpoint: String,
    /// TLS towards Docker. Default: as `DOCKER_CERT_PATH` and `DOCKER_TLS_VERIFY` say for `tcp://`, or none; `https://`
    /// trusts the authorities of the system.
    pub tls: Option<ClientTls>,
    /// Who watches: the leader, or each peer an engine of its own, whose objects are named `NAME@docker-PEER`. Default:
    /// `leader`. Our own.
    pub(crate) runs_on: RunsOn,
    /// Time limit of a call; the stream of events has none. Default: 0, which means 30 s.
    pub(crate) http_client_timeout: Duration,
}

/// Who watches a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum RunsOn {
    /// One peer for all.
    #[default]
    Leader,
    /// Each peer a source of its own.
    EachPeer,
}
