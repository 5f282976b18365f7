//! A document under construction. Objects remain JSON values until they are decoded at the end, so that an invalid one does not
//! affect the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::node::{Document, Node, Source};
use pontoon_dynamic::Configuration;
use serde_json::{Map, Value, json};

use super::objects::{Meta, Objects};
use super::references::hashed;
use super::secrets;

pub(crate) const ROUTERS: (&str, &str) = ("http", "routers");
pub(crate) const SERVICES: (&str, &str) = ("http", "services");
pub(crate) const MIDDLEWARES: (&str, &str) = ("http", "middlewares");
pub(crate) const TRANSPORTS: (&str, &str) = ("http", "serversTransports");
pub(crate) const TCP_ROUTERS: (&str, &str) = ("tcp", "routers");
pub(crate) const TCP_SERVICES: (&str, &str) = ("tcp", "services");
pub(crate) const TCP_MIDDLEWARES: (&str, &str) = ("tcp", "middlewares");
pub(crate) const TCP_TRANSPORTS: (&str, &str) = ("tcp", "serversTransports");
pub(crate) const UDP_ROUTERS: (&str, &str) = ("udp", "routers");
pub(crate) const UDP_SERVICES: (&str, &str) = ("udp", "services");
pub(crate) const TLS_OPTIONS: (&str, &str) = ("tls", "options");
pub(crate) const TLS_STORES: (&str, &str) = ("tls", "stores");

/// Section and kind.
pub(crate) type Place = (&'static str, &'static str);

/// The objects that a provider has translated so far.
#[derive(Default)]
pub struct Draft {
    objects: BTreeMap<Place, BTreeMap<String, Value>>,
    /// Keyed by their origin, such as the name of their secret.
    certificates: BTreeMap<String, Value>,
    /// Error messages, each of which names its object.
    pub problems: Vec<String>,
    /// Settings without effect in objects that are served.
    pub(crate) warnings: BTreeSet<String>,
    is_pruned: bool,
}

impl Draft {
    /// A draft for options that users write, possibly for another release. Unknown options are reported and pruned, as the API
    /// server prunes undefined fields. Guards are the exception: see [`is_guard`].
    pub(crate) fn pruned() -> Self {
        Self { is_pruned: true, ..Self::default() }
    }

    /// Adds an object. The last one with a name counts.
    pub(crate) fn put(&mut self, place: Place, name: impl Into<String>, object: Value) {
        self.objects.entry(place).or_default().insert(name.into(), object);
    }

    /// Adds an object that others may use, too, and returns its name: `name`, with a hash of the object behind it where
    /// something else is called so.
    pub(crate) fn share(&mut self, place: Place, name: String, object: Value) -> String {
        let objects = self.objects.entry(place).or_default();
        let is_taken = objects.get(&name).is_some_and(|other| *other != object);
        let name = if is_taken { hashed(&name, &object.to_string()) } else { name };
        objects.insert(name.clone(), object);
        name
    }

    /// Sets a field of an existing object.
    pub fn set(&mut self, place: Place, name: &str, key: &str, value: Value) {
        self.change(place, name, |object| object[key] = value);
    }

    /// Modifies an existing object.
    pub fn change(&mut self, place: Place, name: &str, change: impl FnOnce(&mut Value)) {
        let object = self.objects.get_mut(&place).and_then(|objects| objects.get_mut(name));
        if let Some(object) = object {
            change(object);
        }
    }

    pub(crate) fn has(&self, place: Place, name: &str) -> bool {
        self.objects.get(&place).is_some_and(|objects| objects.contains_key(name))
    }

    /// Adds a certificate, unless it already exists.
    pub fn certificate(&mut self, key: String, chain: &str, private_key: &str, stores: &[String]) {
        self.certificates.entry(key).or_insert_with(
            || json!({"certFile": chain, "keyFile": private_key, "stores": stores}),
        );
    }

