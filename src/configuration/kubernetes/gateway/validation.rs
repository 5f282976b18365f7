//! Client certificate validation: the CAs that a gateway trusts on each port.
//!
//! Gateway API: `Gateway`, "tls.frontend" (GEP-91).

use pontoon_provider::labels::normalized;
use serde_json::json;

use super::authorities::{Unusable, authority};
use super::conditions::Condition;
use super::grants::is_granted;
use super::resources::{ClientValidation, Gateway, ObjectRef};
use crate::draft::{Draft, TLS_OPTIONS, closed};
use crate::objects::{Object, Objects};

/// Clients may come without a certificate, or with any.
const INSECURE: &str = "AllowInsecureFallback";

/// A gateway's client validation for a port.
fn wanted(gateway: &Gateway, port: u16) -> Option<&ClientValidation> {
    let frontend = &gateway.spec.tls.frontend;
    let own = frontend.per_port.iter().find(|one| one.port == port);
    own.map_or(&frontend.all, |own| &own.tls).validation.as_ref()
}

/// Whether any port admits clients without a valid certificate.
pub(super) fn is_insecure(gateway: &Gateway) -> bool {
    let listeners = gateway.spec.listeners.iter().filter(|one| one.protocol == "HTTPS");
    let mut validations = listeners.filter_map(|one| wanted(gateway, one.port));
    validations.any(|validation| validation.mode == INSECURE)
}

/// A listener's requirements for client certificates.
pub(super) struct Clients {
    /// Name of the options that they shake hands by.
    pub(super) options: String,
    pub(super) problems: Vec<Condition>,
    /// All clients are rejected, because no CA is usable.
    pub(super) is_closed: bool,
}

/// Adds the options that clients of a listener shake hands by; `None` where all are let in.
pub(super) fn clients(
    gateway: &Object<Gateway>,
    port: u16,
    objects: &Objects,
    draft: &mut Draft,
) -> Option<Clients> {
    let validation = wanted(gateway, port)?;
    let namespace = &gateway.meta.namespace;
    let (mut found, mut problems) = (Vec::new(), Vec::new());
    for to in &validation.authorities {
        match trusted(objects, namespace, to) {
            Ok(text) => found.push(text),
            Err((reason, why)) => problems = vec![Condition::fails("ResolvedRefs", reason, why)],
        }
    }
    let is_closed = found.is_empty();
    let options = if is_closed {
        let why = "no CA for client validation can be used";
        problems.push(Condition::fails("Accepted", "NoValidCACertificate", why));
        closed()
    } else {
        let is_insecure = validation.mode == INSECURE;
        let kind = if is_insecure { "RequestClientCert" } else { "RequireAndVerifyClientCert" };
        json!({"clientAuth": {"caFiles": found, "clientAuthType": kind}})
    };
    let name = normalized(&format!("clients-{namespace}-{}-{port}", gateway.meta.name));
    Some(Clients { options: draft.share(TLS_OPTIONS, name, options), problems, is_closed })
}

/// Returns a CA, or a reason and a message.
fn trusted(objects: &Objects, own: &str, to: &ObjectRef) -> Result<String, (&'static str, String)> {
    let namespace = if to.namespace.is_empty() { own } else { &to.namespace };
    let kind = if to.kind.is_empty() { "ConfigMap" } else { &to.kind };
    let requested = ObjectRef { kind: kind.to_owned(), ..to.clone() };
    if matches!(kind, "ConfigMap" | "Secret")
        && !is_granted(objects, "Gateway", own, &requested, namespace)
    {
        let why = format!("{kind} {namespace}/{}: missing ReferenceGrant", to.name);
        return Err(("RefNotPermitted", why));
    }
    authority(objects, namespace, to).map_err(|unusable| {
        let reason = match unusable {
            Unusable::Kind(_) => "InvalidCACertificateKind",
            Unusable::Object(_) => "InvalidCACertificateRef",
        };
        (reason, unusable.why())
    })
}
