//! Makes one router or service of the versions on one host, without losing a guard.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::Merge;
use super::members::Definition;
use super::replica::{Role, lookup, strings};
use super::versions::Version;

/// What a router or service demands of a request.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Guards {
    /// Names of middlewares with [`Role::Filter`].
    filters: BTreeSet<String>,
    /// All other guards, and whatever may be one: TLS options, other providers' middlewares, an invalid label.
    gates: BTreeSet<String>,
}

impl Guards {
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.filters.is_superset(&other.filters) && self.gates.is_superset(&other.gates)
    }
}

impl Merge<'_> {
    /// Returns the options of the best-ranked version, or of one that has all its gates and more, with the filters of all
    /// versions that these gates cover. Other gates cannot be added, because no request has two passwords.
    pub(super) fn reconcile(&mut self, key: &str, group: &[Definition<'_>]) -> Json {
        if let [only] = group {
            return self.linked(*only);
        }
        let shapes: Vec<Json> = group.iter().map(|it| self.linked(*it)).collect();
        let Some(lead) = shapes.first() else { return Json::Null };
        if shapes.iter().all(|shape| shape == lead) {
            return lead.clone();
        }
        let hosts = group.iter().map(|it| it.host.name.clone());
        self.differing.entry(key.to_owned()).or_default().extend(hosts);
        let invalid = group.iter().filter(|it| !it.is_valid);
        self.invalid.extend(invalid.map(|it| it.container()));
        let valid = group.iter().zip(&shapes).filter(|(it, shape)| it.is_valid || *shape == lead);
        let versions: Vec<_> = valid.map(|(_, shape)| (shape, self.guards(key, shape))).collect();
        let needed = self.guards(key, lead).gates;
        let covering = versions.iter().filter(|(_, guards)| guards.gates.is_superset(&needed));
        let Some((strictest, guards)) = covering.min_by_key(|(_, it)| Reverse(it.gates.len()))
        else {
            return lead.clone();
        };
        let covered = versions.iter().filter(|(_, other)| guards.gates.is_superset(&other.gates));
        let added: BTreeSet<&String> =
            covered.flat_map(|(_, other)| other.filters.difference(&guards.filters)).collect();
        let mut options = strictest.as_object().cloned().unwrap_or_default();
        if !added.is_empty() {
            let own = strings(strictest.get("middlewares")).map(str::to_owned);
            let all = added.into_iter().cloned().chain(own);
            options.insert("middlewares".to_owned(), all.collect());
        }
        // The strictest version may have no running container.
        for destination in ["service", "loadBalancer"] {
            options.extend(lead.get(destination).map(|it| (destination.to_owned(), it.clone())));
        }
        options.into()
    }

    /// Whether `version` has the guards that a container demands in one of its routers or services.
    pub(super) fn covers(&self, version: &Version<'_>, definition: Definition<'_>) -> bool {
        let (key, demanding) = (definition.key, self.linked(definition));
        if version.is_of(definition.host) {
            return self.guards(key, &version.shape).covers(&self.guards(key, &demanding));
        }
        !definition.object.is_invalid && self.lacking(key, &version.shape, &demanding).is_empty()
    }

    /// `shape` has final names.
    pub(super) fn guards(&self, key: &str, shape: &Json) -> Guards {
        let mut guards = Guards::default();
        for pointer in ["/tls/options", "/mistake"] {
            guards.gates.extend(lookup(shape, pointer).map(|it| format!("{pointer} {it}")));
        }
        for step in self.chain(key, shape) {
            match self.role(&step) {
                Role::None => {}
                Role::Filter => guards.filters.extend([step.name]),
                Role::Gate => guards.gates.extend([step.name]),
            }
        }
        guards
    }
}
