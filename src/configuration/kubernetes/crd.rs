//! `kubernetesCRD`: `IngressRoute` and the other custom resources of `traefik.io`.
//!
//! The options, defaults and generated names are those of Traefik v3.

mod ai;
#[cfg(test)]
mod definitions;
mod middlewares;
pub(super) mod resources;
mod routes;
pub(super) mod services;
#[cfg(test)]
mod tests;
mod tls;
mod translate;

use pontoon_provider::kubernetes_options::crd::KubernetesCrd;

use translate::Context;