    /// Adds the certificate of a secret, which is read once however many name it.
    pub(crate) fn certificate_of(
        &mut self,
        objects: &Objects,
        namespace: &str,
        secret: &str,
        stores: &[String],
    ) -> Result<(), String> {
        let key = format!("{namespace}/{secret}");
        if !self.certificates.contains_key(&key) {
            let (chain, private_key) = secrets::pair(objects, namespace, secret)?;
            self.certificate(key, &chain, &private_key, stores);
        }
        Ok(())
    }

    /// Records an object's error.
    pub(crate) fn problem(
        &mut self,
        kind: &str,
        namespace: &str,
        name: &str,
        problem: impl std::fmt::Display,
    ) {
        self.problems.push(format!("{kind} `{namespace}/{name}`: {problem}"));
    }

    /// Notes that a part of an object has no effect.
    pub(crate) fn warn(&mut self, kind: &str, meta: &Meta, message: impl std::fmt::Display) {
        self.warnings.insert(format!("{kind} `{}/{}`: {message}", meta.namespace, meta.name));
    }

    /// The document, and all that is wrong.
    pub(crate) fn finish(self) -> (Configuration, Vec<String>) {
        let Self { objects, certificates, mut problems, is_pruned, .. } = self;
        let has_default = |all: &Configuration| {
            all.tls.as_ref().is_some_and(|tls| tls.options.contains_key("default"))
        };
        let wants_default =
            objects.get(&TLS_OPTIONS).is_some_and(|all| all.contains_key("default"));
        let (mut guards, mut others) = (Map::new(), Map::new());
        for ((section, kind), objects) in objects {
            for (name, object) in objects {
                let is_guard = !is_pruned || is_guard(kind, &object);
                let root = if is_guard { &mut guards } else { &mut others };
                member(member(root, section), kind).insert(name, object);
            }
        }
        if !certificates.is_empty() {
            let certificates = certificates.into_values().collect();
            member(&mut guards, "tls").insert("certificates".to_owned(), certificates);
        }
        let mut configuration = decoded(guards, false, &mut problems);
        configuration.merge(decoded(others, true, &mut problems));
        mark_servers_discovered(&mut configuration);
        if wants_default && !has_default(&configuration) {
            let root = json!({"tls": {"options": {"default": closed()}}});
            let Value::Object(root) = root else { return (configuration, problems) };
            configuration.merge(decoded(root, false, &mut problems));
        }
        (configuration, problems)
    }
}

/// A Service without endpoints is translated to `servers: []`, but nobody has intended that.
fn mark_servers_discovered(configuration: &mut Configuration) {
    let http = configuration.http.iter_mut().flat_map(|it| it.services.values_mut());
    for balancer in http.filter_map(|it| it.load_balancer.as_mut()) {
        balancer.servers.mark_discovered();
    }
    let tcp = configuration.tcp.iter_mut().flat_map(|it| it.services.values_mut());
    for balancer in tcp.filter_map(|it| it.load_balancer.as_mut()) {
        balancer.servers.mark_discovered();
    }
}

/// Whether an object may reject clients or verify a server. An unknown option disables such an object and its users, because
/// ignoring it might admit more than intended. Other objects only lose that option.
fn is_guard(kind: &str, object: &Value) -> bool {
    // These only modify responses or control retries.
    const HARMLESS: [&str; 6] =
        ["circuitBreaker", "compress", "contentType", "errors", "grpcWeb", "retry"];
    let harmless = |key: &String| HARMLESS.iter().any(|one| one.eq_ignore_ascii_case(key));
    match kind {
        "routers" | "services" => false,
        "middlewares" => !object.as_object().is_some_and(|kinds| kinds.keys().all(harmless)),
        _ => true,
    }
}

/// An unresolvable name for an object that cannot be translated. A router that needs it is disabled, and keeps its requests if a
/// guard is involved.
pub(crate) fn absent(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// TLS options that reject every client. They replace invalid options whose absence would admit all clients.
pub(crate) fn closed() -> Value {
    json!({"clientAuth": {"clientAuthType": "unusable: see the log of the provider"}})
}

fn member<'a>(root: &'a mut Map<String, Value>, key: &str) -> &'a mut Map<String, Value> {
    let member = root.entry(key).or_insert_with(|| json!({}));
    if !member.is_object() {
        *member = json!({});
    }
    member.as_object_mut().expect("it was made one")
}

