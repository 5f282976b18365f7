//! Layer 4 over UDP: services. Sockets and sessions are in `entrypoint::udp`.
//!
//! Traefik v3: UDP.

pub mod options;
mod service;

use std::sync::Arc;

pub use service::{BuildError, Lookup, Service, build};

/// A UDP router that works.
pub struct Route {
    /// `name@provider`
    pub name: Arc<str>,
    pub service: Arc<dyn Service>,
}

/// A server, as new sessions reach it.
#[derive(Debug, PartialEq, Eq)]
pub struct Server {
    /// Name or IP address, without brackets.
    pub host: String,
    pub port: u16,
}
