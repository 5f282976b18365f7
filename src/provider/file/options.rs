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
    /// Folder whose `.toml`, `.yaml` and `.yml` files are read, with its sub-folders.
    pub directory: String,
    /// The one file that is read.
    pub filename: String,
    /// Follows changes. Default: true.
    #[default(true)]
    pub watch: bool,
    /// Logs files before and after templating, at level DEBUG, whenever they change. They may hold secrets. Default: false.
    pub debug_log_generated_template: bool,
}
