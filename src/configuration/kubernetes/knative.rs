//! `knative`: the ingresses that Knative Serving makes for its services.
//!
//! The options and generated names are those of Traefik v3.

#[cfg(test)]
mod tests;
mod translate;

use pontoon_provider::kubernetes_options::knative::{Knative, KnativeService};
