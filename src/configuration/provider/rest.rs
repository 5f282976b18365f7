//! Options of `providers.rest`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.rest`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Rest {
    /// Accepts configuration on the entry point `traefik`, without authentication. Default: false.
    pub insecure: bool,
}
