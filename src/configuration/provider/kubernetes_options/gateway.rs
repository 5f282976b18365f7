//! Options of `providers.kubernetesGateway`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_options! {
    /// `providers.kubernetesGateway`.
    pub struct KubernetesGateway {
        /// Namespaces to watch. Default: all.
        pub namespaces: Vec<String>,
        /// Selects gateway classes by label. Deprecated: use `gatewayClass`; the two cannot be combined. Default: all.
        pub label_selector: String,
        /// The only `GatewayClass` to serve. Default: all with Pontoon's controller name.
        pub gateway_class: String,
        /// The only gateways to serve, with their routes. Default: all.
        pub gateways: Vec<GatewayRef>,
        /// Minimum interval between updates. Default: 0.
        pub throttle_duration: Duration,
        /// Ignored: `TCPRoute` is always served. Default: false.
        pub experimental_channel: bool,
        /// The address written to the status of gateways.
        pub status_address: Option<StatusAddress>,
        /// Opens a listener's port on all addresses if no entry point has it. Default: true. Pontoon extension.
        #[default(true)]
        pub open_ports: bool,
        /// Uses Kubernetes' own load balancing unless an annotation disables it. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub native_lb_by_default: bool,
        /// Average requests per second to the API server. Default: 50.
        #[default(50.0)]
        pub qps: f64,
        /// Maximum burst of requests to the API server. Default: 100.
        #[default(100)]
        pub burst: i64,
        /// Namespaces whose objects may refer to other providers. Default: all.
        pub cross_provider_namespaces: Vec<String>,
    }
}

/// An entry of `providers.kubernetesGateway.gateways`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GatewayRef {
    /// Name of the gateway. Required.
    pub name: String,
    /// Namespace of the gateway. Required.
    pub namespace: String,
}

/// `providers.kubernetesGateway.statusAddress`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StatusAddress {
    /// IP address.
    pub ip: String,
    /// Host name.
    pub hostname: String,
    /// A network routed to the peers, such as `192.0.2.8/29`. Each gateway gets one address, where its routes take precedence.
    /// Default: none; with an `ip` in 127.0.0.0/8, the addresses that follow it. Pontoon extension.
    pub range: String,
    /// Service whose status is copied.
    pub service: Option<ServiceRef>,
}

/// A service of Kubernetes by its name.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ServiceRef {
    /// Name.
    pub name: String,
    /// Namespace.
    pub namespace: String,
}
