//! Options of `providers.kubernetesIngress`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_and_watch_options! {
    /// `providers.kubernetesIngress`.
    #[derive(Default)]
    pub struct KubernetesIngress {
        /// Ingress class to serve. Default: all with Pontoon's controller name.
        pub ingress_class: String,
        /// The address written to the status of ingresses.
        pub ingress_endpoint: Option<IngressEndpoint>,
        /// Writes the internal addresses of all nodes to the status of ingresses. Cannot be combined with `ingressEndpoint` or
        /// `disableClusterScopeResources`. Default: false.
        #[serde(rename = "reportNodeInternalIPs")]
        pub report_node_internal_ips: bool,
        /// Keeps services without endpoints. Default: false.
        pub allow_empty_services: bool,
        /// Allows services of type `ExternalName`. Default: false.
        pub allow_external_name_services: bool,
        /// Does not read `IngressClass` objects. Deprecated. Default: false.
        pub disable_ingress_class_lookup: bool,
        /// Does not read cluster-scoped resources. Default: false.
        pub disable_cluster_scope_resources: bool,
        /// Uses Kubernetes' own load balancing unless an annotation disables it. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub native_lb_by_default: bool,
        /// Prefixes match whole segments only. Default: false.
        pub strict_prefix_matching: bool,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub cross_provider_namespaces: Vec<String>,
    }
}

/// `providers.kubernetesIngress.ingressEndpoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct IngressEndpoint {
    /// IP address.
    pub ip: String,
    /// Host name.
    pub hostname: String,
    /// Service whose status is copied, `namespace/name`.
    pub published_service: String,
}
