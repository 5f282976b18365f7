//! Gateways that are served: who may add listeners, what they show to backends, where they are reached, and what their statuses
//! say.

use std::net::IpAddr;

use serde_json::{Value, json};

use super::addresses::Placed;
use super::conditions::{Condition, written};
use super::listeners::{Open, is_among, pair};
use super::resources::{GROUP, Gateway, ListenerSet};
use super::validation::is_insecure;
use crate::provider::kubernetes::names::Age;
use crate::provider::kubernetes::objects::{Object, Objects, Resource as _};
use crate::provider::kubernetes::status::Status;

/// A gateway.
pub(super) struct Site<'a> {
    pub(super) gateway: &'a Object<Gateway>,
    /// Why it is not accepted.
    pub(super) refused: Option<Condition>,
    /// Those that may add listeners, the oldest first.
    pub(super) sets: Vec<&'a Object<ListenerSet>>,
    /// What backends that a policy is for are shown.
    pub(super) certificate: Shown,
    /// Where it is, or why it is not where it is to be.
    pub(super) addresses: Result<Vec<Value>, Condition>,
    /// Addresses that are its alone.
    pub(super) own: Vec<IpAddr>,
}

/// The certificate that a gateway shows to backends.
pub(super) enum Shown {
    Nothing,
    /// Certificate and key.
    Pair(String, String),
    /// It cannot be used.
    Broken(Condition),
}

impl<'a> Site<'a> {
    pub(super) fn new(gateway: &'a Object<Gateway>, objects: &'a Objects, placed: Placed) -> Self {
        let Placed { told: addresses, own } = placed;
        let parameters = gateway.spec.infrastructure.parameters_ref.as_ref().map(|to| {
            let why =
                format!("infrastructure.parametersRef: {}/{} is not known", to.group, to.kind);
            Condition::fails("Accepted", "InvalidParameters", why)
        });
        let misplaced = addresses.as_ref().err().filter(|problem| problem.kind == "Accepted");
        Self {
            refused: parameters.or_else(|| misplaced.cloned()),
            sets: sets(gateway, objects),
            certificate: shown(gateway, objects),
            gateway,
            addresses,
            own,
        }
    }

