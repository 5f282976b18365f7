//! Startup configuration: what a start or a reload reads from a file, flags or the environment.
//!
//! This module only arranges the option types of all components under Traefik's keys.

mod arguments;
mod certificate_exports;
mod check;
pub mod flags;
mod load;
pub mod not_built;
mod options;
mod providers;
mod reload;
mod settle;
pub mod shared;
mod unsupported;
mod upgrade;

use std::collections::BTreeMap;

use pontoon_config::value::Duration;
use pontoon_observe::options::{AccessLog, Log, Metrics, Tracing};
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use arguments::is_switch;
pub use certificate_exports::CertificateExport;
pub use check::{ignored_names, is_startup, misplaced, unknown};

pub use pontoon_settings::{
    AddressRecords, Backups, Cluster, Dns, DnsRecord, Experimental, Fitness, FloatingAddress,
    GeoIp, HttpCache, Hub, Notifications, Plugin, PluginSettings, RecordData, Settings,
    StaticRecord, Waf, Webhook, WebhookFormat,
};

pub use load::{
    Inputs, LoadError, Loaded, Origin, Selected, directories, file_names, load, load_document,
};

pub use not_built::not_built;

pub use options::{
    Api, ApiLogin, Bodies, Core, Global, Ocsp, Ping, Plan, ServersTransport, Spiffe,
    TcpServersTransport,
};

pub use providers::{PRECEDENCE, Providers};
pub use reload::{Changes, Current};
pub use upgrade::Upgrade;

/// The default entry point of internal routers.
const INTERNAL_ENTRY_POINT: &str = "traefik";
/// How long a peer in a cluster keeps accepting connections after a shutdown signal, by default. Load balancers that probe every
/// second need several failed probes before they move its traffic to other peers.
const ACCEPT_GRACE: Duration = Duration::from_secs(5);

/// The startup configuration.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Startup {
    /// Process-wide settings.
    #[shown]
    pub global: Global,
    /// Rule syntax and TLS option conflicts.
    pub core: Option<Core>,
    /// CNAME flattening for `Host` rules. Default: off.
    pub host_resolver: Option<pontoon_entrypoint::host_resolver::Options>,
    /// Identity from a SPIFFE Workload API: its first X.509-SVID. Updated SVIDs and bundles apply
    /// to new connections. While the API is unavailable, the last ones are kept, and it is retried
    /// with exponential backoff from 1 s to 30 s. Default: none.
    pub spiffe: Option<Spiffe>,
    /// OCSP stapling. Each peer fetches responses in the background, halfway through their
    /// validity, with a timeout of 10 s and a limit of 64 KiB. Retries use exponential backoff,
    /// from one minute to one hour. A response must be current, match the certificate, and be
    /// signed by the issuer or its delegated signer, with RSA (SHA-256 or better), ECDSA or
    /// Ed25519. Default: off.
    pub ocsp: Option<Ocsp>,
    /// Addresses to listen on, by name. Default: `http` on port 80.
    pub entry_points: BTreeMap<String, pontoon_entrypoint::Options>,
    /// Settings for HTTP upstream connections of services without their own `serversTransport`.
    #[shown]
    pub servers_transport: ServersTransport,
    /// Settings for TCP upstream connections of services without their own `serversTransport`.
    #[shown]
    pub tcp_servers_transport: TcpServersTransport,
    /// Sources of dynamic configuration.
    #[shown]
    pub providers: Providers,
    /// Sources of automatic certificates, by name.
    pub certificates_resolvers: BTreeMap<String, pontoon_acme::options::Resolver>,
    /// Pontoon extension. PEM files that this peer keeps current for other programs, by name. Default: none.
    #[schemars(extend("x-machine-specific" = true))]
    pub certificate_exports: BTreeMap<String, CertificateExport>,
    /// The error and debug log. Default: errors, on standard output.
    pub log: Option<Log>,
    /// The access log. Default: off.
    pub access_log: Option<AccessLog>,
    /// Metrics. Default: off.
    pub metrics: Option<Metrics>,
    /// Distributed tracing. Default: off.
    pub tracing: Option<Tracing>,
    /// API and dashboard. Default: off.
    pub api: Option<Api>,
    /// The health endpoint `/ping`. Default: off.
    pub ping: Option<Ping>,
    /// Plugins, and features that Traefik marks as experimental.
    pub experimental: Option<Experimental>,
    /// Pontoon extension. The rule set of the firewall. Default: none.
    pub waf: Option<Waf>,
    /// Pontoon extension. Databases of countries and autonomous systems. Default: none.
    #[serde(rename = "geoIP")]
    pub geo_ip: Option<GeoIp>,
    /// Pontoon extension. The disk tier of the HTTP cache. Default: none.
    pub http_cache: Option<HttpCache>,
    /// Pontoon extension. Limits of the AI gateway, under Traefik Hub's keys. The gateway does not need to be enabled.
    pub hub: Option<Hub>,
    /// Pontoon extension. Limits of the compiled dynamic configuration.
    pub plan: Option<Plan>,
    /// Pontoon extension. Limit of the memory for bodies that are inspected, buffered or copied.
    #[schemars(extend("x-machine-specific" = true))]
    pub bodies: Option<Bodies>,
    /// Pontoon extension. Webhooks that are called when a problem begins or ends. Default: none.
    pub notifications: Option<Notifications>,
    /// Pontoon extension. Timeouts of `pontoon upgrade`.
    pub upgrade: Option<Upgrade>,
    /// High availability with other peers. Default: standalone.
    pub cluster: Option<Cluster>,
}

