//! Traefik options that Pontoon does not support. Each is reported, and none prevents startup.

use pontoon_config::decode::Error;
use pontoon_config::node::{Document, Kind, Node, Scalar, Value};

/// Keys by their way from the root; `*` is any name.
const KEYS: &[&str] = &[
    "experimental.defaultRuntimeVersion",
    "experimental.localPlugins.*.settings.fileMapping",
    "experimental.plugins.*.settings.fileMapping",
    "serversTransport.forwardingTimeouts.readTimeout",
    "serversTransport.forwardingTimeouts.writeTimeout",
];

/// Removes an option that only Traefik has from the object in which decoding failed, and returns the warning about it.
pub(super) fn take_out(document: &mut Document, error: &Error) -> Option<String> {
    let parent: Vec<&str> = error.path.split('.').filter(|key| !key.is_empty()).collect();
    let object = parent.iter().try_fold(&document.root, |node, key| {
        let entry = node.entries()?.iter().find(|entry| entry.key.eq_ignore_ascii_case(key))?;
        Some(&entry.node)
    })?;
    let mut keys = object.entries()?.iter().map(|entry| &*entry.key);
    let key = keys.find(|key| is_only_in_traefik(&[&parent[..], &[*key]].concat()))?.to_owned();
    let path = [&parent[..], &[key.as_str()]].concat();
    let removed = remove(&mut document.root, &path);
    removed.then(|| format!("`{}` is an option of Traefik that has no effect here", path.join(".")))
}

fn is_only_in_traefik(path: &[&str]) -> bool {
    KEYS.iter().any(|known| {
        let keys = known.split('.');
        keys.clone().count() == path.len()
            && keys.zip(path).all(|(known, key)| known == "*" || known.eq_ignore_ascii_case(key))
    })
}

fn remove(node: &mut Node, way: &[&str]) -> bool {
    let (Value::Map(entries), [key, rest @ ..]) = (&mut node.value, way) else { return false };
    let place = entries.iter().position(|entry| entry.key.eq_ignore_ascii_case(key));
    match place {
        Some(place) if rest.is_empty() => {
            entries.remove(place);
            if entries.is_empty() {
                // The enclosing object, such as a provider, stays enabled.
                node.value = Value::Scalar(Scalar { text: "true".to_owned(), kind: Kind::Bool });
            }
            true
        }
        Some(place) => {
            let removed = entries.get_mut(place).is_some_and(|entry| remove(&mut entry.node, rest));
            // Unlike providers, these mean nothing by being there.
            if matches!(*key, "settings" | "experimental")
                && entries.get(place).is_some_and(|entry| entry.node.entries().is_none())
            {
                entries.remove(place);
            }
            removed
        }
        None => false,
    }
}
