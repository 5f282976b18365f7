//! Options of the providers of key-value stores.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::secret::Mark;
use pontoon_config::value::{ClientTls, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.consul`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Consul {
    /// Prefix of all keys. Default: traefik.
    #[default("traefik".to_owned())]
    #[schemars(transform = Mark::Public)]
    pub(crate) root_key: String,
    /// Addresses of the store, as `host:port` or `unix:///PATH`. Default: `CONSUL_HTTP_ADDR`, or 127.0.0.1:8500.
    #[schemars(transform = Mark::Url)]
    #[schemars(extend("x-machine-specific" = true))]
    pub endpoints: Vec<String>,
    /// ACL token. Default: `CONSUL_HTTP_TOKEN_FILE` or `CONSUL_HTTP_TOKEN`.
    pub token: Secret,
    /// TLS settings for the store. Default: from `CONSUL_HTTP_SSL`, `CONSUL_CACERT` and related variables.
    pub tls: Option<ClientTls>,
    /// Namespaces to read; each becomes a provider `consul-NAME`. Default: none.
    pub namespaces: Vec<String>,
}

/// `providers.etcd`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Etcd {
    /// Prefix of all keys. Default: traefik.
    #[default("traefik".to_owned())]
    #[schemars(transform = Mark::Public)]
    pub(crate) root_key: String,
    /// Addresses of the store, as `host:port`. Default: 127.0.0.1:2379.
    #[default(vec!["127.0.0.1:2379".to_owned()])]
    #[schemars(transform = Mark::Url)]
    pub endpoints: Vec<String>,
    /// User name. Default: none.
    pub username: String,
    /// Password. Default: none.
    pub password: Secret,
    /// TLS settings for the store.
    pub tls: Option<ClientTls>,
}

/// `providers.redis`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Redis {
    /// Prefix of all keys. Default: traefik.
    #[default("traefik".to_owned())]
    #[schemars(transform = Mark::Public)]
    pub(crate) root_key: String,
    /// Addresses of the store, as `host:port`. Default: 127.0.0.1:6379.
    #[default(vec!["127.0.0.1:6379".to_owned()])]
    #[schemars(transform = Mark::Url)]
    pub endpoints: Vec<String>,
    /// User name. Default: none.
    pub username: String,
    /// Password. Default: none.
    pub password: Secret,
    /// Database number. Default: 0.
    pub db: i64,
    /// TLS settings for the store.
    pub tls: Option<ClientTls>,
    /// Finds the server through Redis Sentinel.
    pub(crate) sentinel: Option<Sentinel>,
}

/// `providers.redis.sentinel`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Sentinel {
    /// Name of the master. Required.
    pub(crate) master_name: String,
    /// User name for the sentinels. Default: none.
    pub username: String,
    /// Password for the sentinels. Default: none.
    pub password: Secret,
    /// Reads from the nearest server. Default: false.
    pub(crate) latency_strategy: bool,
    /// Allows stale reads from any server. Default: false.
    pub(crate) random_strategy: bool,
    /// Reads from replicas only. Default: false.
    pub(crate) replica_strategy: bool,
    /// Also uses replicas that have lost their master. Default: false.
    pub use_disconnected_replicas: bool,
}

/// `providers.zooKeeper`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ZooKeeper {
    /// Prefix of all keys. Default: traefik.
    #[default("traefik".to_owned())]
    #[schemars(transform = Mark::Public)]
    pub(crate) root_key: String,
    /// Addresses of the store, as `host:port`. Default: 127.0.0.1:2181.
    #[default(vec!["127.0.0.1:2181".to_owned()])]
    #[schemars(transform = Mark::Url)]
    pub endpoints: Vec<String>,
    /// User name. Default: none.
    pub username: String,
    /// Password. Default: none.
    pub password: Secret,
}
