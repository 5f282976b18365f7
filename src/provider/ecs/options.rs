//! Options of `providers.ecs`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::value::Secret;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.ecs`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[expect(clippy::struct_field_names, reason = "Traefik's names")]
pub struct Ecs {
    /// Expression over labels that containers must meet. Default: none.
    pub constraints: String,
    /// Containers are used unless a label says no. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Seconds between two looks. Default: 15.
    #[default(15)]
    pub(crate) refresh_seconds: i64,
    /// Template of the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// Clusters to look at. Default: default.
    #[default(vec!["default".to_owned()])]
    pub clusters: Vec<String>,
    /// Looks at all clusters. Default: false.
    pub(crate) auto_discover_clusters: bool,
    /// Leaves tasks out that are not healthy. Default: false.
    pub(crate) healthy_tasks_only: bool,
    /// Also uses tasks outside of AWS. Default: false.
    pub(crate) ecs_anywhere: bool,
    /// AWS region. Default: that of the machine.
    pub(crate) region: String,
    /// Access key. Default: from the environment.
    #[serde(rename = "accessKeyID")]
    pub(crate) access_key_id: String,
    /// Secret of the access key. Default: from the environment.
    pub(crate) secret_access_key: Secret,
}
