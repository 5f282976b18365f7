//! The cache of a provider's watched objects, typed and indexed by kind, namespace and name.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;

/// A kind of objects, as the API names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    /// Empty for the core group.
    pub group: &'static str,
    pub version: &'static str,
    pub name: &'static str,
    pub plural: &'static str,
    /// Its objects have no namespace.
    pub(crate) cluster_wide: bool,
}

impl Kind {
    pub const fn of(
        group: &'static str,
        version: &'static str,
        name: &'static str,
        plural: &'static str,
    ) -> Self {
        Self { group, version, name, plural, cluster_wide: false }
    }

    pub(crate) const fn cluster_wide(mut self) -> Self {
        self.cluster_wide = true;
        self
    }

    /// Group and version, as objects name them.
    pub(crate) fn api_version(&self) -> String {
        let Self { group, version, .. } = self;
        if group.is_empty() { (*version).to_owned() } else { format!("{group}/{version}") }
    }
}

/// Includes the group, because several groups have an `Ingress`.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dot = if self.group.is_empty() { "" } else { "." };
        write!(f, "{}{dot}{}", self.name, self.group)
    }
}

/// The decoded fields of a kind. All others are ignored.
pub trait Resource: DeserializeOwned + PartialEq + Send + Sync + 'static {
    const KIND: Kind;
}

/// The metadata that all objects have.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Meta {
    pub(crate) namespace: String,
    pub name: String,
    /// No two objects have the same, ever.
    pub uid: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    /// Counts the changes of the spec.
    pub(crate) generation: i64,
    /// The creation time, in RFC 3339.
    pub created: String,
}

/// An object.
#[derive(Debug, PartialEq)]
pub struct Object<T> {
    pub(crate) meta: Meta,
    pub body: T,
}

impl<T> std::ops::Deref for Object<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

type Stored = Arc<dyn Any + Send + Sync>;

/// Decodes an object; `None` if it is unchanged.
type Read = fn(Meta, Value, Option<&Stored>) -> Result<Option<Stored>, String>;

/// A kind that a provider watches.
#[derive(Clone)]
pub struct Watched {
    pub kind: Kind,
    read: Read,
    /// Only objects with these labels. Empty: all.
    pub(crate) selector: String,
    /// Without permission to list it, the kind counts as empty.
    pub(crate) optional: bool,
}

impl Watched {
    pub fn all<T: Resource>() -> Self {
        Self { kind: T::KIND, read: read::<T>, selector: String::new(), optional: false }
    }

    pub(crate) fn selected(mut self, selector: &str) -> Self {
        selector.clone_into(&mut self.selector);
        self
    }

    pub(crate) fn optional(mut self) -> Self {
        self.optional = true;
        self
    }
}

fn read<T: Resource>(
    meta: Meta,
    data: Value,
    known: Option<&Stored>,
) -> Result<Option<Stored>, String> {
    let body = serde_json::from_value::<T>(without_nulls(data)).map_err(|e| e.to_string())?;
    let object = Object { meta, body };
    let same = known.and_then(|known| known.downcast_ref()).is_some_and(|known| object == *known);
    Ok((!same).then(|| Arc::new(object) as Stored))
}

