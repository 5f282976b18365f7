//! Options of `providers.nomad`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.nomad`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Nomad {
    /// Go template for the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// Expression that a service's tags must satisfy. Default: none.
    pub constraints: String,
    /// Connection to Nomad.
    pub endpoint: Option<Endpoint>,
    /// Prefix of tags. Default: traefik.
    #[default("traefik".to_owned())]
    pub prefix: String,
    /// Allows stale reads from any server. Default: false.
    pub(crate) stale: bool,
    /// Exposes services unless they have the tag `traefik.enable=false`. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Polling interval. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) refresh_interval: Duration,
    /// Keeps services without a server. Default: false.
    pub allow_empty_services: bool,
    /// Watches for changes instead of polling. Default: false.
    pub watch: bool,
    /// Minimum interval between updates, with `watch`. Default: 0.
    pub throttle_duration: Duration,
    /// Namespaces to read; each becomes a provider `nomad-NAME`. Default: none.
    pub namespaces: Vec<String>,
}

/// `providers.nomad.endpoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "NomadEndpoint")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Endpoint {
    /// URL, or `unix:///PATH`. Default: `NOMAD_ADDR`, or `http://127.0.0.1:4646`.
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub address: String,
    /// Region. Default: `NOMAD_REGION`, or the agent's.
    pub(crate) region: String,
    /// ACL token. Default: `NOMAD_TOKEN`.
    pub token: Secret,
    /// TLS settings for Nomad. Default: from `NOMAD_CACERT`, `NOMAD_CLIENT_CERT`, `NOMAD_CLIENT_KEY` and related variables.
    pub tls: Option<ClientTls>,
    /// Maximum duration of a blocking query. Default: 0, which means one minute.
    pub(crate) endpoint_wait_time: Duration,
}
