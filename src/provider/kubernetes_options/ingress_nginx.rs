//! Options of `providers.kubernetesIngressNGINX`.

use pontoon_config::value::{Duration, FileOrContent};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

with_api_options! {
    /// `providers.kubernetesIngressNGINX`.
    pub struct KubernetesIngressNginx {
        /// Time between two updates. Default: 0.
        pub throttle_duration: Duration,
        /// Namespace to look at. Default: all.
        pub watch_namespace: String,
        /// Selects namespaces by label; excludes `watchNamespace`. Default: all.
        pub watch_namespace_selector: String,
        /// Ingress class to use. Default: nginx.
        #[default("nginx".to_owned())]
        pub ingress_class: String,
        /// Controller of the class. Default: k8s.io/ingress-nginx.
        #[default("k8s.io/ingress-nginx".to_owned())]
        pub controller_class: String,
        /// Also uses ingresses without a class. Default: false.
        pub watch_ingress_without_class: bool,
        /// Also finds the class by its name. Default: false.
        pub ingress_class_by_name: bool,
        /// Service whose status is copied, `namespace/name`. Default: none.
        pub publish_service: String,
        /// Addresses that are written to the status of ingresses. Default: none.
        pub publish_status_address: Vec<String>,
        /// Service for requests that no rule takes, `namespace/name`. Default: none.
        pub default_backend_service: String,
        /// Does not follow services of type `ExternalName`. Default: false.
        pub disable_svc_external_name: bool,
        /// How the client's address is found for allow lists.
        pub ip_allow_list_strategy: Option<NginxIpStrategy>,
        /// Entry point for HTTP. Default: the default ones.
        pub http_entry_point: String,
        /// No routers without TLS; excludes `httpEntryPoint`. Default: false.
        #[serde(rename = "disableNonTLSRouters")]
        pub disable_non_tls_routers: bool,
        /// Entry point for HTTPS. Default: the default ones.
        pub https_entry_point: String,
        /// Address that authenticates all requests. Default: none.
        #[serde(rename = "globalAuthURL")]
        pub global_auth_url: String,
        /// Statuses answered by the default backend. Default: none.
        #[serde(rename = "customHTTPErrors")]
        pub custom_http_errors: Vec<i64>,
        /// Response headers that annotations may set. Default: none.
        pub global_allowed_response_headers: Vec<String>,
        /// Annotations may refer to other namespaces. Default: false.
        pub allow_cross_namespace_resources: bool,
        /// Allows snippets. Default: false. Differs: only `configuration-snippet`, and of that only what changes headers; an ingress
        /// with anything else is not served.
        pub allow_snippet_annotations: bool,
        /// Checks paths by their type. Default: true.
        #[default(true)]
        pub strict_validate_path_type: bool,
        /// Reads whole request bodies first. Default: false.
        pub proxy_request_buffering: bool,
        /// Bytes of a request body kept in memory. Default: 16384.
        #[default(16384)]
        pub client_body_buffer_size: i64,
        /// Bytes of a request body, at most. Default: 1 MiB.
        #[default(1_048_576)]
        pub proxy_body_size: i64,
        /// Reads whole responses first. Default: false.
        pub proxy_buffering: bool,
        /// Bytes of one response buffer. Default: 8192.
        #[default(8192)]
        pub proxy_buffer_size: i64,
        /// Number of response buffers. Default: 4.
        #[default(4)]
        pub proxy_buffers_number: i64,
        /// Seconds to connect. Default: 60.
        #[default(60)]
        pub proxy_connect_timeout: i64,
        /// Seconds between two reads. Default: 60.
        #[default(60)]
        pub proxy_read_timeout: i64,
        /// Seconds between two writes. Default: 60. Differs: a server may take its time to read; another value is named at start.
        #[default(60)]
        pub proxy_send_timeout: i64,
        /// When the next server is tried. Default: error timeout.
        #[default("error timeout".to_owned())]
        pub proxy_next_upstream: String,
        /// Servers tried, at most. Default: 3.
        #[default(3)]
        pub proxy_next_upstream_tries: i64,
        /// Seconds for all tries. Default: 0, no limit.
        pub proxy_next_upstream_timeout: i64,
        /// Seconds that a connection to a server may idle. Default: 60.
        #[default(60)]
        pub upstream_keepalive_timeout: i64,
    }
}

/// `providers.kubernetesIngressNGINX.ipAllowListStrategy`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NginxIpStrategy {
    /// Position in `X-Forwarded-For` from the right. Default: 0, the connection's address.
    pub depth: i64,
    /// Addresses or networks to pass over in `X-Forwarded-For`. Default: none.
    #[serde(rename = "excludedIPs")]
    pub(crate) excluded_ips: Vec<String>,
    /// Length of the IPv6 prefix that counts as one client. Default: the whole address.
    pub(crate) ipv6_subnet: Option<i64>,
}
