//! Options of `providers.kubernetesCRD`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_and_watch_options! {
    /// `providers.kubernetesCRD`.
    #[derive(Default)]
    pub struct KubernetesCrd {
        /// Allows references to objects in other namespaces. Default: false.
        pub allow_cross_namespace: bool,
        /// Allows services of type `ExternalName`. Default: false.
        pub allow_external_name_services: bool,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub cross_provider_namespaces: Vec<String>,
        /// Required value of the ingress class annotation. Default: any.
        pub ingress_class: String,
        /// Keeps services without endpoints. Default: false.
        pub allow_empty_services: bool,
        /// Uses Kubernetes' own load balancing unless an object disables it. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub native_lb_by_default: bool,
        /// Does not read cluster-scoped resources. Default: false.
        pub disable_cluster_scope_resources: bool,
        /// Joins the parts of generated names with `_` instead of `-`, and numbers routes: `default_whoami_80`, or
        /// `default_auth@kubernetescrd` from other providers. Default: false. Differs: names never collide, even without this
        /// option.
        pub safe_naming: bool,
        /// The only namespace whose `TLSOption` and `TLSStore` named `default` apply. Default: any; the oldest wins.
        #[serde(rename = "defaultTLSResourcesNamespace")]
        pub default_tls_resources_namespace: String,
    }
}
