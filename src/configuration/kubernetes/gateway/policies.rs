//! Translates backend TLS policies, and computes their statuses.

use serde_json::{Value, json};

use super::authorities::{Unusable, authority};
use super::backends::Route;
use super::conditions::{CONTROLLER, Condition, written};
use super::grants::Realm;
use super::listeners::Open;
use super::resources::{AltName, BackendTlsPolicy, GROUP};
use super::sites::ClientCertificate;
use crate::draft::{Draft, TCP_TRANSPORTS, TRANSPORTS, object};
use crate::objects::{Object, Objects, Resource as _, key};
use crate::status::{List, Status, Subject};

/// The API keeps no more in a status.
const ANCESTORS_MAX: usize = 16;

type Policy = Object<BackendTlsPolicy>;

/// Maps the options of policies to those of servers transports.
const OPTIONS: [(&str, &str); 3] = [
    ("traefik.io/tls-min-version", "minVersion"),
    ("traefik.io/tls-max-version", "maxVersion"),
    ("traefik.io/tls-cipher-suites", "cipherSuites"),
];

/// Adds how to speak TLS as a policy wants it. Its name is returned: `name`, or one like it.
pub(super) fn transport(
    objects: &Objects,
    policy: &Policy,
    route: Route<'_>,
    name: &str,
    draft: &mut Draft,
) -> Result<String, String> {
    understood(policy)?;
    // Without its CAs, no server could be verified.
    let authorities: Result<Vec<String>, Unusable> = authorities(policy, objects).collect();
    let authorities = authorities.map_err(Unusable::why)?;
    let certificates = match route.client_certificate {
        ClientCertificate::Absent => Value::Null,
        ClientCertificate::Pair(certificate, key) => {
            json!([{"certFile": certificate, "keyFile": key}])
        }
        ClientCertificate::Invalid(why) => return Err(why.message.clone()),
    };
    let validation = &policy.spec.validation;
    let names: Vec<Value> = validation.subject_alt_names.iter().map(peer_name).collect();
    let mut tls = object([
        ("serverName", validation.hostname.as_str().into()),
        ("rootCAs", authorities.into()),
        ("certificates", certificates),
    ]);
    if !names.is_empty() {
        // The chain is checked all the same, and one of these names in the place of the server's.
        tls["insecureSkipVerify"] = true.into();
        tls["peerCertSANs"] = names.into();
    }
    if route.streams() {
        if let Some(option) = policy.spec.options.keys().find(|key| is_ours(key)) {
            return Err(format!("option `{option}` does not apply to a {}", route.kind));
        }
        let transport = json!({"tls": tls});
        return Ok(draft.share(TCP_TRANSPORTS, name.to_owned(), transport));
    }
    versions(policy, &mut tls);
    Ok(draft.share(TRANSPORTS, name.to_owned(), tls))
}

fn peer_name(one: &AltName) -> Value {
    match one.kind.as_str() {
        "URI" => json!({"type": "URI", "value": one.uri}),
        _ => json!({"type": "DNSName", "value": one.hostname}),
    }
}

/// Puts the options of a policy where they belong.
fn versions(policy: &Policy, transport: &mut Value) {
    for (key, name) in OPTIONS {
        let Some(text) = policy.spec.options.get(key) else { continue };
        transport[name] = match name {
            "cipherSuites" => text.split(',').map(str::trim).collect(),
            _ => text.as_str().into(),
        };
    }
    // One without the other is rejected where servers transports are read.
    for (name, other, value) in
        [("maxVersion", "minVersion", "VersionTLS13"), ("minVersion", "maxVersion", "VersionTLS12")]
    {
        if transport[name].is_null() && !transport[other].is_null() {
            transport[name] = value.into();
        }
    }
}

/// Options of other programs begin with their names.
fn is_ours(option: &str) -> bool {
    option.starts_with("traefik.io/") || !option.contains('/')
}

/// The policy for a port of a service: of several the oldest, and then the first by name.
pub(super) fn chosen<'a>(
    objects: &'a Objects,
    namespace: &str,
    service: &str,
    port: &str,
) -> Option<&'a Policy> {
    let policies = objects.all::<BackendTlsPolicy>();
    let policies = policies.filter(|policy| policy.meta.namespace == namespace);
    let policies = policies.filter(|policy| {
        policy.spec.target_refs.iter().any(|target| {
            let names_port = target.section_name.is_empty() || target.section_name == port;
            target.kind == "Service" && target.name == service && names_port
        })
    });
    policies.min_by_key(|policy| (&policy.meta.created, &policy.meta.name))
}

