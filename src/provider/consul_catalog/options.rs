//! Options of `providers.consulCatalog`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::value::{ClientTls, Duration, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.consulCatalog`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsulCatalog {
    /// Expression over tags that services must meet. Default: none.
    pub constraints: String,
    /// Where Consul answers.
    pub endpoint: Option<Endpoint>,
    /// What tags begin with. Default: traefik.
    #[default("traefik".to_owned())]
    pub prefix: String,
    /// Time between two looks. Default: 15 s.
    #[default(Duration::from_secs(15))]
    pub(crate) refresh_interval: Duration,
    /// Reads through the leader, checked with a quorum. Default: false.
    pub(crate) require_consistent: bool,
    /// Reads from any server. Default: false.
    pub(crate) stale: bool,
    /// Reads the agent's cache. Default: false.
    pub cache: bool,
    /// Services are used unless a tag says no. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Template of the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// Uses Consul Connect. Default: false.
    pub(crate) connect_aware: bool,
    /// Services are in Connect unless a tag says no. Default: false.
    pub(crate) connect_by_default: bool,
    /// Our own name in Connect. Default: traefik.
    #[default("traefik".to_owned())]
    pub service_name: String,
    /// Follows changes. Default: false.
    pub watch: bool,
    /// Check results with which a service is used. Default: passing, warning.
    #[default(vec!["passing".to_owned(), "warning".to_owned()])]
    pub(crate) strict_checks: Vec<String>,
    /// Each becomes a provider of its own, `consulcatalog-NAME`. Default: none.
    pub namespaces: Vec<String>,
}

/// `providers.consulCatalog.endpoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "ConsulCatalogEndpoint")]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Endpoint {
    /// `host:port` or `unix:///PATH`. Default: that of `CONSUL_HTTP_ADDR`, or 127.0.0.1:8500.
    pub address: String,
    /// `http` or `https`. Default: https with `tls` or `CONSUL_HTTP_SSL`, otherwise http.
    pub scheme: String,
    /// Data centre. Default: the agent's.
    pub(crate) datacenter: String,
    /// Token to show. Default: that of `CONSUL_HTTP_TOKEN_FILE` or `CONSUL_HTTP_TOKEN`, or none.
    pub token: Secret,
    /// TLS towards Consul. Default: as `CONSUL_CACERT`, `CONSUL_CLIENT_CERT` and their like say.
    pub tls: Option<ClientTls>,
    /// HTTP basic authentication. Default: that of `CONSUL_HTTP_AUTH`, or none.
    pub(crate) http_auth: Option<HttpAuth>,
    /// How long a blocking query may wait. Default: 0, which means a minute.
    pub(crate) endpoint_wait_time: Duration,
}

/// `providers.consulCatalog.endpoint.httpAuth`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct HttpAuth {
    /// User.
    pub username: String,
    /// Password.
    pub password: Secret,
}
