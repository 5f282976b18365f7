//! Kubernetes: ingresses, our custom resources, the Gateway API, ingress-nginx' annotations, Knative.
//!
//! `follow` watches the kinds that a provider needs and keeps them in `objects`; each provider is a pure function from
//! those to a document and to what is told in the status of objects.

#![expect(
    clippy::indexing_slicing,
    reason = "JSON is indexed by names: what is not there is null, and what is written to is an object"
)]

pub(crate) mod crd;
pub(crate) mod gateway;
pub(crate) mod ingress;
pub(crate) mod ingress_nginx;
pub(crate) mod knative;

#[cfg(feature = "kubernetes")]
mod access;
#[cfg(feature = "kubernetes")]
mod api;
#[cfg(feature = "kubernetes")]
mod backends;
#[cfg(feature = "kubernetes")]
mod client;
#[cfg(feature = "kubernetes")]
mod connection;
#[cfg(feature = "kubernetes")]
mod core;
#[cfg(feature = "kubernetes")]
mod credentials;
#[cfg(feature = "kubernetes")]
mod draft;
#[cfg(feature = "kubernetes")]
mod follow;
#[cfg(feature = "kubernetes")]
mod kubeconfig;
#[cfg(feature = "kubernetes")]
mod names;
#[cfg(feature = "kubernetes")]
mod objects;
#[cfg(feature = "kubernetes")]
mod published;
#[cfg(feature = "kubernetes")]
mod references;
#[cfg(feature = "kubernetes")]
mod secrets;
#[cfg(feature = "kubernetes")]
pub(crate) mod stateful_set;
#[cfg(feature = "kubernetes")]
mod status;
#[cfg(test)]
#[cfg(feature = "kubernetes")]
mod testing;
#[cfg(feature = "kubernetes")]
mod token;
#[cfg(feature = "kubernetes")]
mod watcher;
#[cfg(feature = "kubernetes")]
mod watches;

#[cfg(feature = "kubernetes")]
pub(crate) use follow::KubernetesProvider;

/// The annotation that named the class of an ingress before `ingressClassName` did.
#[cfg(feature = "kubernetes")]
const CLASS: &str = "kubernetes.io/ingress.class";

/// Selects secrets that may be for us: Helm keeps its releases in secrets, too, and those are large.
#[cfg(feature = "kubernetes")]
const NOT_OF_HELM: &str = "owner!=helm";
