//! Options of `providers.nomad`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.nomad`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Nomad {
    /// Template of the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// Expression over tags that services must meet. Default: none.
    pub constraints: String,
    /// Where Nomad answers.
    pub endpoint: Option<Endpoint>,
    /// What tags begin with. Default: traefik.
    #[default("traefik".to_owned())]
    pub prefix: String,
    /// Reads from any server. Default: false.
    pub(crate) stale: bool,
    /// Services are used unless a tag says no. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Time between two looks. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) refresh_interval: Duration,
    /// Keeps services without a server. Default: false.
    pub allow_empty_services: bool,
    /// Follows changes. Default: false.
    pub watch: bool,
    /// Time between two updates, with `watch`. Default: 0.
    pub throttle_duration: Duration,
    /// Each becomes a provider of its own, `nomad-NAME`. Default: none.
    pub namespaces: Vec<String>,
}

/// `providers.nomad.endpoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "NomadEndpoint")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Endpoint {
    /// URL, or `unix:///PATH`. Default: that of the environment variable `NOMAD_ADDR`, or `http://127.0.0.1:4646`.
    pub address: String,
    /// Region. Default: that of `NOMAD_REGION`, or the agent's.
    pub(crate) region: String,
    /// Token to show. Default: that of `NOMAD_TOKEN`, or none.
    pub token: Secret,
    /// TLS towards Nomad. Default: that of `NOMAD_CACERT`, `NOMAD_CLIENT_CERT`, `NOMAD_CLIENT_KEY` and their like.
    pub tls: Option<ClientTls>,
    /// How long a blocking query may wait. Default: 0, which means a minute.
    pub(crate) endpoint_wait_time: Duration,
}
