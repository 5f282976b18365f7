//! Options of `providers.kubernetesIngress`.

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::value::{Duration, FileOrContent};

with_api_and_watch_options! {
    /// `providers.kubernetesIngress`.
    #[derive(Default)]
    pub(crate) struct KubernetesIngress {
        /// Ingress class to use. Default: those of our controller.
        pub(crate) ingress_class: String,
        /// What is written to the status of ingresses.
        pub(crate) ingress_endpoint: Option<IngressEndpoint>,
        /// Writes the internal addresses of all nodes to the status of ingresses; excludes `ingressEndpoint` and
        /// `disableClusterScopeResources`. Default: false.
        #[serde(rename = "reportNodeInternalIPs")]
        pub(crate) report_node_internal_ips: bool,
        /// Keeps services without endpoints. Default: false.
        pub(crate) allow_empty_services: bool,
        /// Follows services of type `ExternalName`. Default: false.
        pub(crate) allow_external_name_services: bool,
        /// Does not read `IngressClass` objects. Deprecated. Default: false.
        pub(crate) disable_ingress_class_lookup: bool,
        /// Reads nothing that has no namespace. Default: false.
        pub(crate) disable_cluster_scope_resources: bool,
        /// Lets Kubernetes balance unless an annotation says no. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub(crate) native_lb_by_default: bool,
        /// Prefixes match whole segments only. Default: false.
        pub(crate) strict_prefix_matching: bool,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub(crate) cross_provider_namespaces: Vec<String>,
    }
}

/// `providers.kubernetesIngress.ingressEndpoint`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct IngressEndpoint {
    /// Address.
    pub(crate) ip: String,
    /// Host name.
    pub(crate) hostname: String,
    /// Service whose status is copied, `namespace/name`.
    pub(crate) published_service: String,
}
