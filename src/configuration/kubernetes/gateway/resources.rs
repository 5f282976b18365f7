//! The resources of `gateway.networking.k8s.io`: classes, gateways with their listeners, grants. Routes and policies have files
//! of their own.

mod policy;
mod route;

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

pub(crate) use policy::{AltName, PolicySpec};

pub(crate) use route::{
    BackendRef, Cors, Filter, HeaderFilter, Match, Mirror, ParentRef, Pattern, RewriteFilter,
    RouteRule, RouteSpec, SessionPersistence, Timeouts,
};

use crate::objects::{Kind, Resource};

pub(super) const GROUP: &str = "gateway.networking.k8s.io";

/// An object with a `spec` and a `status`.
macro_rules! resources {
    ($($name:ident($spec:ty) = $kind:expr;)*) => {
        $(
            #[derive(Debug, PartialEq, Default, Deserialize)]
            #[serde(default)]
            pub(crate) struct $name {
                pub(crate) spec: $spec,
                pub status: Value,
            }

            impl Resource for $name {
                const KIND: Kind = $kind;
            }
        )*
    };
}

resources! {
    GatewayClass(ClassSpec) = Kind::of(GROUP, "v1", "GatewayClass", "gatewayclasses").cluster_wide();
    Gateway(GatewaySpec) = Kind::of(GROUP, "v1", "Gateway", "gateways");
    ListenerSet(ListenerSetSpec) = Kind::of(GROUP, "v1", "ListenerSet", "listenersets");
    HttpRoute(RouteSpec) = Kind::of(GROUP, "v1", "HTTPRoute", "httproutes");
    GrpcRoute(RouteSpec) = Kind::of(GROUP, "v1", "GRPCRoute", "grpcroutes");
    TlsRoute(RouteSpec) = Kind::of(GROUP, "v1", "TLSRoute", "tlsroutes");
    TcpRoute(RouteSpec) = Kind::of(GROUP, "v1", "TCPRoute", "tcproutes");
    OldTcpRoute(RouteSpec) = Kind::of(GROUP, "v1alpha2", "TCPRoute", "tcproutes");
    UdpRoute(RouteSpec) = Kind::of(GROUP, "v1", "UDPRoute", "udproutes");
    OldUdpRoute(RouteSpec) = Kind::of(GROUP, "v1alpha2", "UDPRoute", "udproutes");
    ReferenceGrant(GrantSpec) = Kind::of(GROUP, "v1beta1", "ReferenceGrant", "referencegrants");
    BackendTlsPolicy(PolicySpec) = Kind::of(GROUP, "v1", "BackendTLSPolicy", "backendtlspolicies");
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ClassSpec {
    pub(crate) controller_name: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct GatewaySpec {
    pub(crate) gateway_class_name: String,
    pub(crate) listeners: Vec<Listener>,
    pub addresses: Vec<Address>,
    pub(crate) infrastructure: Infrastructure,
    pub(crate) allowed_listeners: AllowedListeners,
    pub tls: GatewayTls,
}

/// An address that a gateway requests.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Address {
    /// Defaults to `IPAddress`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Empty: any.
    pub value: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Infrastructure {
    pub(crate) parameters_ref: Option<ObjectRef>,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
}

impl Infrastructure {
    /// Whether it configures objects to create for the gateway.
    pub(crate) fn is_given(&self) -> bool {
        !self.labels.is_empty() || !self.annotations.is_empty()
    }
}

/// The namespaces that may add listeners to a gateway. Default: none.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AllowedListeners {
    pub(crate) namespaces: AllowedNamespaces,
}

/// A gateway's TLS settings for clients and backends.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GatewayTls {
    pub(crate) frontend: Frontend,
    pub backend: Backend,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Frontend {
    #[serde(rename = "default")]
    pub all: FrontendTls,
    pub(crate) per_port: Vec<PortTls>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PortTls {
    pub port: u16,
    pub tls: FrontendTls,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct FrontendTls {
    pub validation: Option<ClientValidation>,
}

/// How certificates of clients are checked.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ClientValidation {
    #[serde(rename = "caCertificateRefs")]
    pub authorities: Vec<ObjectRef>,
    /// `AllowValidOnly` (the default) or `AllowInsecureFallback`.
    pub mode: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Backend {
    pub(crate) client_certificate_ref: Option<ObjectRef>,
}

/// Listeners that a separate object adds to a gateway.
#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ListenerSetSpec {
    pub(crate) parent_ref: ParentRef,
    pub(crate) listeners: Vec<Listener>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Listener {
    pub name: String,
    /// Empty: all.
    pub(crate) hostname: String,
    pub port: u16,
    pub(crate) protocol: String,
    pub tls: Option<ListenerTls>,
    pub(crate) allowed_routes: AllowedRoutes,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ListenerTls {
    pub mode: String,
    pub(crate) certificate_refs: Vec<ObjectRef>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AllowedRoutes {
    pub(crate) namespaces: AllowedNamespaces,
    pub(crate) kinds: Vec<GroupKind>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AllowedNamespaces {
    pub from: String,
    /// An empty one selects all, and none selects nothing.
    pub(crate) selector: Option<Selector>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Selector {
    pub(crate) match_labels: BTreeMap<String, String>,
    pub(crate) match_expressions: Vec<Expression>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Expression {
    pub key: String,
    pub(crate) operator: String,
    pub values: Vec<String>,
}

impl Selector {
    /// True where labels are as it wants them. An operator that is not known selects nothing.
    pub(crate) fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        let has = |(key, value): (&String, &String)| labels.get(key) == Some(value);
        let fits = |one: &Expression| match (one.operator.as_str(), labels.get(&one.key)) {
            ("In", Some(value)) => one.values.contains(value),
            ("NotIn", value) => value.is_none_or(|value| !one.values.contains(value)),
            ("Exists", value) => value.is_some(),
            ("DoesNotExist", value) => value.is_none(),
            _ => false,
        };
        self.match_labels.iter().all(has) && self.match_expressions.iter().all(fits)
    }
}

#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GroupKind {
    pub group: Option<String>,
    pub kind: String,
}

impl GroupKind {
    /// True for one of these kinds of the Gateway API.
    pub(crate) fn is_among(&self, kinds: &[&str]) -> bool {
        self.group.as_ref().is_none_or(|group| group == GROUP) && kinds.contains(&&*self.kind)
    }
}

/// An object, perhaps of another namespace.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ObjectRef {
    pub group: String,
    pub kind: String,
    pub name: String,
    pub(crate) namespace: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(crate) struct GrantSpec {
    pub from: Vec<ObjectRef>,
    pub to: Vec<ObjectRef>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_labels_and_expressions() {
        let selector: Selector = serde_json::from_value(serde_json::json!({
            "matchLabels": {"a": "1"},
            "matchExpressions": [
                {"key": "b", "operator": "In", "values": ["x", "y"]},
                {"key": "c", "operator": "DoesNotExist"},
            ],
        }))
        .unwrap();
        let labels = |list: &[(&str, &str)]| -> BTreeMap<String, String> {
            list.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
        };
        assert!(selector.selects(&labels(&[("a", "1"), ("b", "y")])));
        for wrong in [
            labels(&[("b", "y")]),
            labels(&[("a", "1"), ("b", "z")]),
            labels(&[("a", "1"), ("b", "y"), ("c", "")]),
        ] {
            assert!(!selector.selects(&wrong));
        }
    }
}
