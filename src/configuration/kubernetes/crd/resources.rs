//! The custom resources of `traefik.io/v1alpha1`, as far as they differ from the dynamic configuration. Identical parts remain
//! JSON values, and are decoded with the document.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::core::PortRef;
use crate::objects::{Kind, Resource};

const fn kind(name: &'static str, plural: &'static str) -> Kind {
    Kind::of("traefik.io", "v1alpha1", name, plural)
}

/// An object with a `spec`.
macro_rules! resources {
    ($($name:ident($spec:ty) = $kind:literal, $plural:literal;)*) => {
        $(
            #[derive(Debug, PartialEq, Default, Deserialize)]
            #[serde(default)]
            pub(crate) struct $name {
                pub(crate) spec: $spec,
            }

            impl Resource for $name {
                const KIND: Kind = kind($kind, $plural);
            }
        )*
    };
}

resources! {
    IngressRoute(RouteSpec) = "IngressRoute", "ingressroutes";
    IngressRouteTcp(RouteSpec) = "IngressRouteTCP", "ingressroutetcps";
    IngressRouteUdp(RouteSpec) = "IngressRouteUDP", "ingressrouteudps";
    Middleware(BTreeMap<String, Value>) = "Middleware", "middlewares";
    MiddlewareTcp(Value) = "MiddlewareTCP", "middlewaretcps";
    TraefikService(TraefikServiceSpec) = "TraefikService", "traefikservices";
    TlsOption(TlsOptionSpec) = "TLSOption", "tlsoptions";
    TlsStore(TlsStoreSpec) = "TLSStore", "tlsstores";
    ServersTransport(BTreeMap<String, Value>) = "ServersTransport", "serverstransports";
    ServersTransportTcp(BTreeMap<String, Value>) = "ServersTransportTCP", "serverstransporttcps";
    AiService(BTreeMap<String, Value>) = "AIService", "aiservices";
}

/// A name, and a namespace if it differs from the referrer's.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reference {
    pub name: String,
    pub(crate) namespace: String,
}

/// Options that we do not know.
pub(crate) type Unknown = BTreeMap<String, Value>;

/// The fields that the three route kinds share.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteSpec {
    pub(crate) ingress_class_name: Option<String>,
    pub entry_points: Vec<String>,
    pub(crate) parent_refs: Vec<Reference>,
    pub routes: Vec<Route>,
    pub tls: Option<RouteTls>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Route {
    #[serde(rename = "match")]
    pub rule: String,
    pub kind: String,
    pub(crate) priority: i64,
    pub(crate) syntax: String,
    pub middlewares: Vec<Reference>,
    pub(crate) observability: Value,
    pub(crate) responding_timeouts: Value,
    pub services: Vec<Backend>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteTls {
    pub(crate) secret_name: String,
    pub options: Option<Reference>,
    pub cert_resolver: String,
    pub(crate) domains: Value,
    pub(crate) passthrough: bool,
    /// Only the store `default` is ever served.
    pub store: Value,
    #[serde(flatten)]
    pub unknown: Unknown,
}

/// A service reference with its options.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Backend {
    pub name: String,
    pub kind: String,
    pub(crate) namespace: String,
    pub middlewares: Vec<Reference>,
    pub port: PortRef,
    pub scheme: String,
    pub(crate) strategy: String,
    pub(crate) sticky: Value,
    pub(crate) pass_host_header: Option<bool>,
    pub(crate) response_forwarding: Value,
    pub servers_transport: String,
    pub(crate) weight: Option<i64>,
    #[serde(rename = "nativeLB")]
    pub(crate) native_lb: Option<bool>,
    #[serde(rename = "nodePortLB")]
    pub(crate) node_port_lb: bool,
    pub(crate) health_check: Value,
    pub(crate) passive_health_check: Value,
    pub(crate) concurrency: Value,
    pub(crate) slow_start: Value,
    /// Only for mirrors.
    pub(crate) percent: i64,
    /// Only for TCP services.
    pub tls: bool,
    pub proxy_protocol: Value,
    pub termination_delay: Option<i64>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TraefikServiceSpec {
    pub(crate) weighted: Option<Several>,
    pub(crate) highest_random_weight: Option<Several>,
    pub(crate) mirroring: Option<Mirroring>,
    pub(crate) failover: Option<Failover>,
}

impl TraefikServiceSpec {
    /// The services that respond to requests, which excludes mirrors.
    pub(crate) fn backends(&self) -> impl Iterator<Item = &Backend> {
        let several = self.weighted.iter().chain(&self.highest_random_weight);
        let mirrored = self.mirroring.iter().map(|it| &it.main);
        let failover = self.failover.iter().flat_map(|it| [&it.service, &it.fallback]);
        several.flat_map(|it| &it.services).chain(mirrored).chain(failover)
    }
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Several {
    pub services: Vec<Backend>,
    pub(crate) sticky: Value,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Mirroring {
    #[serde(flatten)]
    pub main: Backend,
    pub(crate) mirror_body: Option<bool>,
    pub(crate) max_body_size: Option<i64>,
    pub(crate) mirrors: Vec<Backend>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Failover {
    pub service: Backend,
    pub(crate) fallback: Backend,
    pub errors: Value,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TlsOptionSpec {
    pub(crate) client_auth: ClientAuth,
    /// The rest is the same as in `tls.options`.
    #[serde(flatten)]
    pub rest: BTreeMap<String, Value>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClientAuth {
    pub(crate) secret_names: Vec<String>,
    #[serde(rename = "clientAuthType")]
    pub kind: String,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TlsStoreSpec {
    pub(crate) default_certificate: Option<Certificate>,
    pub(crate) default_generated_cert: Value,
    pub certificates: Vec<Certificate>,
    #[serde(flatten)]
    pub unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Certificate {
    pub(crate) secret_name: String,
}
