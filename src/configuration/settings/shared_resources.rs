//! Options of what all middlewares of one feature share: a rule set, databases, a disk tier and body limits.

use pontoon_config::size::ByteSize;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `waf`: what all firewalls (`plugin.coraza`) share.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Waf {
    /// Pontoon extension. Local directory of the Core Rule Set, read at startup. Default: the rule set from `pontoon waf install`.
    #[schemars(extend("x-machine-specific" = "value"))]
    pub rules: String,
}

/// `geoIP`: where the countries and autonomous systems of clients come from.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "GeoIPDatabases")]
pub struct GeoIp {
    /// Pontoon extension. Local `MaxMind` DB files (`.mmdb`) of up to 256 MiB, read again when they change. Default: the databases
    /// from `pontoon geoip install`.
    #[schemars(extend("x-machine-specific" = "value"))]
    pub databases: Vec<String>,
}

/// `httpCache`: what the middlewares `plugin.httpCache` of a peer share.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpCache {
    /// Pontoon extension. Directory for a second tier of the cache, which survives restarts; not within `cluster.dataDir`. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub directory: String,
    /// Pontoon extension. Size of that tier, such as `20Gi`. Default: 1Gi.
    #[default(ByteSize(1 << 30))]
    #[schemars(extend("x-machine-specific" = true))]
    pub disk_limit: ByteSize,
}

/// `hub`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Hub {
    /// Pontoon extension. Limits for model requests and the matcher `Model`.
    pub aigateway: Option<HubGateway>,
    /// Pontoon extension. Limits for the middleware `mcp`.
    pub mcpgateway: Option<HubGateway>,
}

/// `hub.aigateway` and `hub.mcpgateway`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HubGateway {
    /// Pontoon extension. Maximum request body size in bytes; larger requests get 413. Default: 32 MiB.
    pub max_request_body_size: usize,
}
