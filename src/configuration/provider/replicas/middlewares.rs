//! Keeps every version of a middleware, so that each router can have the one that its container defines.

use std::collections::BTreeSet;

use super::Merge;
use super::members::{Definition, partition};
use super::replica::{kind, references};

impl<'a> Merge<'a> {
    pub(super) fn add_middlewares(&mut self) {
        let mut named = Vec::new();
        let (members, provider) = (self.members, self.context.provider);
        let identify = |definition: Definition<'a>| identity(members, definition, provider);
        for (key, definitions) in members.of_kind("middlewares") {
            let versions = partition(definitions, identify, |one, other| one == other);
            named.extend(self.names.assign(key, versions, identify));
        }
        for (key, definitions) in named {
            let Some(&first) = definitions.first() else { continue };
            let shape = self.linked(first);
            self.roles.insert(key.clone(), first.object.role);
            self.objects.insert(key, shape);
        }
    }
}

/// The options of a middleware and of all that it uses: equal chains of different parts are different.
fn identity<'a>(
    members: &super::Members<'a>,
    middleware: Definition<'a>,
    provider: &str,
) -> String {
    let (mut identity, mut open, mut seen) = (String::new(), vec![middleware], BTreeSet::new());
    while let Some(definition) = open.pop() {
        if kind(definition.key) == "services" {
            identity += &super::services::identity(definition, provider);
        } else if seen.insert(definition.key) {
            identity += &definition.shape().to_string();
            let used = references(definition.key, definition.shape(), provider);
            open.extend(used.iter().filter_map(|(_, key)| members.resolve(definition, key)));
        }
    }
    identity
}
