//! Options of `providers.kubernetesCRD`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_and_watch_options! {
    /// `providers.kubernetesCRD`.
    #[derive(Default)]
    pub struct KubernetesCrd {
        /// Objects may refer to those of other namespaces. Default: false.
        pub allow_cross_namespace: bool,
        /// Follows services of type `ExternalName`. Default: false.
        pub allow_external_name_services: bool,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub cross_provider_namespaces: Vec<String>,
        /// Value of the class annotation to look for. Default: any.
        pub ingress_class: String,
        /// Keeps services without endpoints. Default: false.
        pub allow_empty_services: bool,
        /// Lets Kubernetes balance unless an object says no. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub native_lb_by_default: bool,
        /// Reads nothing that has no namespace. Default: false.
        pub disable_cluster_scope_resources: bool,
        /// Joins the names of what is made with `_` in the place of `-`, and numbers routes: `default_whoami_80`, and
        /// `default_auth@kubernetescrd` for other providers. Default: false. Differs: without it, too, no two objects share a name.
        pub safe_naming: bool,
        /// The only namespace whose `TLSOption` and `TLSStore` named `default` count. Default: any; of several the oldest.
        #[serde(rename = "defaultTLSResourcesNamespace")]
        pub default_tls_resources_namespace: String,
    }
}
