//! Options of `upgrade`. Pontoon extension.

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `upgrade`: how a running process hands over to a new binary. The values of the running process apply.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Upgrade {
    /// How long open connections may go on in the old process; 0 closes them at once. Default: 1 h. Pontoon extension.
    #[default(Duration::from_secs(3600))]
    pub drain_timeout: Duration,
    /// How long the new process may take to become ready, at least 1 s. Then it is killed, and the old binary goes on.
    /// Default: 30 s. Pontoon extension.
    #[default(Duration::from_secs(30))]
    pub start_timeout: Duration,
}
