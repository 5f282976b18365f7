//! Kubernetes: ingresses, our custom resources, the Gateway API, ingress-nginx' annotations, Knative.
//!
//! `follow` watches the kinds that a provider needs and caches them in `objects`. Each provider is a pure function from those
//! objects to a document and statuses.
//!
//! Objects decode into small types of this crate, so that one object of a newer API version does
//! not invalidate a whole list.

#![expect(
    clippy::indexing_slicing,
    reason = "JSON is indexed by names: what is not there is null, and what is written to is an object"
)]

pub(crate) mod crd;
pub mod fuzzing;
pub mod gateway;
pub mod ingress;
pub mod ingress_nginx;
pub(crate) mod knative;

mod access;
mod api;
mod backends;
mod client;
mod connection;
mod core;
mod credentials;
mod draft;
mod follow;
mod kubeconfig;
mod names;
mod objects;
mod published;
mod references;
mod secrets;
pub mod stateful_set;
mod status;
#[cfg(test)]
mod testing;
mod token;
mod watcher;
mod watches;

pub use follow::KubernetesProvider;

/// The annotation that named the class of an ingress before `ingressClassName` did.
const CLASS: &str = "kubernetes.io/ingress.class";

/// Selects secrets that may be for us: Helm keeps its releases in secrets, too, and those are large.
const NOT_OF_HELM: &str = "owner!=helm";