fn decoded(root: Map<String, Value>, is_pruned: bool, problems: &mut Vec<String>) -> Configuration {
    let source = Arc::new(Source::new("kubernetes", ""));
    let document = Document::new(source, Node::from(Value::Object(root)));
    let document = if is_pruned { document.pruned() } else { document };
    let (configuration, errors) = Configuration::decode_each(&document);
    problems.extend(errors.into_iter().map(|error| {
        let hint = error.hint.map(|hint| format!("; did you mean `{hint}`?"));
        format!("{}: {}{}", error.path, error.message, hint.unwrap_or_default())
    }));
    configuration
}

/// An object with only the non-empty members.
pub(crate) fn object<'a>(members: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let is_set = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => true,
    };
    let members = members.into_iter().filter(|(_, value)| is_set(value));
    members.map(|(key, value)| (key.to_owned(), value)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bad_object_is_named_and_leaves_the_others() {
        let mut draft = Draft::default();
        draft.put(MIDDLEWARES, "good", json!({"addPrefix": {"prefix": "/a"}}));
        draft.put(MIDDLEWARES, "bad", json!({"addPrefix": {"prefx": "/a"}}));
        draft.certificate("b".to_owned(), "C1\n", "K1\n", &[]);
        draft.certificate("a".to_owned(), "C2\n", "K2\n", &[]);
        let (configuration, problems) = draft.finish();
        let names: Vec<String> = configuration.http.unwrap().middlewares.into_keys().collect();
        assert_eq!(names, ["good"]);
        assert_eq!(problems.len(), 1);
        assert!(problems[0].starts_with("http.middlewares.bad"), "{problems:?}");
        let certificates = configuration.tls.unwrap().certificates;
        assert_eq!(certificates[0].cert_file.as_str(), "C2\n");
    }

    #[test]
    fn unknown_options_end_an_object_unless_it_is_pruned_and_no_guard() {
        let mut compress = [Draft::default(), Draft::pruned()];
        let mut headers = [Draft::default(), Draft::pruned()];
        for draft in &mut compress {
            draft.put(MIDDLEWARES, "m", json!({"compress": {"foo": 1}}));
        }
        for draft in &mut headers {
            draft.put(MIDDLEWARES, "m", json!({"headers": {"frameDeny": true, "foo": 1}}));
        }
        let left = compress.into_iter().chain(headers).map(|draft| {
            let (configuration, problems) = draft.finish();
            assert!(problems[0].starts_with("http.middlewares.m"), "{problems:?}");
            assert!(problems[0].contains("foo") && problems.len() == 1, "{problems:?}");
            configuration.http.map_or(0, |http| http.middlewares.len())
        });
        assert_eq!(left.collect::<Vec<_>>(), [0, 1, 0, 0]);
    }

    /// Without its default TLS options, a server would request no client certificates.
    #[test]
    fn invalid_default_tls_options_reject_all_clients() {
        let mut draft = Draft::pruned();
        draft.put(TLS_OPTIONS, "default", json!({"minVersion": "VersionTLS13", "foo": 1}));
        let (configuration, problems) = draft.finish();
        assert!(problems[0].contains("foo"), "{problems:?}");
        let options = serde_json::to_value(&configuration.tls.unwrap().options["default"]).unwrap();
        assert_eq!(options, closed());
    }

    #[test]
    fn objects_share_a_name_as_long_as_they_are_alike() {
        let mut draft = Draft::default();
        let mut share = |prefix: &str| {
            let object = json!({"addPrefix": {"prefix": prefix}});
            draft.share(MIDDLEWARES, "m".to_owned(), object)
        };
        assert_eq!([share("/a"), share("/a")], ["m", "m"]);
        let other = share("/b");
        assert!(other.starts_with("m-") && other == share("/b"), "{other}");
        assert_eq!(share("/a"), "m");
    }

    #[test]
    fn an_object_leaves_out_what_is_empty() {
        let made =
            object([("a", json!("")), ("b", json!([])), ("c", Value::Null), ("d", json!(0))]);
        assert_eq!(made, json!({"d": 0}));
    }
}
