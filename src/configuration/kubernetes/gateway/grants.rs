//! Authorizes cross-namespace references, and decides which controller owns a status entry.

use serde_json::Value;

use super::Gateways;
use super::resources::{
    AllowedNamespaces, GROUP, Gateway, ListenerSet, ObjectRef, ParentRef, ReferenceGrant,
};
use crate::core::Namespace;
use crate::objects::Objects;
use crate::secrets;

/// May an object refer to one of the namespace `namespace`? Its own is always allowed.
pub(super) fn is_granted(
    objects: &Objects,
    kind: &str,
    own: &str,
    to: &ObjectRef,
    namespace: &str,
) -> bool {
    let core = |group: &str| if group == "core" { String::new() } else { group.to_owned() };
    own == namespace
        || objects.all::<ReferenceGrant>().filter(|grant| grant.meta.namespace == namespace).any(
            |grant| {
                let from = |one: &ObjectRef| {
                    one.group == GROUP && one.kind == kind && one.namespace == own
                };
                let target = |one: &ObjectRef| {
                    core(&one.group) == core(&to.group)
                        && one.kind == to.kind
                        && (one.name.is_empty() || one.name == to.name)
                };
                grant.spec.from.iter().any(from) && grant.spec.to.iter().any(target)
            },
        )
}

/// Distinguishes our status entries from those of others with the same controller name: an installation that serves other
/// gateways, or the proxy that Pontoon is replacing.
pub(super) struct Realm<'a> {
    pub(super) objects: &'a Objects,
    pub(super) provider: &'a Gateways,
}

impl Realm<'_> {
    /// Whether an entry about `parent` with our controller name belongs to another installation. `written` are the object's
    /// current parents, and `own` is its namespace.
    pub(super) fn is_foreign(&self, parent: &Value, own: &str, written: &[Value]) -> bool {
        // The controller that wrote an entry also removes it.
        if !written.is_empty() && !written.contains(parent) {
            return false;
        }
        let Ok(parent) = serde_json::from_value::<ParentRef>(parent.clone()) else { return false };
        self.is_elsewhere(&parent, own)
    }

    /// Whether another controller may serve the gateway, because it is not visible here or is meant for others.
    fn is_elsewhere(&self, parent: &ParentRef, own: &str) -> bool {
        let within = |one: &ParentRef, own: &str| {
            if one.namespace.is_empty() { own.to_owned() } else { one.namespace.clone() }
        };
        let mut namespace = within(parent, own);
        let mut name = &parent.name;
        if parent.kind.as_deref() == Some("ListenerSet") {
            let Some(set) = self.objects.get::<ListenerSet>(&namespace, name) else {
                return self.is_out_of_sight(&namespace);
            };
            namespace = within(&set.spec.parent_ref, &namespace);
            name = &set.spec.parent_ref.name;
        }
        match self.objects.get::<Gateway>(&namespace, name) {
            Some(gateway) => !self.provider.serves(self.objects, gateway),
            None => self.is_out_of_sight(&namespace),
        }
    }

    fn is_out_of_sight(&self, namespace: &str) -> bool {
        let seen = &self.provider.options.namespaces;
        !seen.is_empty() && !seen.iter().any(|one| one == namespace)
    }
}

/// Whether a namespace is allowed. `own` is the namespace of the allowing object, and `from` is explicit or the default.
pub(super) fn is_among(
    allowed: &AllowedNamespaces,
    from: &str,
    objects: &Objects,
    namespace: &str,
    own: &str,
) -> bool {
    match from {
        "All" => true,
        "Same" => namespace == own,
        "Selector" => allowed.selector.as_ref().is_some_and(|selector| {
            let found = objects.get::<Namespace>("", namespace);
            found.is_some_and(|found| selector.selects(&found.meta.labels))
        }),
        _ => false,
    }
}

/// Resolves a reference to a certificate and key, and returns their location too. The error holds whether the reference is
/// permitted, and a message.
pub(super) fn pair(
    objects: &Objects,
    from_kind: &str,
    from_namespace: &str,
    to: &ObjectRef,
    role: &str,
) -> Result<(String, (String, String)), (bool, String)> {
    let (group, kind) = (to.group.as_str(), to.kind.as_str());
    if !matches!((group, kind), ("" | "core", "" | "Secret")) {
        return Err((true, format!("Unsupported TLS {role} group/kind: {group}/{kind}")));
    }
    let namespace = if to.namespace.is_empty() { from_namespace } else { &to.namespace };
    let name = format!("{namespace}/{}", to.name);
    let secret = ObjectRef { kind: "Secret".to_owned(), ..to.clone() };
    if !is_granted(objects, from_kind, from_namespace, &secret, namespace) {
        return Err((false, format!("Cannot reference {role} {name}: missing ReferenceGrant")));
    }
    let cannot = |why: &str| (true, format!("Cannot load {role} {name}: {why}"));
    let pair = secrets::pair(objects, namespace, &to.name).map_err(|why| cannot(&why))?;
    if !(pair.0.contains("-----BEGIN") && pair.1.contains("-----BEGIN")) {
        return Err(cannot("it holds no PEM"));
    }
    Ok((name, pair))
}
