//! The options by which one object names another. Objects are given as JSON, as in their entries.

use pontoon_config::entry_key::entry_key;
use serde_json::{Value, json};

/// The kind of object, the path of the option, and the kind that it names. `*` stands for every item or member.
const REFERENCES: &[(&str, &str, &str)] = &[
    ("http/routers", "service", "http/services"),
    ("http/routers", "middlewares.*", "http/middlewares"),
    ("http/routers", "parentRefs.*", "http/routers"),
    ("http/routers", "tls.options", "tls/options"),
    ("http/services", "middlewares.*", "http/middlewares"),
    ("http/services", "loadBalancer.serversTransport", "http/serversTransports"),
    ("http/services", "ai.serversTransport", "http/serversTransports"),
    ("http/services", "weighted.services.*.name", "http/services"),
    ("http/services", "highestRandomWeight.services.*.name", "http/services"),
    ("http/services", "mirroring.service", "http/services"),
    ("http/services", "mirroring.mirrors.*.name", "http/services"),
    ("http/services", "failover.service", "http/services"),
    ("http/services", "failover.fallback", "http/services"),
    ("http/middlewares", "ban.rejectedBy.*", "http/middlewares"),
    ("http/middlewares", "chain.middlewares.*", "http/middlewares"),
    ("http/middlewares", "errors.service", "http/services"),
    ("http/middlewares", "tap.request.service", "http/services"),
    ("http/middlewares", "tap.response.service", "http/services"),
    ("http/middlewares", "plugin.*.middlewares.*", "http/middlewares"),
    ("http/middlewares", "plugin.*.middlewares.*.name", "http/middlewares"),
    ("tcp/routers", "service", "tcp/services"),
    ("tcp/routers", "middlewares.*", "tcp/middlewares"),
    ("tcp/routers", "tls.options", "tls/options"),
    ("tcp/services", "loadBalancer.serversTransport", "tcp/serversTransports"),
    ("tcp/services", "weighted.services.*.name", "tcp/services"),
    ("udp/routers", "service", "udp/services"),
    ("udp/services", "weighted.services.*.name", "udp/services"),
];

/// The name of an object in an option of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reference<'a> {
    /// Of the named object, such as `http/services`.
    pub kind: &'static str,
    /// As it is written, with or without `@PROVIDER`.
    pub name: &'a str,
}

impl Reference<'_> {
    /// The key of the named object, if it belongs to `provider`. `written_by` is the provider of the naming object.
    pub fn key(&self, provider: &str, written_by: &str) -> Option<String> {
        let (name, of) = self.name.rsplit_once('@').unwrap_or((self.name, written_by));
        (of == provider).then(|| entry_key(self.kind, name))
    }
}

/// `http/routers` of the key `http/routers/NAME`.
pub fn kind_of(key: &str) -> &str {
    key.rsplit_once('/').map_or("", |(kind, _)| kind)
}

/// The references of an object of this kind. Empty names are omitted.
pub fn read<'a>(kind: &str, object: &'a Value) -> Vec<Reference<'a>> {
    let mut found = Vec::new();
    for &(_, path, kind) in REFERENCES.iter().filter(|(of, ..)| *of == kind) {
        visit(object, path, &mut |name| found.push(Reference { kind, name }));
    }
    found
}

