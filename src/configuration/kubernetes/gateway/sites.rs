//! Resolves each served gateway's listener sets, addresses, and client certificate for backends.
//!
//! A listener set attaches only if it references the gateway and the gateway allows its namespace, so that neither side can add
//! listeners alone.

use std::net::IpAddr;

use serde_json::Value;

use super::addresses::Placed;
use super::conditions::Condition;
use super::grants::{is_among, pair};
use super::resources::{GROUP, Gateway, ListenerSet};
use crate::names::Age;
use crate::objects::{Object, Objects};

/// A gateway.
pub(super) struct Site<'a> {
    pub(super) gateway: &'a Object<Gateway>,
    /// Why it is not accepted.
    pub(super) refused: Option<Condition>,
    /// The attached listener sets, oldest first.
    pub(super) sets: Vec<&'a Object<ListenerSet>>,
    /// The client certificate for backends that have a TLS policy.
    pub(super) certificate: ClientCertificate,
    /// The addresses for its status, or why the requested ones cannot be assigned.
    pub(super) addresses: Result<Vec<Value>, Condition>,
    /// The addresses that are dedicated to it.
    pub(super) own: Vec<IpAddr>,
}

/// The certificate that a gateway presents to backends.
pub(super) enum ClientCertificate {
    Absent,
    /// Certificate and key.
    Pair(String, String),
    /// The reference is invalid or not permitted.
    Invalid(Condition),
}

impl<'a> Site<'a> {
    pub(super) fn new(gateway: &'a Object<Gateway>, objects: &'a Objects, placed: Placed) -> Self {
        let Placed { published: addresses, own } = placed;
        let parameters = gateway.spec.infrastructure.parameters_ref.as_ref().map(|to| {
            let why = format!("infrastructure.parametersRef: {}/{} is unknown", to.group, to.kind);
            Condition::fails("Accepted", "InvalidParameters", why)
        });
        let misplaced = addresses.as_ref().err().filter(|problem| problem.kind == "Accepted");
        Self {
            refused: parameters.or_else(|| misplaced.cloned()),
            sets: sets(gateway, objects),
            certificate: client_certificate(gateway, objects),
            gateway,
            addresses,
            own,
        }
    }
}

/// The certificate for backends.
fn client_certificate(gateway: &Object<Gateway>, objects: &Objects) -> ClientCertificate {
    let Some(to) = &gateway.spec.tls.backend.client_certificate_ref else {
        return ClientCertificate::Absent;
    };
    match pair(objects, "Gateway", &gateway.meta.namespace, to, "ClientCertificateRef") {
        Ok((_, (certificate, key))) => ClientCertificate::Pair(certificate, key),
        Err((is_allowed, why)) => {
            let reason = if is_allowed { "InvalidClientCertificateRef" } else { "RefNotPermitted" };
            ClientCertificate::Invalid(Condition::fails("ResolvedRefs", reason, why))
        }
    }
}

/// Whether the set references the gateway as its parent.
pub(super) fn names(set: &Object<ListenerSet>, gateway: &Object<Gateway>) -> bool {
    let parent = &set.spec.parent_ref;
    let namespace =
        if parent.namespace.is_empty() { &set.meta.namespace } else { &parent.namespace };
    parent.group.as_ref().is_none_or(|group| group == GROUP)
        && parent.kind.as_ref().is_none_or(|kind| kind == "Gateway")
        && (namespace, &parent.name) == (&gateway.meta.namespace, &gateway.meta.name)
}

/// The listener sets that reference the gateway and that it allows, oldest first.
fn sets<'a>(gateway: &Object<Gateway>, objects: &'a Objects) -> Vec<&'a Object<ListenerSet>> {
    let allowed = &gateway.spec.allowed_listeners.namespaces;
    let is_allowed = |set: &&Object<ListenerSet>| {
        let (namespace, own) = (set.meta.namespace.as_str(), gateway.meta.namespace.as_str());
        names(set, gateway) && is_among(allowed, &allowed.from, objects, namespace, own)
    };
    let mut sets: Vec<_> = objects.all::<ListenerSet>().filter(is_allowed).collect();
    sets.sort_by_cached_key(|set| Age::of(&set.meta));
    sets
}
