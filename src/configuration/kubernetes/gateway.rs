//! `kubernetesGateway`: the Gateway API, v1.
//!
//! The options and generated names are those of Traefik v3.

mod addresses;
mod authorities;
mod backends;
mod conditions;
mod filters;
mod grants;
mod hosts;
mod infrastructure;
mod leftovers;
mod limits;
mod listeners;
mod order;
mod policies;
mod resources;
mod routes;
mod rules;
mod sessions;
mod sites;
mod statuses;
#[cfg(test)]
mod tests;
mod translate;
mod validation;

use pontoon_provider::kubernetes_options::gateway::{KubernetesGateway, StatusAddress};

pub use translate::Gateways;

/// An entry point, as listeners find it.
#[derive(Debug, Clone, PartialEq)]
pub struct EntryPoint {
    pub name: String,
    pub port: u16,
    /// It is a UDP entry point.
    pub udp: bool,
    /// All its routers speak TLS.
    pub tls: bool,
}
