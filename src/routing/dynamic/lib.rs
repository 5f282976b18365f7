//! Dynamic configuration: what providers publish and the cluster replicates.
//!
//! A table of contents: it puts the option types of the data plane under Traefik's keys.

mod decode;
mod entries;
mod files;
pub mod references;
mod refused;

pub use entries::{Object, mistake};
pub use refused::Refusable;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds of objects that have names, for a macro that wants them all: where they stand in keys, the section and its field, the
/// field of a compiler's `Source`, and their type.
#[macro_export]
macro_rules! for_all_kinds {
    ($with:ident) => {
        $with! {
            "http/routers" http.routers routers: ::pontoon_router::Options;
            "http/services" http.services services: ::pontoon_service::Options;
            "http/middlewares" http.middlewares middlewares: ::pontoon_middleware::Options;
            "http/serversTransports" http.servers_transports transports: ::pontoon_upstream::Options;
            "tcp/routers" tcp.routers tcp_routers: ::pontoon_tcp::options::Router;
            "tcp/services" tcp.services tcp_services: ::pontoon_tcp::options::Service;
            "tcp/middlewares" tcp.middlewares tcp_middlewares: ::pontoon_tcp::options::Middleware;
            "tcp/serversTransports" tcp.servers_transports tcp_transports: ::pontoon_tcp::options::ServersTransport;
            "udp/routers" udp.routers udp_routers: ::pontoon_udp::options::Router;
            "udp/services" udp.services udp_services: ::pontoon_udp::options::Service;
            "tls/options" tls.options tls_options: ::pontoon_tls::options::Options;
            "tls/stores" tls.stores tls_stores: ::pontoon_tls::options::StoreOptions;
        }
    };
}

/// The dynamic configuration of one provider.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Configuration {
    /// HTTP: routers, services, middlewares, transports.
    pub http: Option<Http>,
    /// TCP: routers, services, middlewares, transports.
    pub tcp: Option<Tcp>,
    /// UDP: routers and services.
    pub udp: Option<Udp>,
    /// TLS: certificates, options, stores.
    pub tls: Option<Tls>,
    /// Objects that cannot be decoded, by the keys of their entries, and why. HTTP and TCP routers hold that themselves.
    #[serde(skip)]
    pub mistakes: BTreeMap<String, String>,
}

/// `http`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Http {
    /// Routers by name.
    pub routers: BTreeMap<String, pontoon_router::Options>,
    /// Services by name.
    pub services: BTreeMap<String, pontoon_service::Options>,
    /// Middlewares by name.
    pub middlewares: BTreeMap<String, pontoon_middleware::Options>,
    /// Settings for upstream connections, by name.
    pub servers_transports: BTreeMap<String, pontoon_upstream::Options>,
}

/// `tcp`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tcp {
    /// Routers by name.
    pub routers: BTreeMap<String, pontoon_tcp::options::Router>,
    /// Services by name.
    pub services: BTreeMap<String, pontoon_tcp::options::Service>,
    /// Middlewares by name.
    pub middlewares: BTreeMap<String, pontoon_tcp::options::Middleware>,
    /// Settings for upstream connections, by name.
    pub servers_transports: BTreeMap<String, pontoon_tcp::options::ServersTransport>,
}

/// `udp`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Udp {
    /// Routers by name.
    pub routers: BTreeMap<String, pontoon_udp::options::Router>,
    /// Services by name.
    pub services: BTreeMap<String, pontoon_udp::options::Service>,
}

/// `tls`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Tls {
    /// Certificates, selected by server name (SNI).
    pub certificates: Vec<pontoon_tls::options::CertificateOptions>,
    /// TLS options by name; `default` applies to routers that specify none.
    pub options: BTreeMap<String, pontoon_tls::options::Options>,
    /// Certificate stores by name.
    pub stores: BTreeMap<String, pontoon_tls::options::StoreOptions>,
}

impl Configuration {
    /// Adds what `other` has. An object that stands here already stays; the keys of those left out are returned.
    pub fn merge(&mut self, mut other: Self) -> Vec<String> {
        let mut taken = Vec::new();
        self.mistakes.extend(other.mistakes);
        if let Some(tls) = &mut other.tls {
            let ours = self.tls.get_or_insert_default();
            ours.certificates.append(&mut tls.certificates);
        }
        macro_rules! merge {
            ($($place:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
                $(if let Some(theirs) = &mut other.$section {
                    let ours = self.$section.get_or_insert_default();
                    add(&mut ours.$field, std::mem::take(&mut theirs.$field), $place, &mut taken);
                })*
            };
        }
        for_all_kinds!(merge);
        taken
    }
}

/// Moves objects over whose names are free.
fn add<T>(
    ours: &mut BTreeMap<String, T>,
    theirs: BTreeMap<String, T>,
    place: &str,
    taken: &mut Vec<String>,
) {
    for (name, object) in theirs {
        match ours.entry(name) {
            Entry::Occupied(entry) => {
                taken.push(format!("{}.{}", place.replace('/', "."), entry.key()));
            }
            Entry::Vacant(entry) => {
                entry.insert(object);
            }
        }
    }
}
