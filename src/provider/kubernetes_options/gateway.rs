//! Options of `providers.kubernetesGateway`.

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::config::value::{Duration, FileOrContent};

with_api_options! {
    /// `providers.kubernetesGateway`.
    pub(crate) struct KubernetesGateway {
        /// Namespaces to look at. Default: all.
        pub(crate) namespaces: Vec<String>,
        /// Selects classes by label. Deprecated: use `gatewayClass`, which excludes it. Default: all.
        pub(crate) label_selector: String,
        /// Name of the only `GatewayClass` that is served. Default: all of our controller.
        pub(crate) gateway_class: String,
        /// The only gateways that are served, with their routes. Default: all.
        pub(crate) gateways: Vec<GatewayRef>,
        /// Time between two updates. Default: 0.
        pub(crate) throttle_duration: Duration,
        /// Was for `TCPRoute`, which is always served now. It has no effect. Default: false.
        pub(crate) experimental_channel: bool,
        /// What is written to the status of gateways.
        pub(crate) status_address: Option<StatusAddress>,
        /// Opens the port of a listener that no entry point has, on all addresses. Default: true. Our own.
        #[default(true)]
        pub(crate) open_ports: bool,
        /// Lets Kubernetes balance unless an annotation says no. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub(crate) native_lb_by_default: bool,
        /// Calls a second to the API, on average. Default: 50.
        #[default(50.0)]
        pub(crate) qps: f64,
        /// Calls to the API at once. Default: 100.
        #[default(100)]
        pub(crate) burst: i64,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub(crate) cross_provider_namespaces: Vec<String>,
    }
}

/// An entry of `providers.kubernetesGateway.gateways`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct GatewayRef {
    /// Name of the gateway. Required.
    pub(crate) name: String,
    /// Its namespace. Required.
    pub(crate) namespace: String,
}

/// `providers.kubernetesGateway.statusAddress`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct StatusAddress {
    /// Address.
    pub(crate) ip: String,
    /// Host name.
    pub(crate) hostname: String,
    /// Network of addresses that machines answer at, such as `192.0.2.8/29`: each gateway gets one, where its routes come before
    /// those of others. Default: none; with an `ip` in 127.0.0.0/8, those behind it. Our own.
    pub(crate) range: String,
    /// Service whose status is copied.
    pub(crate) service: Option<ServiceRef>,
}

/// A service of Kubernetes by its name.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ServiceRef {
    /// Name.
    pub(crate) name: String,
    /// Namespace.
    pub(crate) namespace: String,
}
