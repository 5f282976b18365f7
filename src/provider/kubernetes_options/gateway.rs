//! Options of `providers.kubernetesGateway`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_options! {
    /// `providers.kubernetesGateway`.
    pub struct KubernetesGateway {
        /// Namespaces to look at. Default: all.
        pub namespaces: Vec<String>,
        /// Selects classes by label. Deprecated: use `gatewayClass`, which excludes it. Default: all.
        pub label_selector: String,
        /// Name of the only `GatewayClass` that is served. Default: all of our controller.
        pub gateway_class: String,
        /// The only gateways that are served, with their routes. Default: all.
        pub gateways: Vec<GatewayRef>,
        /// Time between two updates. Default: 0.
        pub throttle_duration: Duration,
        /// Was for `TCPRoute`, which is always served now. It has no effect. Default: false.
        pub experimental_channel: bool,
        /// What is written to the status of gateways.
        pub status_address: Option<StatusAddress>,
        /// Opens the port of a listener that no entry point has, on all addresses. Default: true. Our own.
        #[default(true)]
        pub open_ports: bool,
        /// Lets Kubernetes balance unless an annotation says no. Default: false.
        #[serde(rename = "nativeLBByDefault")]
        pub native_lb_by_default: bool,
        /// Calls a second to the API, on average. Default: 50.
        #[default(50.0)]
        pub qps: f64,
        /// Calls to the API at once. Default: 100.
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
    /// Its namespace. Required.
    pub namespace: String,
}

/// `providers.kubernetesGateway.statusAddress`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StatusAddress {
    /// Address.
    pub ip: String,
    /// Host name.
    pub hostname: String,
    /// Network of addresses that machines answer at, such as `192.0.2.8/29`: each gateway gets one, where its routes come before
    /// those of others. Default: none; with an `ip` in 127.0.0.0/8, those behind it. Our own.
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
