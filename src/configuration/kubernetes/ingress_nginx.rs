//! `kubernetesIngressNGINX`: ingresses with the annotations of ingress-nginx.
//!
//! Options and names are Traefik's; the order of hosts and paths is ingress-nginx's. `servers` groups Ingresses by host,
//! `locations` orders their paths, `routes` applies the annotations, and `routers` writes the result.

pub(crate) mod annotations;
mod bodies;
mod canaries;
mod catalog;
mod external_auth;
mod guards;
mod locations;
mod middlewares;
mod place;
mod rewritten;
mod routers;
mod routes;
mod servers;
mod services;
pub(crate) mod snippets;
#[cfg(test)]
mod tests;
mod translate;
mod transports;

use pontoon_provider::kubernetes_options::ingress_nginx::KubernetesIngressNginx;

pub use translate::NginxIngresses;
