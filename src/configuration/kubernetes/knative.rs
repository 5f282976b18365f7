//! `knative`: the ingresses that Knative Serving makes for its services.
//!
//! As in Traefik v3. Same options, same names of what is made.

#[cfg(test)]
mod tests;
mod translate;

use pontoon_provider::kubernetes_options::knative::{Knative, KnativeService};
