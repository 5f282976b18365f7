//! Options of `providers.consulCatalog`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.consulCatalog`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsulCatalog {
    /// Expression that a service's tags must satisfy. Default: none.
    pub constraints: String,
    /// Connection to Consul.
    pub endpoint: Option<Endpoint>,
    /// Prefix of tags. Default: traefik.
    #[default("traefik".to_owned())]
    pub prefix: String,
    /// Polling interval. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) refresh_interval: Duration,
    /// Uses consistent reads, which the leader confirms with a quorum. Default: false.
    pub(crate) require_consistent: bool,
    /// Allows stale reads from any server. Default: false.
    pub(crate) stale: bool,
    /// Uses the agent's cache. Default: false.
    pub cache: bool,
    /// Exposes services unless they have the tag `traefik.enable=false`. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Go template for the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// Enables Consul Connect: Pontoon presents a certificate for `serviceName` and verifies the upstream's identity. Default:
    /// false.
    pub(crate) connect_aware: bool,
    /// Treats services as Connect services unless a tag disables that. Default: false.
    pub(crate) connect_by_default: bool,
    /// Pontoon's service name in Connect. Default: traefik.
    #[default("traefik".to_owned())]
    pub service_name: String,
    /// Watches for changes instead of polling. Default: false.
    pub watch: bool,
    /// Health check states in which an instance is used. Default: passing, warning.
    #[default(vec!["passing".to_owned(), "warning".to_owned()])]
    pub(crate) strict_checks: Vec<String>,
    /// Namespaces to read; each becomes a provider `consulcatalog-NAME`. Default: none.
    pub namespaces: Vec<String>,
}

/// `providers.consulCatalog.endpoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ConsulCatalogEndpoint")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Endpoint {
    /// `host:port` or `unix:///PATH`. Default: `CONSUL_HTTP_ADDR`, or 127.0.0.1:8500.
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub address: String,
    /// `http` or `https`. Default: https with `tls` or `CONSUL_HTTP_SSL`, otherwise http.
    pub scheme: String,
    /// Datacenter. Default: the agent's.
    pub(crate) datacenter: String,
    /// ACL token. Default: `CONSUL_HTTP_TOKEN_FILE` or `CONSUL_HTTP_TOKEN`.
    pub token: Secret,
    /// TLS settings for Consul. Default: from `CONSUL_CACERT`, `CONSUL_CLIENT_CERT` and related variables.
    pub tls: Option<ClientTls>,
    /// HTTP basic authentication. Default: `CONSUL_HTTP_AUTH`.
    pub(crate) http_auth: Option<HttpAuth>,
    /// Maximum duration of a blocking query. Default: 0, which means one minute.
    pub(crate) endpoint_wait_time: Duration,
}

/// `providers.consulCatalog.endpoint.httpAuth`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HttpAuth {
    /// User name.
    pub username: String,
    /// Password.
    pub password: Secret,
}
