//! The service that a gateway gets for itself: with the labels and annotations of its `infrastructure`, and a name by which pods,
//! and programs that make DNS names of services, reach it.
//!
//! Gateway API: `Gateway`, "infrastructure", and GEP-1762 for names. Only gateways with labels or annotations there get one.
//! Making it needs rights that Traefik's roles do not have.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::{Value, json};

use super::listeners::Open;
use super::resources::Gateway;
use super::sites::Site;
use crate::core::{EndpointSlice, SERVICE_NAME, Service};
use crate::draft::Draft;
use crate::objects::{Kind, Meta, Object, Objects, Resource as _};
use crate::references::hash;
use crate::status::Status;

/// The label with the name of the gateway, by the specification.
const GATEWAY: &str = "gateway.networking.k8s.io/gateway-name";
/// Marks an object as ours, and holds a hash of its desired state.
const HASH_ANNOTATION: &str = "pontoon/made-of";
/// Names of services are names of hosts.
const NAME_MAX: usize = 63;

/// The name of the service: that of the gateway and its class.
fn name_of(gateway: &Object<Gateway>) -> String {
    let name = format!("{}-{}", gateway.meta.name, gateway.spec.gateway_class_name);
    let fits = name.len() <= NAME_MAX && !name.contains('.');
    if fits { name } else { format!("gateway-{}", hash(&[&name])) }
}

/// The gateway's service and endpoints, if they are missing or outdated.
pub(super) fn wanted(
    site: &Site<'_>,
    listeners: &[&Open<'_>],
    objects: &Objects,
    draft: &mut Draft,
) -> Vec<Status> {
    let gateway = site.gateway;
    let requested = &gateway.spec.infrastructure;
    if !requested.is_given() || site.refused.is_some() {
        return Vec::new();
    }
    let name = name_of(gateway);
    let namespace = gateway.meta.namespace.as_str();
    let known = objects.get::<Service>(namespace, &name).map(|known| &known.meta);
    if known.is_some_and(|known| !known.annotations.contains_key(HASH_ANNOTATION)) {
        let why =
            format!("infrastructure: the service `{name}` exists, and is not managed by Pontoon");
        draft.problem("Gateway", namespace, &gateway.meta.name, why);
        return Vec::new();
    }
    let meta = |more: &[(&str, &str)]| {
        let mut labels = requested.labels.clone();
        let own = more.iter().copied().chain([(GATEWAY, gateway.meta.name.as_str())]);
        labels.extend(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
        json!({"labels": labels, "annotations": requested.annotations, "ownerReferences": [{
            "apiVersion": Gateway::KIND.api_version(), "kind": "Gateway",
            "name": gateway.meta.name, "uid": gateway.meta.uid,
        }]})
    };
    let addresses: Vec<&Value> = site.addresses.iter().flatten().collect();
    let ports = ports(listeners);
    let hostname = addresses.iter().find(|one| one["type"] == "Hostname");
    let spec = match hostname {
        Some(outside) => json!({"type": "ExternalName", "externalName": outside["value"]}),
        None => json!({"type": "ClusterIP", "ports": ports}),
    };
    let mut made = Vec::new();
    let service = json!({"metadata": meta(&[]), "spec": spec});
    made.extend(update_if_changed(Service::KIND, namespace, &name, known, service));
    let ends: Vec<IpAddr> =
        addresses.iter().filter_map(|one| one["value"].as_str()?.parse().ok()).collect();
    // The API takes no others.
    let ends: Vec<IpAddr> = ends.into_iter().filter(|address| !address.is_loopback()).collect();
    if let Some(first) = ends.first().filter(|_| hostname.is_none()) {
        let same: Vec<&IpAddr> =
            ends.iter().filter(|one| one.is_ipv4() == first.is_ipv4()).collect();
        let slice = json!({
            "metadata": meta(&[(SERVICE_NAME, &name)]),
            "addressType": if first.is_ipv4() { "IPv4" } else { "IPv6" },
            "endpoints": [{"addresses": same, "conditions": {"ready": true}}],
            "ports": ports,
        });
        let known = objects.get::<EndpointSlice>(namespace, &name).map(|known| &known.meta);
        made.extend(update_if_changed(EndpointSlice::KIND, namespace, &name, known, slice));
    }
    made
}

/// Ports of listeners that serve, each once.
fn ports(listeners: &[&Open<'_>]) -> Vec<Value> {
    let serving = listeners.iter().filter(|open| !open.entry_point.is_empty());
    let ports: BTreeSet<(u16, &str)> = serving
        .map(|open| {
            let protocol = if open.listener.protocol == "UDP" { "UDP" } else { "TCP" };
            (open.listener.port, protocol)
        })
        .collect();
    let ports = ports.into_iter().map(|(port, protocol)| {
        let name = format!("{}-{port}", protocol.to_ascii_lowercase());
        json!({"name": name, "port": port, "protocol": protocol})
    });
    ports.collect()
}

/// Returns the object if it is missing or its hash differs.
fn update_if_changed(
    kind: Kind,
    namespace: &str,
    name: &str,
    known: Option<&Meta>,
    mut object: Value,
) -> Option<Status> {
    let desired_hash = hash(&[&object.to_string()]);
    if known.is_some_and(|known| known.annotations.get(HASH_ANNOTATION) == Some(&desired_hash)) {
        return None;
    }
    object["metadata"]["annotations"][HASH_ANNOTATION] = desired_hash.into();
    Some(Status::whole(kind, namespace, name, object))
}

/// Our services that their gateway no longer requests. Kubernetes itself removes those of deleted gateways.
pub(super) fn unwanted(sites: &[Site<'_>], objects: &Objects) -> Vec<Status> {
    let silent = sites.iter().map(|site| site.gateway);
    let silent = silent.filter(|gateway| !gateway.spec.infrastructure.is_given());
    let names: BTreeSet<(&str, String)> =
        silent.map(|gateway| (gateway.meta.namespace.as_str(), name_of(gateway))).collect();
    let is_left = |meta: &&Meta| {
        meta.annotations.contains_key(HASH_ANNOTATION)
            && names.contains(&(meta.namespace.as_str(), meta.name.clone()))
    };
    let services = objects.all::<Service>().map(|one| &one.meta).filter(is_left);
    let slices = objects.all::<EndpointSlice>().map(|one| &one.meta).filter(is_left);
    let services = services.map(|meta| Status::gone(Service::KIND, meta));
    services.chain(slices.map(|meta| Status::gone(EndpointSlice::KIND, meta))).collect()
}
