//! The option `onFailure`, of plugins, the firewall and guards.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What becomes of a request whose plugin fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum OnFailure {
    /// It is refused.
    #[default]
    Closed,
    /// It passes.
    Open,
}