/// A policy that wants more of servers than we can check is not obeyed by half: its services are not served.
fn understood(policy: &Policy) -> Result<(), String> {
    let (spec, validation) = (&policy.spec, &policy.spec.validation);
    let is_known = |key: &str| OPTIONS.iter().any(|(known, _)| *known == key);
    if let Some(key) = spec.options.keys().find(|key| is_ours(key) && !is_known(key)) {
        return Err(format!("option `{key}` is unknown"));
    }
    if let Some(key) = spec.unknown.keys().chain(validation.unknown.keys()).next() {
        return Err(format!("`{key}` is unknown"));
    }
    let strange = |one: &&AltName| !matches!(one.kind.as_str(), "Hostname" | "URI");
    if let Some(strange) = validation.subject_alt_names.iter().find(strange) {
        return Err(format!("subjectAltNames: the type `{}` is unknown", strange.kind));
    }
    match validation.well_known.as_str() {
        "" | "System" => Ok(()),
        other => Err(format!("`wellKnownCACertificates: {other}` is unknown")),
    }
}

fn authorities(
    policy: &Policy,
    objects: &Objects,
) -> impl Iterator<Item = Result<String, Unusable>> {
    let refs = policy.spec.validation.authorities.iter();
    refs.map(|to| authority(objects, &policy.meta.namespace, to))
}

/// A policy's status for each listener whose routes use its services; `None` if it is up to date.
pub(super) fn status(policy: &Policy, realm: &Realm<'_>, listeners: &[Open<'_>]) -> Option<Status> {
    let known = policy.status["ancestors"].as_array().cloned().unwrap_or_default();
    let own = policy.meta.namespace.as_str();
    let is_ours = |one: &Value| {
        one["controllerName"] == CONTROLLER && !realm.is_foreign(&one["ancestorRef"], own, &[])
    };
    let ours = listeners.iter().filter_map(|open| {
        let conditions = conditions(policy, realm.objects, open)?;
        let parent = open.meta();
        let place = json!({
            "group": GROUP,
            "kind": open.parent_kind(),
            "namespace": parent.namespace,
            "name": parent.name,
            "sectionName": open.listener.name,
        });
        let mut reported = known.iter().filter(|one| is_ours(one));
        let reported = reported.find(|one| one["ancestorRef"] == place);
        let reported = reported.map_or(&Value::Null, |one| &one["conditions"]);
        let conditions = written(&conditions, policy.meta.generation, reported);
        Some(json!({"ancestorRef": place, "controllerName": CONTROLLER, "conditions": conditions}))
    });
    let ours: Vec<Value> = ours.collect();
    let list = List {
        name: "ancestors",
        place: "ancestorRef",
        controller: CONTROLLER,
        most: ANCESTORS_MAX,
    };
    let subject =
        Subject { kind: BackendTlsPolicy::KIND, meta: &policy.meta, status: &policy.status };
    Status::in_shared_list(subject, list, &ours, is_ours)
}

/// `None` where no route of the listener uses a service of the policy.
fn conditions(policy: &Policy, objects: &Objects, open: &Open<'_>) -> Option<Vec<Condition>> {
    let namespace = &policy.meta.namespace;
    let used = policy.spec.target_refs.iter().flat_map(|target| {
        let ports = open.backends.get(&key(namespace, &target.name)).into_iter().flatten();
        let named =
            ports.filter(|port| target.section_name.is_empty() || target.section_name == **port);
        named.map(|port| (target.name.as_str(), port.as_str()))
    });
    let used: Vec<(&str, &str)> = used.collect();
    if used.is_empty() {
        return None;
    }
    let is_chosen = used.iter().any(|(service, port)| {
        chosen(objects, namespace, service, port).is_some_and(|one| std::ptr::eq(one, policy))
    });
    if !is_chosen {
        let message = "another policy for the same service is older, or the first by name";
        return Some(vec![Condition::fails("Accepted", "Conflicted", message)]);
    }
    if let Err(why) = understood(policy) {
        return Some(vec![Condition::fails("Accepted", "Invalid", why)]);
    }
    let mut good = policy.spec.validation.authorities.is_empty();
    let mut problem = None;
    for found in authorities(policy, objects) {
        match found {
            Ok(_) => good = true,
            Err(unusable) => problem = Some(unusable),
        }
    }
    let accepted = if good {
        Condition::satisfied("Accepted", "")
    } else {
        Condition::fails("Accepted", "NoValidCACertificate", "")
    };
    let resolved = match problem {
        None => Condition::satisfied("ResolvedRefs", ""),
        Some(Unusable::Kind(why)) => Condition::fails("ResolvedRefs", "InvalidKind", why),
        Some(Unusable::Object(why)) => {
            Condition::fails("ResolvedRefs", "InvalidCACertificateRef", why)
        }
    };
    Some(vec![accepted, resolved])
}