impl Startup {
    /// The part that features read.
    pub fn settings(&self) -> Settings {
        let trusted_proxies = self.entry_points.values().flat_map(|entry_point| {
            let of_protocol =
                entry_point.proxy_protocol.iter().flat_map(|options| &options.trusted_ips);
            entry_point.forwarded_headers.trusted_ips.iter().chain(of_protocol)
        });
        Settings {
            cluster: self.cluster.clone(),
            experimental: self.experimental.clone(),
            geo_ip: self.geo_ip.clone(),
            http_cache: self.http_cache.clone(),
            hub: self.hub.clone(),
            notifications: self.notifications.clone(),
            waf: self.waf.clone(),
            trusted_proxies: trusted_proxies.cloned().collect(),
        }
    }

    /// Applies Traefik's implicit settings: a default entry point, the internal entry point if it is needed, and the current URLs
    /// of Let's Encrypt for obsolete ones. Also applies the defaults that differ in a cluster.
    fn complete(&mut self) {
        if self.entry_points.is_empty() {
            self.entry_points.insert("http".to_owned(), listening_on(":80"));
        }
        if self.needs_internal_entry_point()
            && !self.entry_points.contains_key(INTERNAL_ENTRY_POINT)
        {
            self.entry_points.insert(INTERNAL_ENTRY_POINT.to_owned(), listening_on(":8080"));
        }
        if self.cluster.as_ref().is_some_and(|cluster| !cluster.is_alone()) {
            for entry_point in self.entry_points.values_mut() {
                let life_cycle = &mut entry_point.transport.life_cycle;
                life_cycle.request_accept_grace_timeout.get_or_insert(ACCEPT_GRACE);
            }
        }
        for resolver in self.certificates_resolvers.values_mut() {
            if resolver.acme.is_none() {
                resolver.acme = resolver.distributed_acme.take().map(Into::into);
            }
            if let Some(acme) = &mut resolver.acme {
                let host = match acme.ca_server.as_str() {
                    "https://acme-v01.api.letsencrypt.org/directory" => "acme-v02",
                    "https://acme-staging.api.letsencrypt.org/directory" => "acme-staging-v02",
                    _ => continue,
                };
                acme.ca_server = format!("https://{host}.api.letsencrypt.org/directory");
            }
        }
    }

    /// True where an internal router is on the entry point `traefik`.
    fn needs_internal_entry_point(&self) -> bool {
        let on_it =
            |entry_point: &str, manual: bool| entry_point == INTERNAL_ENTRY_POINT && !manual;
        let prometheus = self.metrics.as_ref().and_then(|metrics| metrics.prometheus.as_ref());
        self.api.as_ref().is_some_and(|api| api.insecure)
            || self.ping.as_ref().is_some_and(|ping| on_it(&ping.entry_point, ping.manual_routing))
            || prometheus.is_some_and(|p| on_it(&p.entry_point, p.manual_routing))
            || self.providers.rest.as_ref().is_some_and(|rest| rest.insecure)
    }
}

fn listening_on(address: &str) -> pontoon_entrypoint::Options {
    pontoon_entrypoint::Options { address: address.to_owned(), ..Default::default() }
}

#[cfg(test)]
mod configuration_tests;
#[cfg(test)]
mod tests;
