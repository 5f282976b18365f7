//! Objects without anything in them: a mistake, but for those whose presence says something.
//!
//! Traefik v3: files, flags, variables, labels and keys alike, "cannot be a standalone element". What is within a map or
//! a list may be empty. The table is what Traefik 3.7.1 takes.

use super::error::without_value;
use crate::node::{Node, Value};

/// Keys of the objects that may be empty, without the names between them.
const MAY_BE_EMPTY: &[&str] = &[
    "accessLog",
    "accessLog.fields.queryParameters",
    "accessLog.otlp",
    "accessLog.otlp.grpc",
    "accessLog.otlp.http",
    "api",
    "certificatesResolvers.acme.dnsChallenge",
    "certificatesResolvers.acme.dnsChallenge.propagation",
    "certificatesResolvers.acme.httpChallenge",
    "certificatesResolvers.acme.onDemand",
    "certificatesResolvers.acme.tlsChallenge",
    "certificatesResolvers.distributedAcme.dnsChallenge",
    "certificatesResolvers.distributedAcme.dnsChallenge.propagation",
    "certificatesResolvers.distributedAcme.httpChallenge",
    "certificatesResolvers.distributedAcme.tlsChallenge",
    "certificatesResolvers.localCA",
    "certificatesResolvers.localCA.onDemand",
    "certificatesResolvers.tailscale",
    "cluster",
    "cluster.initialPeers",
    "entryPoints.http.tls",
    "entryPoints.http3",
    "entryPoints.proxyProtocol",
    "experimental.fastProxy",
    "hostResolver",
    "http.middlewares.ban",
    "http.middlewares.compress",
    "http.middlewares.contentType",
    "http.middlewares.fixedStatus",
    "http.middlewares.ipAllowList.ipStrategy",
    "http.middlewares.ipDenyList.ipStrategy",
    "http.middlewares.ipWhiteList.ipStrategy",
    "http.middlewares.requestHeaderModifier",
    "http.middlewares.requestId",
    "http.middlewares.requestRedirect",
    "http.middlewares.responseHeaderModifier",
    "http.middlewares.urlRewrite",
    "http.routers.tls",
    "http.serversTransports.spiffe",
    "http.services.failover.healthCheck",
    "http.services.highestRandomWeight.healthCheck",
    "http.services.loadBalancer.sticky",
    "http.services.loadBalancer.sticky.cookie",
    "http.services.loadBalancer.sticky.learn",
    "http.services.mirroring.healthCheck",
    "http.services.respond",
    "http.services.weighted.healthCheck",
    "http.services.weighted.sticky.cookie",
    "hub.aigateway",
    "hub.mcpgateway",
    "log",
    "log.otlp",
    "log.otlp.grpc",
    "log.otlp.http",
    "metrics.datadog",
    "metrics.influxDB2",
    "metrics.otlp",
    "metrics.otlp.grpc",
    "metrics.otlp.http",
    "metrics.prometheus",
    "metrics.statsD",
    "ocsp",
    "ping",
    "providers.consul",
    "providers.consulCatalog",
    "providers.docker",
    "providers.ecs",
    "providers.etcd",
    "providers.http",
    "providers.knative",
    "providers.kubernetesCRD",
    "providers.kubernetesGateway",
    "providers.kubernetesIngress",
    "providers.kubernetesIngressNGINX",
    "providers.nomad",
    "providers.redis",
    "providers.rest",
    "providers.swarm",
    "providers.zooKeeper",
    "serversTransport.spiffe",
    "tcp.routers.tls",
    "tcp.serversTransports.proxyProtocol",
    "tcp.serversTransports.tls",
    "tcp.serversTransports.tls.spiffe",
    "tcp.services.loadBalancer.healthCheck",
    "tcp.services.loadBalancer.proxyProtocol",
    "tcp.services.weighted.healthCheck",
    "tcpServersTransport.tls",
    "tcpServersTransport.tls.spiffe",
    "tracing",
    "tracing.otlp",
    "tracing.otlp.grpc",
    "tracing.otlp.http",
];

/// True for an object that may be empty; `keys` are those to it, without names.
pub fn may_be_empty(keys: &str) -> bool {
    MAY_BE_EMPTY.iter().any(|known| known.eq_ignore_ascii_case(keys))
}

/// True for an object without anything in it, and for a value that may stand for one.
pub(super) fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Map(_) => node.is_empty_object(),
        // A flag without a value is `true`.
        Value::Scalar(scalar) => {
            matches!(&*scalar.text.to_ascii_lowercase(), "" | "true" | "false")
        }
        Value::Null | Value::List(_) => false,
    }
}

/// What is wrong with an object that is empty and must not be; `None` for others.
pub fn refusal(node: &Node, keys: &str) -> Option<String> {
    if !is_empty(node) || may_be_empty(keys) {
        return None;
    }
    let nothing = node.entries().and_then(<[_]>::first).map(|entry| without_value(&entry.key));
    Some(match nothing {
        Some(key) if may_be_empty(&format!("{keys}.{key}")) => format!(
            "cannot be a standalone element: `{key}` has no value: write `{key}: {{}}` for its defaults"
        ),
        Some(key) => {
            format!(
                "cannot be a standalone element: `{key}` has no value: give it one, or remove it"
            )
        }
        None => "cannot be a standalone element: give it an option, or remove it".to_owned(),
    })
}

pub fn all() -> &'static [&'static str] {
    MAY_BE_EMPTY
}
