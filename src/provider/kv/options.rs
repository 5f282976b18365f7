//! Options of the providers of key-value stores.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::value::{ClientTls, Secret};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.consul`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Consul {
    /// What all keys begin with. Default: traefik.
    #[default("traefik".to_owned())]
    pub(crate) root_key: String,
    /// Where the store answers, `host:port` or `unix:///PATH`. Default: that of `CONSUL_HTTP_ADDR`, or 127.0.0.1:8500.
    pub endpoints: Vec<String>,
    /// Token to show. Default: that of `CONSUL_HTTP_TOKEN_FILE` or `CONSUL_HTTP_TOKEN`, or none.
    pub token: Secret,
    /// TLS towards the store. Default: as `CONSUL_HTTP_SSL`, `CONSUL_CACERT` and their like say.
    pub tls: Option<ClientTls>,
    /// Each becomes a provider of its own, `consul-NAME`. Default: none.
    pub namespaces: Vec<String>,
}

/// `providers.etcd`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Etcd {
    /// What all keys begin with. Default: traefik.
    #[default("traefik".to_owned())]
    pub(crate) root_key: String,
    /// Where the store answers, `host:port`. Default: 127.0.0.1:2379.
    #[default(vec!["127.0.0.1:2379".to_owned()])]
    pub endpoints: Vec<String>,
    /// User. Default: none.
    pub username: String,
    /// Password. Default: none.
    pub password: Secret,
    /// TLS towards the store.
    pub tls: Option<ClientTls>,
}

/// `providers.redis`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Redis {
    /// What all keys begin with. Default: traefik.
    #[default("traefik".to_owned())]
    pub(crate) root_key: String,
    /// Where the store answers, `host:port`. Default: 127.0.0.1:6379.
    #[default(vec!["127.0.0.1:6379".to_owned()])]
    pub endpoints: Vec<String>,
    /// User. Default: none.
    pub username: String,
    /// Password. Default: none.
    pub password: Secret,
    /// Number of the database. Default: 0.
    pub db: i64,
    /// TLS towards the store.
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
    /// User of the sentinels. Default: none.
    pub username: String,
    /// Password of the sentinels. Default: none.
    pub password: Secret,
    /// Reads from the nearest server. Default: false.
    pub(crate) latency_strategy: bool,
    /// Reads from any server. Default: false.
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
    /// What all keys begin with. Default: traefik.
    #[default("traefik".to_owned())]
    pub(crate) root_key: String,
    /// Where the store answers, `host:port`. Default: 127.0.0.1:2181.
    #[default(vec!["127.0.0.1:2181".to_owned()])]
    pub endpoints: Vec<String>,
    /// User. Default: none.
    pub username: String,
    /// Password. Default: none.
    pub password: Secret,
}
