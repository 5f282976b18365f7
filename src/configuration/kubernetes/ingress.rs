//! `kubernetesIngress`: `Ingress` of `networking.k8s.io/v1`, with its classes and our annotations.
//!
//! The options, annotations and generated names are those of Traefik v3.

pub(crate) mod annotations;
mod order;
pub(super) mod resources;
#[cfg(test)]
mod tests;
mod translate;

pub use translate::Ingresses;

pub(super) use translate::metadata;

use pontoon_provider::kubernetes_options::ingress::KubernetesIngress;
