//! Keeps every version of a middleware, so that each router can have the one that its container defines.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};

use super::Merge;
use super::members::{Definition, partition};
use super::names::{digest, name_in};
use super::replica::{kind, references};
use super::versions::{Version, set};

impl<'a> Merge<'a> {
    pub(super) fn add_middlewares(&mut self) {
        let mut named = Vec::new();
        let (members, provider) = (self.members, self.context.provider);
        let identify = |definition: Definition<'a>| identity(members, definition, provider);
        for (key, definitions) in members.of_kind("middlewares") {
            let versions = partition(definitions, identify, |one, other| one == other);
            named.extend(self.names.assign(key, versions, identify));
        }
        for (key, mut group) in named {
            group.retain(|it| !it.object.has_vanished());
            group.sort_by_key(|it| it.host.name != self.context.home_name());
            if let Some(&first) = group.first() {
                self.objects.insert(key.clone(), self.middleware(first));
                self.middlewares.insert(key, group);
            } else {
                self.vanished.insert(key);
            }
        }
    }

    /// A host-local `forwardAuth` is reached through the peer of its host.
    fn middleware(&self, definition: Definition<'_>) -> Json {
        let mut shape = self.linked(definition);
        if self.context.home.is_some()
            && let Some(claim) = host_local(definition)
            && let Some(options) = shape.get_mut("forwardAuth")
        {
            // That the defining container runs says nothing about an address that is a name.
            let container = if claim.ends_with("/running") { "" } else { claim };
            set(options, "owner", json!({"peers": [definition.host.name], "container": container}));
        }
        shape
    }

    /// Where several hosts have an authenticator at the same host-local address, a version uses that of its own host.
    pub(super) fn use_own_authenticators(&mut self, version: &mut Version<'_>) {
        let (mut steps, mut is_changed) = (self.chain(&version.key, &version.shape), false);
        for step in steps.iter_mut().filter(|_| self.context.home.is_some()) {
            let key = step.key();
            if let Some([first, rest @ ..]) = self.middlewares.get(&key).map(Vec::as_slice)
                && !version.is_of(first.host)
                && let Some(&own) =
                    rest.iter().find(|it| version.is_of(it.host) && host_local(**it).is_some())
            {
                let copy = format!("{key}-{}", digest(&own.host.name));
                (step.name, is_changed) = (name_in(&copy), true);
                self.objects.insert(copy, self.middleware(own));
            }
        }
        if is_changed {
            set(&mut version.shape, "middlewares", steps.into_iter().map(|it| it.name).collect());
        }
    }
}

/// What the owner checks before it dials the address of a `forwardAuth`; `None` if every peer can dial it.
fn host_local(middleware: Definition<'_>) -> Option<&str> {
    middleware.object.servers.first()?.container.as_deref()
}

/// The options of a middleware and of all that it uses: equal chains of different parts are different.
fn identity<'a>(
    members: &super::Members<'a>,
    middleware: Definition<'a>,
    provider: &str,
) -> String {
    let (mut identity, mut open, mut seen) = (String::new(), vec![middleware], BTreeSet::new());
    while let Some(definition) = open.pop() {
        if definition.object.is_confined {
            // Only its own peer knows the routers of such a service.
            identity += definition.replica.compose_project().unwrap_or_default();
        } else if kind(definition.key) == "services" {
            identity += &super::services::identity(definition, provider);
        } else if seen.insert(definition.key) {
            identity += &definition.shape().to_string();
            let used = references(definition.key, definition.shape(), provider);
            open.extend(used.iter().filter_map(|key| members.resolve(definition, key)));
        }
    }
    identity
}
