//! Dynamic configuration: what providers publish and the cluster replicates.
//!
//! A table of contents: it puts the option types of the data plane under Traefik's keys.

mod decode;
mod entries;
mod files;

pub(crate) use entries::mistake;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds of objects that have names, for a macro that wants them all: where they stand in keys, the section and its field, the
/// field of a compiler's `Source`, and their type.
macro_rules! for_all_kinds {
    ($with:ident) => {
        $with! {
            "http/routers" http.routers routers: $crate::router::Options;
            "http/services" http.services services: $crate::service::Options;
            "http/middlewares" http.middlewares middlewares: $crate::middleware::Options;
            "http/serversTransports" http.servers_transports transports: $crate::upstream::Options;
            "tcp/routers" tcp.routers tcp_routers: $crate::tcp::options::Router;
            "tcp/services" tcp.services tcp_services: $crate::tcp::options::Service;
            "tcp/middlewares" tcp.middlewares tcp_middlewares: $crate::tcp::options::Middleware;
            "tcp/serversTransports" tcp.servers_transports tcp_transports: $crate::tcp::options::ServersTransport;
            "udp/routers" udp.routers udp_routers: $crate::udp::options::Router;
            "udp/services" udp.services udp_services: $crate::udp::options::Service;
            "tls/options" tls.options tls_options: $crate::tls::options::Options;
            "tls/stores" tls.stores tls_stores: $crate::tls::options::StoreOptions;
        }
    };
}

pub(crate) use for_all_kinds;

/// The dynamic configuration of one provider.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Configuration {
    /// HTTP: routers, services, middlewares, transports.
    pub(crate) http: Option<Http>,
    /// TCP: routers, services, middlewares, transports.
    pub(crate) tcp: Option<Tcp>,
    /// UDP: routers and services.
    pub(crate) udp: Option<Udp>,
    /// TLS: certificates, options, stores.
    pub(crate) tls: Option<Tls>,
    /// Objects that cannot be decoded, by the keys of their entries, and why. Routers of HTTP hold that themselves.
    #[serde(skip)]
    pub(crate) mistakes: BTreeMap<String, String>,
}

/// `http`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Http {
    /// Routers by name.
    pub(crate) routers: BTreeMap<String, crate::router::Options>,
    /// Services by name.
    pub(crate) services: BTreeMap<String, crate::service::Options>,
    /// Middlewares by name.
    pub(crate) middlewares: BTreeMap<String, crate::middleware::Options>,
    /// How servers are connected to, by name.
    pub(crate) servers_transports: BTreeMap<String, crate::upstream::Options>,
}

/// `tcp`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Tcp {
    /// Routers by name.
    pub(crate) routers: BTreeMap<String, crate::tcp::options::Router>,
    /// Services by name.
    pub(crate) services: BTreeMap<String, crate::tcp::options::Service>,
    /// Middlewares by name.
    pub(crate) middlewares: BTreeMap<String, crate::tcp::options::Middleware>,
    /// How servers are connected to, by name.
    pub(crate) servers_transports: BTreeMap<String, crate::tcp::options::ServersTransport>,
}

/// `udp`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Udp {
    /// Routers by name.
    pub(crate) routers: BTreeMap<String, crate::udp::options::Router>,
    /// Services by name.
    pub(crate) services: BTreeMap<String, crate::udp::options::Service>,
}

/// `tls`.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Tls {
    /// Certificates that are chosen by their names.
    pub(crate) certificates: Vec<crate::tls::options::CertificateOptions>,
    /// How TLS is spoken, by name; `default` is for routers that name none.
    pub(crate) options: BTreeMap<String, crate::tls::options::Options>,
    /// Certificate stores by name.
    pub(crate) stores: BTreeMap<String, crate::tls::options::StoreOptions>,
}

impl Configuration {
    /// Adds what `other` has. An object that stands here already stays; the keys of those left out are returned.
    pub(crate) fn merge(&mut self, mut other: Self) -> Vec<String> {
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
