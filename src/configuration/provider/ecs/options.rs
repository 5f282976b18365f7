//! Options of `providers.ecs`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_config::secret::Mark;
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
    /// Expression that a container's labels must satisfy. Default: none.
    pub constraints: String,
    /// Exposes containers unless they have the label `traefik.enable=false`. Default: true.
    #[default(true)]
    pub(crate) exposed_by_default: bool,
    /// Polling interval in seconds. Default: 15.
    #[default(15)]
    pub(crate) refresh_seconds: i64,
    /// Go template for the rule of routers that have none.
    #[default("Host(`{{ normalize .Name }}`)".to_owned())]
    pub(crate) default_rule: String,
    /// ECS clusters to read. Default: default.
    #[default(vec!["default".to_owned()])]
    pub clusters: Vec<String>,
    /// Reads all clusters. Default: false.
    pub(crate) auto_discover_clusters: bool,
    /// Skips unhealthy tasks. Default: false.
    pub(crate) healthy_tasks_only: bool,
    /// Also uses tasks outside AWS (ECS Anywhere). Default: false.
    pub(crate) ecs_anywhere: bool,
    /// AWS region. Default: the machine's.
    pub(crate) region: String,
    /// Access key ID. Without it, credentials come from the first of: `AWS_ACCESS_KEY_ID`,
    /// `AWS_WEB_IDENTITY_TOKEN_FILE`, `AWS_PROFILE` in `~/.aws` (keys, `role_arn` with
    /// `source_profile` or `credential_source`, `sso_session`, `credential_process`), the task
    /// role, the instance role. Default: from the environment.
    #[serde(rename = "accessKeyID")]
    #[schemars(transform = Mark::Public)]
    pub(crate) access_key_id: String,
    /// Secret access key. Default: from the environment.
    pub(crate) secret_access_key: Secret,
}
