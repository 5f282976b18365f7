//! Options of `providers.knative`.

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::value::{Duration, FileOrContent};

with_api_and_watch_options! {
    /// `providers.knative`. Needs `experimental.knative`.
    #[derive(Default)]
    pub(crate) struct Knative {
        /// Entry points of public services. Default: the default ones.
        pub(crate) public_entrypoints: Vec<String>,
        /// Our service for public traffic.
        pub(crate) public_service: Option<KnativeService>,
        /// Entry points of private services. Default: the default ones.
        pub(crate) private_entrypoints: Vec<String>,
        /// Our service for private traffic.
        pub(crate) private_service: Option<KnativeService>,
    }
}

/// A service of Kubernetes by its name.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct KnativeService {
    /// Name.
    pub(crate) name: String,
    /// Namespace.
    pub(crate) namespace: String,
}
