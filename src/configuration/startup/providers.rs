//! Options of `providers`: the table of all providers.
//!
//! Traefik v3: providers. Same keys, same defaults.

use std::collections::BTreeMap;

use pontoon_config::value::Duration;
use pontoon_provider::file::options::File;
use pontoon_provider::{
    consul_catalog, docker, ecs, http, kubernetes_options, kv, nomad, rest, swarm,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Providers by precedence, first wins.
pub const PRECEDENCE: [&str; 17] = [
    "kubernetesgateway",
    "kubernetescrd",
    "kubernetes",
    "kubernetesingressnginx",
    "swarm",
    "docker",
    "file",
    "redis",
    "knative",
    "consul",
    "consulcatalog",
    "nomad",
    "etcd",
    "ecs",
    "http",
    "zookeeper",
    "rest",
];

/// Expands the table of providers: their options, each with Traefik's name of it in the overview, and with the cargo feature
/// without which it does nothing.
macro_rules! providers {
    ($($(#[$about:meta])* $name:literal $(in $feature:tt)? => $field:ident: $options:ty;)*) => {
        /// `providers`: one that is present is used.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
        #[serde(rename_all = "camelCase", default)]
        pub struct Providers {
            /// Minimum interval between updates from one provider. Default: 2 s.
            pub providers_throttle_duration: Duration,
            /// How long routes stay active if their source comes back from an outage, a restart or an election without more than
            /// half of them. Other deletions, and those in files, apply at once. 0 turns this off. Default: 5 min. Pontoon extension.
            pub deletion_grace_period: Duration,
            /// Provider names, in the order that decides between routers of equal priority. Default: from kubernetesgateway to
            /// rest.
            pub precedence: Vec<String>,
            $(
                $(#[$about])*
                #[serde(skip_serializing_if = "Option::is_none")]
                pub $field: Option<$options>,
            )*
            /// Provider plugins. Not supported.
            #[serde(skip_serializing_if = "BTreeMap::is_empty")]
            pub plugin: BTreeMap<String, serde_json::Value>,
        }

        impl Providers {
            /// Those that are configured and built, as Traefik's overview names them.
            pub fn names(&self) -> Vec<&'static str> {
                let all = [$(($name, $(cfg!(feature = $feature) &&)? self.$field.is_some())),*];
                all.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
            }

            /// Whether both have the same options for `kind`, which is one of [`PRECEDENCE`].
            pub fn agree_on(&self, other: &Self, kind: &str) -> bool {
                let kind = if kind == "kubernetes" { "KubernetesIngress" } else { kind };
                $(($name.eq_ignore_ascii_case(kind) && self.$field == other.$field))||*
            }
        }

        impl Default for Providers {
            fn default() -> Self {
                Self {
                    providers_throttle_duration: Duration::from_secs(2),
                    deletion_grace_period: Duration::from_secs(300),
                    precedence: PRECEDENCE.map(str::to_owned).to_vec(),
                    $($field: None,)*
                    plugin: BTreeMap::new(),
                }
            }
        }
    };
}

providers! {
    /// Labels of Docker containers.
    "Docker" => docker: docker::Docker;
    /// Labels of Docker Swarm services.
    "Swarm" => swarm: swarm::Swarm;
    /// Files.
    "File" => file: File;
    /// Kubernetes ingresses.
    "KubernetesIngress" in "kubernetes" => kubernetes_ingress: kubernetes_options::ingress::KubernetesIngress;
    /// Kubernetes ingresses with the annotations of ingress-nginx.
    #[serde(rename = "kubernetesIngressNGINX")]
    "KubernetesIngressNGINX" in "kubernetes" => kubernetes_ingress_nginx: kubernetes_options::ingress_nginx::KubernetesIngressNginx;
    /// Custom resources of Kubernetes.
    #[serde(rename = "kubernetesCRD")]
    "KubernetesCRD" in "kubernetes" => kubernetes_crd: kubernetes_options::crd::KubernetesCrd;
    /// Kubernetes Gateway API.
    "KubernetesGateway" in "kubernetes" => kubernetes_gateway: kubernetes_options::gateway::KubernetesGateway;
    /// Knative.
    "Knative" in "kubernetes" => knative: kubernetes_options::knative::Knative;
    /// Configuration sent with `PUT /api/providers/rest`.
    "Rest" => rest: rest::Rest;
    /// Tags of services in Consul.
    "ConsulCatalog" => consul_catalog: consul_catalog::ConsulCatalog;
    /// Tags of services in Nomad.
    "Nomad" => nomad: nomad::Nomad;
    /// Labels of containers in AWS ECS.
    "Ecs" => ecs: ecs::Ecs;
    /// Keys in Consul.
    "Consul" => consul: kv::Consul;
    /// Keys in etcd.
    "Etcd" => etcd: kv::Etcd;
    /// Keys in `ZooKeeper`.
    "ZooKeeper" => zoo_keeper: kv::ZooKeeper;
    /// Keys in Redis. Pontoon runs `CONFIG SET notify-keyspace-events KEA`; if notifications remain
    /// off, or the user may not subscribe, it polls all keys every 3 s. Empty values are ignored:
    /// write `true` for an empty object.
    "Redis" => redis: kv::Redis;
    /// An endpoint that is polled.
    "HTTP" => http: http::Http;
}
