//! Options of `providers.file`.
//!
//! Traefik v3: providers. Same keys, same defaults.

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `providers.file`: one of `filename` and `directory`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct File {
    /// Directory whose `.toml`, `.yaml` and `.yml` files are read, recursively.
    #[schemars(extend("x-machine-specific" = true))]
    pub directory: String,
    /// A single file to read.
    #[schemars(extend("x-machine-specific" = true))]
    pub filename: String,
    /// Watches for changes. Default: true.
    #[default(true)]
    pub watch: bool,
    /// Logs files before and after templating, at level DEBUG, whenever they change. They may contain secrets. Default: false.
    pub debug_log_generated_template: bool,
}
