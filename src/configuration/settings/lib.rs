//! The sections of the startup configuration that features read.
//!
//! They are a crate of their own because the whole startup configuration depends on the providers, ACME and the entry points. A
//! feature that imported it would be compiled again after every edit in those.

mod address_records;
mod cluster;
mod dns_records;
mod experimental;
mod fitness;
mod notifications;
mod presence;
mod shared_resources;

use std::sync::Arc;

use tokio::sync::watch;

pub use address_records::AddressRecords;
pub use cluster::{Backups, Cluster};
pub use dns_records::{DnsRecord, RecordData, StaticRecord};
pub use experimental::{Experimental, FastProxy, Plugin, PluginSettings};
pub use fitness::Fitness;
pub use notifications::{Notifications, Webhook, WebhookFormat};
pub use presence::{Dns, FloatingAddress};
pub use shared_resources::{GeoIp, HttpCache, Hub, HubGateway, Waf};

/// The settings of the running process, which a reload replaces.
pub type Current = watch::Receiver<Arc<Settings>>;

/// Each field but the last is the section of that name in the startup configuration.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Settings {
    pub cluster: Option<Cluster>,
    pub experimental: Option<Experimental>,
    pub geo_ip: Option<GeoIp>,
    pub http_cache: Option<HttpCache>,
    pub hub: Option<Hub>,
    pub notifications: Option<Notifications>,
    pub waf: Option<Waf>,
    /// The `trustedIPs` of all entry points, for forwarded headers and for the PROXY protocol.
    pub trusted_proxies: Vec<String>,
}