/// Replaces each reference for which `rename` returns a name. It sees what [`read`] returns, in the same order.
pub fn rewrite(
    kind: &str,
    object: &mut Value,
    mut rename: impl FnMut(Reference<'_>) -> Option<String>,
) {
    for &(_, path, kind) in REFERENCES.iter().filter(|(of, ..)| *of == kind) {
        visit_mut(object, path, &mut |name| {
            if let Some(new) = rename(Reference { kind, name }) {
                *name = new;
            }
        });
    }
}

/// For tests over all options: a kind, an object of it that has only one option, with `name`, and the kind that this names.
pub fn examples(name: &str) -> impl Iterator<Item = (&'static str, Value, &'static str)> {
    let wrap = |inner, step: &str| if step == "*" { json!([inner]) } else { json!({step: inner}) };
    REFERENCES.iter().map(move |&(kind, path, target)| {
        let path = path.replace("plugin.*", "plugin.example");
        (kind, path.rsplit('.').fold(json!(name), wrap), target)
    })
}

/// The options of plugins keep the case in which they were written.
fn selects(step: &str, member: &str) -> bool {
    step == "*" || step.eq_ignore_ascii_case(member)
}

fn visit<'a>(value: &'a Value, path: &str, found: &mut dyn FnMut(&'a str)) {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::String(name) if path.is_empty() && !name.is_empty() => found(name),
        Value::Array(items) if step == "*" => {
            for item in items {
                visit(item, rest, found);
            }
        }
        Value::Object(members) if !path.is_empty() => {
            for (_, member) in members.iter().filter(|(name, _)| selects(step, name)) {
                visit(member, rest, found);
            }
        }
        _ => {}
    }
}

fn visit_mut(value: &mut Value, path: &str, found: &mut dyn FnMut(&mut String)) {
    let (step, rest) = path.split_once('.').unwrap_or((path, ""));
    match value {
        Value::String(name) if path.is_empty() && !name.is_empty() => found(name),
        Value::Array(items) if step == "*" => {
            for item in items {
                visit_mut(item, rest, found);
            }
        }
        Value::Object(members) if !path.is_empty() => {
            for (_, member) in members.iter_mut().filter(|(name, _)| selects(step, name)) {
                visit_mut(member, rest, found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_option_is_read_and_rewritten() {
        for ((kind, mut object, target), (_, renamed, _)) in examples("a").zip(examples("a-2")) {
            assert_eq!(read(kind, &object), [Reference { kind: target, name: "a" }], "{object}");
            rewrite(kind, &mut object, |_| None);
            rewrite(kind, &mut object, |it| (it.kind == target).then(|| format!("{}-2", it.name)));
            assert_eq!(object, renamed);
        }
        assert!(examples("").all(|(kind, object, _)| read(kind, &object).is_empty()));
    }

    #[test]
    fn options_of_plugins_may_have_any_case() {
        let object = json!({"plugin": {"guards": {"Middlewares": [{"NAME": "a"}], "other": "b"}}});
        let kind = "http/middlewares";
        assert_eq!(read(kind, &object), [Reference { kind, name: "a" }]);
    }

    /// Collects the paths of the options that are strings.
    fn collect(root: &Value, schema: &Value, path: &str, paths: &mut BTreeSet<String>) {
        let target = schema["$ref"].as_str().and_then(|it| root.pointer(it.strip_prefix('#')?));
        for same in schema["anyOf"].as_array().into_iter().flatten().chain(target) {
            collect(root, same, path, paths);
        }
        for item in ["items", "additionalProperties"].iter().filter_map(|it| schema.get(it)) {
            collect(root, item, &format!("{path}.*"), paths);
        }
        for (name, member) in schema["properties"].as_object().into_iter().flatten() {
            collect(root, member, &format!("{path}.{name}"), paths);
        }
        if schema["type"].to_string().contains("string") {
            paths.insert(path.to_owned());
        }
    }

    #[test]
    fn the_table_has_exactly_the_references_of_the_schema() {
        let root = json!(schemars::schema_for!(crate::Configuration));
        let mut paths = BTreeSet::new();
        collect(&root, &root, "", &mut paths);
        let words = "service middleware router transport option ref mirror fallback rejectedby";
        paths.retain(|path| {
            let option = path.trim_end_matches(".name").trim_end_matches(".*").to_lowercase();
            words.split(' ').any(|word| option.trim_end_matches('s').ends_with(word))
        });
        assert!(paths.remove(".http.services.*.files.fallback"), "it names a file");
        // The schema does not describe the options of plugins.
        let listed = REFERENCES.iter().filter(|(_, path, _)| !path.starts_with("plugin."));
        let listed = listed.map(|(kind, path, _)| format!(".{}.*.{path}", kind.replace('/', ".")));
        assert_eq!(paths, listed.collect::<BTreeSet<_>>());
    }
}
