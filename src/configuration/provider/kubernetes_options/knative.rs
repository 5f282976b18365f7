//! Options of `providers.knative`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_and_watch_options! {
    /// `providers.knative`. Needs `experimental.knative`.
    #[derive(Default)]
    pub struct Knative {
        /// Entry points of public services. Default: the default entry points.
        pub public_entrypoints: Vec<String>,
        /// Pontoon's Kubernetes service for public traffic.
        pub public_service: Option<KnativeService>,
        /// Entry points of private services. Default: the default entry points.
        pub private_entrypoints: Vec<String>,
        /// Pontoon's Kubernetes service for private traffic.
        pub private_service: Option<KnativeService>,
    }
}

/// A service of Kubernetes by its name.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KnativeService {
    /// Name.
    pub name: String,
    /// Namespace.
    pub namespace: String,
}