    /// Its status, if it says something else now.
    pub(super) fn status(&self, listeners: &[&Open<'_>], accepted_sets: usize) -> Option<Status> {
        let gateway = self.gateway;
        let own: Vec<&Open<'_>> =
            listeners.iter().copied().filter(|open| open.set.is_none()).collect();
        let mut conditions = summary(&own, "Gateway successfully scheduled");
        if let Some(refused) = &self.refused {
            let why = Condition::fails("Programmed", "Invalid", refused.message.clone());
            conditions = vec![refused.clone(), why];
        } else if let Err(misplaced) = &self.addresses {
            conditions.retain(|one| one.kind != misplaced.kind);
            conditions.push(misplaced.clone());
        }
        conditions.push(match &self.certificate {
            Shown::Broken(why) => why.clone(),
            Shown::Nothing | Shown::Pair(..) => Condition::holds("ResolvedRefs", "ResolvedRefs"),
        });
        if is_insecure(gateway) {
            let why = "clients are let in without a certificate that was checked";
            let insecure =
                Condition::holds("InsecureFrontendValidationMode", "ConfigurationChanged");
            conditions.push(insecure.saying(why));
        }
        let known = &gateway.status;
        let mut status = json!({
            "conditions": written(&conditions, gateway.meta.generation, &known["conditions"]),
            "listeners": told(&own, gateway.meta.generation, &known["listeners"]),
        });
        if accepted_sets > 0 || !known["attachedListenerSets"].is_null() {
            status["attachedListenerSets"] = accepted_sets.into();
        }
        if let Ok(addresses) = &self.addresses
            && !addresses.is_empty()
        {
            status["addresses"] = addresses.clone().into();
        }
        (*known != status).then(|| Status::of(Gateway::KIND, &gateway.meta, status))
    }
}

/// What is said of listeners as a whole: those that are well serve, whatever the others are.
fn summary(listeners: &[&Open<'_>], well: &str) -> Vec<Condition> {
    let invalid = "ListenersNotValid";
    if listeners.iter().all(|open| open.problems.is_empty()) {
        return ["Accepted", "Programmed"].map(|kind| Condition::well(kind, well)).to_vec();
    }
    let why = "All Listeners must be valid";
    if listeners.iter().any(|open| open.serves()) {
        let accepted = Condition::holds("Accepted", invalid).saying(why);
        return vec![accepted, Condition::well("Programmed", well)];
    }
    ["Accepted", "Programmed"].map(|kind| Condition::fails(kind, invalid, why)).to_vec()
}

/// Statuses of listeners.
fn told(listeners: &[&Open<'_>], generation: i64, known: &Value) -> Value {
    let known = |name: &str| {
        let listeners = known.as_array().into_iter().flatten();
        let found = listeners.into_iter().find(|one| one["name"] == name);
        found.cloned().unwrap_or_default()
    };
    let told = listeners.iter().map(|open| {
        let kinds = open.kinds.iter().map(|kind| json!({"group": GROUP, "kind": kind}));
        let known = known(&open.listener.name);
        // Traefik counts a route as often as it names the gateway: two programs must not correct each other for ever.
        let other_count = known["attachedRoutes"] == open.references;
        let routes = if other_count { open.references } else { open.routes };
        json!({
            "name": open.listener.name,
            "attachedRoutes": routes,
            "supportedKinds": kinds.collect::<Value>(),
            "conditions": written(&open.conditions(), generation, &known["conditions"]),
        })
    });
    told.collect()
}

/// The certificate for backends.
fn shown(gateway: &Object<Gateway>, objects: &Objects) -> Shown {
    let Some(to) = &gateway.spec.tls.backend.client_certificate_ref else { return Shown::Nothing };
    match pair(objects, "Gateway", &gateway.meta.namespace, to, "ClientCertificateRef") {
        Ok((_, (certificate, key))) => Shown::Pair(certificate, key),
        Err((is_allowed, why)) => {
            let reason = if is_allowed { "InvalidClientCertificateRef" } else { "RefNotPermitted" };
            Shown::Broken(Condition::fails("ResolvedRefs", reason, why))
        }
    }
}

/// True if the set is meant for the gateway.
fn names(set: &Object<ListenerSet>, gateway: &Object<Gateway>) -> bool {
    let parent = &set.spec.parent_ref;
    let namespace =
        if parent.namespace.is_empty() { &set.meta.namespace } else { &parent.namespace };
    parent.group.as_ref().is_none_or(|group| group == GROUP)
        && parent.kind.as_ref().is_none_or(|kind| kind == "Gateway")
        && (namespace, &parent.name) == (&gateway.meta.namespace, &gateway.meta.name)
}

/// Who adds listeners to a gateway that lets him.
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

/// What has become of the sets of listeners, for those whose status says something else; and how many of each gateway, by
/// its place, are accepted.
pub(super) fn set_statuses(
    sites: &[Site<'_>],
    listeners: &[Open<'_>],
    objects: &Objects,
) -> (Vec<Status>, Vec<usize>) {
    let (mut statuses, mut counts) = (Vec::new(), vec![0; sites.len()]);
    for set in objects.all::<ListenerSet>() {
        let Some(place) = sites.iter().position(|site| names(set, site.gateway)) else { continue };
        let (Some(site), Some(count)) = (sites.get(place), counts.get_mut(place)) else { continue };
        let own =
            listeners.iter().filter(|open| open.set.is_some_and(|one| std::ptr::eq(one, set)));
        let own: Vec<&Open<'_>> = own.collect();
        let both = |reason, why: &str| {
            ["Accepted", "Programmed"].map(|kind| Condition::fails(kind, reason, why)).to_vec()
        };
        let is_allowed = site.sets.iter().any(|one| std::ptr::eq(*one, set));
        let conditions = match &site.refused {
            _ if !is_allowed => both("NotAllowed", "the gateway takes no listeners from here"),
            Some(_) => both("ParentNotAccepted", "the gateway is not accepted"),
            None => summary(&own, "ListenerSet successfully scheduled"),
        };
        *count += usize::from(conditions.iter().any(|one| one.kind == "Accepted" && one.holds));
        let (generation, known) = (set.meta.generation, &set.status);
        let mut status = json!({
            "conditions": written(&conditions, generation, &known["conditions"]),
        });
        if is_allowed || !known["listeners"].is_null() {
            status["listeners"] = told(&own, generation, &known["listeners"]);
        }
        if *known != status {
            statuses.push(Status::of(ListenerSet::KIND, &set.meta, status));
        }
    }
    (statuses, counts)
}
