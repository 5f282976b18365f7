//! Makes one router or service of several versions, without losing a guard.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::Merge;
use super::members::Definition;
use super::names::name_in;
use super::replica::{Role, lookup, referenced_key, strings};

/// What a router or service demands of a request.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Guards {
    /// Keys of middlewares with [`Role::Filter`].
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
        self.differing
            .insert(key.to_owned(), group.iter().map(|it| it.host.name.clone()).collect());
        let invalid = group.iter().filter(|it| !it.is_valid);
        self.invalid.extend(invalid.map(|it| format!("{} on {}", it.replica.name, it.host.name)));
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
            let all = added.into_iter().map(|key| name_in(key)).chain(own);
            options.insert("middlewares".to_owned(), all.collect());
        }
        // The strictest version may have no running container.
        for destination in ["service", "loadBalancer"] {
            options.extend(lead.get(destination).map(|it| (destination.to_owned(), it.clone())));
        }
        options.into()
    }

    /// What a container demands in one of its routers or services.
    pub(super) fn demanded(&self, definition: Definition<'_>) -> Guards {
        self.guards(definition.key, &self.linked(definition))
    }

    /// `shape` has final names.
    pub(super) fn guards(&self, key: &str, shape: &Json) -> Guards {
        let mut guards = Guards::default();
        for pointer in ["/tls/options", "/mistake"] {
            guards.gates.extend(lookup(shape, pointer).map(|it| format!("{pointer} {it}")));
        }
        let mut open: Vec<&str> = strings(shape.get("middlewares")).collect();
        let mut seen = BTreeSet::new();
        while let Some(name) = open.pop() {
            if !seen.insert(name) {
                continue;
            }
            let middleware = referenced_key(key, "middlewares", name, self.context.provider)
                .unwrap_or_else(|| name.to_owned());
            let chain = self.objects.get(&middleware).and_then(|it| it.get("chain"));
            match (chain, self.roles.get(&middleware)) {
                (Some(chain), _) => open.extend(strings(chain.get("middlewares"))),
                (None, Some(Role::None)) => {}
                (None, Some(Role::Filter)) => guards.filters.extend([middleware]),
                (None, Some(Role::Gate) | None) => guards.gates.extend([middleware]),
            }
        }
        guards
    }
}
