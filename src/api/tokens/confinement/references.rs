//! The options by which one object names another.

use pontoon_cluster::PEOPLE;
use pontoon_config::entry_key::entry_key;
use serde_json::Value;

use crate::selection::texts;

/// The kind of object, the path of the option, and the kind that it names.
pub(super) const REFERENCES: &[(&str, &str, &str)] = &[
    ("http/routers", "service", "http/services"),
    ("http/routers", "middlewares.*", "http/middlewares"),
    ("http/routers", "parentRefs.*", "http/routers"),
    ("http/routers", "tls.options", "tls/options"),
    ("http/services", "middlewares.*", "http/middlewares"),
    ("http/services", "loadBalancer.serversTransport", "http/serversTransports"),
    ("http/services", "ai.serversTransport", "http/serversTransports"),
    ("http/services", "weighted.services.*.name", "http/services"),
    ("http/services", "highestRandomWeight.services.*.name", "http/services"),
    ("http/services", "mirroring.service", "http/services"),
    ("http/services", "mirroring.mirrors.*.name", "http/services"),
    ("http/services", "failover.service", "http/services"),
    ("http/services", "failover.fallback", "http/services"),
    ("http/middlewares", "chain.middlewares.*", "http/middlewares"),
    ("http/middlewares", "errors.service", "http/services"),
    ("http/middlewares", "tap.request.service", "http/services"),
    ("http/middlewares", "tap.response.service", "http/services"),
    ("http/middlewares", "plugin.*.middlewares.*", "http/middlewares"),
    ("http/middlewares", "plugin.*.middlewares.*.name", "http/middlewares"),
    ("tcp/routers", "service", "tcp/services"),
    ("tcp/routers", "middlewares.*", "tcp/middlewares"),
    ("tcp/routers", "tls.options", "tls/options"),
    ("tcp/services", "loadBalancer.serversTransport", "tcp/serversTransports"),
    ("tcp/services", "weighted.services.*.name", "tcp/services"),
];

pub(crate) struct Reference<'a> {
    pub kind: &'static str,
    /// As it is written.
    pub name: &'a str,
}

impl Reference<'_> {
    /// The key of the named object, if it is in the API's document. `provider` is that of the naming object.
    pub(super) fn key(&self, provider: &str) -> Option<String> {
        let (name, provider) = self.name.rsplit_once('@').unwrap_or((self.name, provider));
        (provider == PEOPLE).then(|| entry_key(self.kind, name))
    }
}

pub(super) fn references<'a>(kind: &str, object: &'a Value) -> Vec<Reference<'a>> {
    let options = REFERENCES.iter().filter(|(owner, ..)| *owner == kind);
    options
        .flat_map(|&(_, path, kind)| texts(object, path).map(move |name| Reference { kind, name }))
        .collect()
}
