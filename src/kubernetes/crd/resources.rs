//! The custom resources of `traefik.io/v1alpha1`, as far as they differ from the dynamic configuration. What is the same
//! there stays a value, and is decoded with the document.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::kubernetes::core::PortRef;
use crate::kubernetes::objects::{Kind, Resource};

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
}

/// A name, and a namespace where it is not that of who refers to it.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Reference {
    pub(crate) name: String,
    pub(crate) namespace: String,
}

/// Options that we do not know.
pub(crate) type Unknown = BTreeMap<String, Value>;

/// What the three kinds of routes have.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteSpec {
    pub(crate) ingress_class_name: Option<String>,
    pub(crate) entry_points: Vec<String>,
    pub(crate) parent_refs: Vec<Reference>,
    pub(crate) routes: Vec<Route>,
    pub(crate) tls: Option<RouteTls>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Route {
    #[serde(rename = "match")]
    pub(crate) rule: String,
    pub(crate) kind: String,
    pub(crate) priority: i64,
    pub(crate) syntax: String,
    pub(crate) middlewares: Vec<Reference>,
    pub(crate) observability: Value,
    pub(crate) responding_timeouts: Value,
    pub(crate) services: Vec<Backend>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RouteTls {
    pub(crate) secret_name: String,
    pub(crate) options: Option<Reference>,
    pub(crate) cert_resolver: String,
    pub(crate) domains: Value,
    pub(crate) passthrough: bool,
    /// Only the store `default` is ever served.
    pub(crate) store: Value,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

/// A service that is referred to, and how it is to be used.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Backend {
    pub(crate) name: String,
    pub(crate) kind: String,
    pub(crate) namespace: String,
    pub(crate) middlewares: Vec<Reference>,
    pub(crate) port: PortRef,
    pub(crate) scheme: String,
    pub(crate) strategy: String,
    pub(crate) sticky: Value,
    pub(crate) pass_host_header: Option<bool>,
    pub(crate) response_forwarding: Value,
    pub(crate) servers_transport: String,
    pub(crate) weight: Option<i64>,
    #[serde(rename = "nativeLB")]
    pub(crate) native_lb: Option<bool>,
    #[serde(rename = "nodePortLB")]
    pub(crate) node_port_lb: bool,
    pub(crate) health_check: Value,
    pub(crate) passive_health_check: Value,
    /// Of mirrors.
    pub(crate) percent: i64,
    /// Of TCP services.
    pub(crate) tls: bool,
    pub(crate) proxy_protocol: Value,
    pub(crate) termination_delay: Option<i64>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TraefikServiceSpec {
    pub(crate) weighted: Option<Several>,
    pub(crate) highest_random_weight: Option<Several>,
    pub(crate) mirroring: Option<Mirroring>,
    pub(crate) failover: Option<Failover>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Several {
    pub(crate) services: Vec<Backend>,
    pub(crate) sticky: Value,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Mirroring {
    #[serde(flatten)]
    pub(crate) main: Backend,
    pub(crate) mirror_body: Option<bool>,
    pub(crate) max_body_size: Option<i64>,
    pub(crate) mirrors: Vec<Backend>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Failover {
    pub(crate) service: Backend,
    pub(crate) fallback: Backend,
    pub(crate) errors: Value,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TlsOptionSpec {
    pub(crate) client_auth: ClientAuth,
    /// The rest is the same as in `tls.options`.
    #[serde(flatten)]
    pub(crate) rest: BTreeMap<String, Value>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClientAuth {
    pub(crate) secret_names: Vec<String>,
    #[serde(rename = "clientAuthType")]
    pub(crate) kind: String,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TlsStoreSpec {
    pub(crate) default_certificate: Option<Certificate>,
    pub(crate) default_generated_cert: Value,
    pub(crate) certificates: Vec<Certificate>,
    #[serde(flatten)]
    pub(crate) unknown: Unknown,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Certificate {
    pub(crate) secret_name: String,
}
