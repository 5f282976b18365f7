//! Options of `providers.kubernetesCRD`.

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::value::{Duration, FileOrContent};

with_api_and_watch_options! {
    /// `providers.kubernetesCRD`.
    #[derive(Default)]
    pub(crate) struct KubernetesCrd {
        /// Objects may refer to those of other namespaces. Default: false.
        pub(crate) allow_cross_namespace: bool,
        /// Follows services of type `ExternalName`. Default: false.
        pub(crate) allow_external_name_services: bool,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub(crate) cross_provider_namespaces: Vec<String>,
        /// Value of the class annotation to look for. Default: any.
        pub(crate) ingress_class: String,
        /// Keeps services without endpoints. Default: false.
        pub(crate) allow_empty_services: bool,
        /// Lets Kubernetes balance unless an object says no. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub(crate) native_lb_by_default: bool,
        /// Reads nothing that has no namespace. Default: false.
        pub(crate) disable_cluster_scope_resources: bool,
        /// Joins the names of what is made with `_` in the place of `-`, and numbers routes: `default_whoami_80`, and
        /// `default_auth@kubernetescrd` for other providers. Default: false. Differs: without it, too, no two objects share a name.
        pub(crate) safe_naming: bool,
        /// The only namespace whose `TLSOption` and `TLSStore` named `default` count. Default: any; of several the oldest.
        #[serde(rename = "defaultTLSResourcesNamespace")]
        pub(crate) default_tls_resources_namespace: String,
    }
}