/// Without members that are null: they count as absent.
fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(members) => {
            let members = members.into_iter().filter(|(_, value)| !value.is_null());
            members.map(|(key, value)| (key, without_nulls(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

/// All objects that are known. A copy shares them.
#[derive(Clone, Default)]
pub struct Objects {
    kinds: BTreeMap<Kind, BTreeMap<String, Stored>>,
    /// Objects that could not be read, and why.
    unread: BTreeMap<(Kind, String), String>,
}

/// `NAMESPACE/NAME`.
pub(crate) fn key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

impl Objects {
    /// The objects of a kind, by namespace and name.
    pub fn all<T: Resource>(&self) -> impl Iterator<Item = &Object<T>> {
        let objects = self.kinds.get(&T::KIND).into_iter().flat_map(BTreeMap::values);
        objects.filter_map(|object| object.downcast_ref())
    }

    pub fn get<T: Resource>(&self, namespace: &str, name: &str) -> Option<&Object<T>> {
        self.kinds.get(&T::KIND)?.get(&key(namespace, name))?.downcast_ref()
    }

    /// A message for each object that could not be decoded.
    pub fn problems(&self) -> impl Iterator<Item = String> {
        self.unread.iter().map(|((kind, key), why)| format!("{} `{key}`: {why}", kind.name))
    }

    /// Takes an object that is new or may have changed. True: it has.
    pub(crate) fn put(&mut self, watched: &Watched, meta: Meta, data: Value) -> bool {
        let key = key(&meta.namespace, &meta.name);
        let objects = self.kinds.entry(watched.kind).or_default();
        match (watched.read)(meta, data, objects.get(&key)) {
            Ok(None) => self.unread.remove(&(watched.kind, key)).is_some(),
            Ok(Some(object)) => {
                self.unread.remove(&(watched.kind, key.clone()));
                objects.insert(key, object);
                true
            }
            Err(why) => {
                objects.remove(&key);
                self.unread.insert((watched.kind, key), why.clone()) != Some(why)
            }
        }
    }

    /// True: there was one.
    pub fn remove(&mut self, kind: Kind, key: &str) -> bool {
        let unread = self.unread.remove(&(kind, key.to_owned())).is_some();
        let known = self.kinds.get_mut(&kind).and_then(|objects| objects.remove(key));
        known.is_some() || unread
    }

    /// Removes the objects of a kind that are not in `listed`: of one namespace, or of all where it is empty.
    pub fn keep(&mut self, kind: Kind, namespace: &str, listed: &BTreeSet<String>) -> bool {
        let prefix = if namespace.is_empty() { String::new() } else { key(namespace, "") };
        let objects = self.kinds.get(&kind).into_iter().flat_map(BTreeMap::keys);
        let unread = self.unread.keys().filter(|(of, _)| *of == kind).map(|(_, key)| key);
        let all = objects.chain(unread).filter(|key| key.starts_with(&prefix));
        let gone: Vec<String> = all.filter(|key| !listed.contains(*key)).cloned().collect();
        let mut removed = false;
        for key in &gone {
            removed |= self.remove(kind, key);
        }
        removed
    }
}

/// Objects from YAML documents, for tests.
#[cfg(test)]
pub(crate) fn of_yaml(watched: &[Watched], yaml: &str) -> Objects {
    let mut objects = Objects::default();
    for document in yaml.split("\n---\n").filter(|document| !document.trim().is_empty()) {
        let mut value: Value = serde_saphyr::from_str(document).unwrap();
        let (version, name) = (value["apiVersion"].take(), value["kind"].take());
        let version = version.as_str().unwrap();
        let (group, number) = version.split_once('/').unwrap_or(("", version));
        let watched = watched
            .iter()
            .find(|one| {
                let Kind { group: of, version, name: kind, .. } = one.kind;
                (of, version) == (group, number) && kind == name
            })
            .unwrap_or_else(|| panic!("{version} {name} is not watched"));
        let mut metadata = value["metadata"].take();
        let mut part = |key: &str| metadata[key].take();
        let texts = |value: Value| match value {
            Value::Null => BTreeMap::new(),
            texts => serde_json::from_value(texts).unwrap(),
        };
        let namespace = if watched.kind.cluster_wide { "" } else { "default" };
        let meta = Meta {
            namespace: part("namespace").as_str().unwrap_or(namespace).to_owned(),
            name: part("name").as_str().unwrap().to_owned(),
            uid: part("uid").as_str().unwrap_or_default().to_owned(),
            labels: texts(part("labels")),
            annotations: texts(part("annotations")),
            generation: part("generation").as_i64().unwrap_or(1),
            created: part("creationTimestamp").as_str().unwrap_or_default().to_owned(),
        };
        objects.put(watched, meta, value);
    }
    objects
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, PartialEq, Default, Deserialize)]
    #[serde(default)]
    struct Thing {
        size: i64,
        parts: Vec<String>,
    }

    impl Resource for Thing {
        const KIND: Kind = Kind::of("x.test", "v1", "Thing", "things");
    }

    fn meta(namespace: &str, name: &str) -> Meta {
        Meta { namespace: namespace.to_owned(), name: name.to_owned(), ..Meta::default() }
    }

    #[test]
    fn only_what_is_read_counts_as_a_change() {
        let (mut objects, things) = (Objects::default(), Watched::all::<Thing>());
        assert!(objects.put(&things, meta("a", "x"), json!({"size": 1, "parts": null})));
        assert!(!objects.put(&things, meta("a", "x"), json!({"size": 1, "other": 2})));
        assert!(objects.put(&things, meta("a", "x"), json!({"size": 2})));
        assert_eq!(objects.get::<Thing>("a", "x").unwrap().size, 2);
    }

    #[test]
    fn an_unreadable_object_is_reported_and_not_used() {
        let (mut objects, things) = (Objects::default(), Watched::all::<Thing>());
        objects.put(&things, meta("a", "x"), json!({"size": 1}));
        assert!(objects.put(&things, meta("a", "x"), json!({"size": "big"})));
        assert!(objects.get::<Thing>("a", "x").is_none());
        let problem = objects.problems().next().unwrap();
        assert!(problem.starts_with("Thing `a/x`: "), "{problem}");
        assert!(objects.remove(Thing::KIND, "a/x") && objects.problems().next().is_none());
    }

    #[test]
    fn a_list_of_one_namespace_leaves_the_others() {
        let (mut objects, things) = (Objects::default(), Watched::all::<Thing>());
        for (namespace, name) in [("a", "x"), ("a", "y"), ("ab", "z")] {
            objects.put(&things, meta(namespace, name), json!({}));
        }
        assert!(objects.keep(Thing::KIND, "a", &["a/x".to_owned()].into()));
        let left: Vec<&str> = objects.all::<Thing>().map(|thing| &*thing.meta.name).collect();
        assert_eq!(left, ["x", "z"]);
        assert!(objects.keep(Thing::KIND, "", &BTreeSet::new()));
        assert!(!objects.keep(Thing::KIND, "", &BTreeSet::new()));
    }
}
