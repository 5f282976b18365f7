//! Computes the statuses of gateways and listener sets.

use serde_json::{Value, json};

use super::conditions::{Condition, written};
use super::listeners::Open;
use super::resources::{GROUP, Gateway, ListenerSet};
use super::sites::{ClientCertificate, Site, names};
use super::validation::is_insecure;
use crate::objects::{Objects, Resource as _};
use crate::status::Status;

impl Site<'_> {
    /// Its new status; `None` if it is up to date.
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
            ClientCertificate::Invalid(why) => why.clone(),
            ClientCertificate::Absent | ClientCertificate::Pair(..) => {
                Condition::holds("ResolvedRefs", "ResolvedRefs")
            }
        });
        if is_insecure(gateway) {
            let why = "clients are accepted without a verified certificate";
            let insecure =
                Condition::holds("InsecureFrontendValidationMode", "ConfigurationChanged");
            conditions.push(insecure.saying(why));
        }
        let known = &gateway.status;
        let mut status = json!({
            "conditions": written(&conditions, gateway.meta.generation, &known["conditions"]),
            "listeners": listener_statuses(&own, gateway.meta.generation, &known["listeners"]),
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

/// The conditions that summarize all listeners. Valid listeners serve even if others are invalid.
fn summary(listeners: &[&Open<'_>], message: &str) -> Vec<Condition> {
    let invalid = "ListenersNotValid";
    if listeners.iter().all(|open| open.problems.is_empty()) {
        return ["Accepted", "Programmed"].map(|kind| Condition::satisfied(kind, message)).to_vec();
    }
    let why = "All Listeners must be valid";
    if listeners.iter().any(|open| open.serves()) {
        let accepted = Condition::holds("Accepted", invalid).saying(why);
        return vec![accepted, Condition::satisfied("Programmed", message)];
    }
    ["Accepted", "Programmed"].map(|kind| Condition::fails(kind, invalid, why)).to_vec()
}

/// Statuses of listeners.
fn listener_statuses(listeners: &[&Open<'_>], generation: i64, known: &Value) -> Value {
    let known = |name: &str| {
        let listeners = known.as_array().into_iter().flatten();
        let found = listeners.into_iter().find(|one| one["name"] == name);
        found.cloned().unwrap_or_default()
    };
    let listener_statuses = listeners.iter().map(|open| {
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
    listener_statuses.collect()
}

/// The changed statuses of listener sets, and the number of accepted sets by gateway index.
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
            _ if !is_allowed => {
                both("NotAllowed", "the gateway does not allow listeners from this namespace")
            }
            Some(_) => both("ParentNotAccepted", "the gateway is not accepted"),
            None => summary(&own, "ListenerSet successfully scheduled"),
        };
        *count += usize::from(conditions.iter().any(|one| one.kind == "Accepted" && one.holds));
        let (generation, known) = (set.meta.generation, &set.status);
        let mut status = json!({
            "conditions": written(&conditions, generation, &known["conditions"]),
        });
        if is_allowed || !known["listeners"].is_null() {
            status["listeners"] = listener_statuses(&own, generation, &known["listeners"]);
        }
        if *known != status {
            statuses.push(Status::of(ListenerSet::KIND, &set.meta, status));
        }
    }
    (statuses, counts)
}
