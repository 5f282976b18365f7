//! Decides which objects stay active when a source comes back without most of its routes.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_state::Document;
use serde_json::{Value, json};

use super::Entries;

/// These keys are positions in a list, so a certificate is identified by its content.
const CERTIFICATES: &str = "tls/certificates/";

/// The objects of a document that its source has not delivered again.
#[derive(Default)]
pub struct Missing(Entries);

impl Missing {
    pub fn new(active: &Document, source: &Entries) -> Self {
        let all = active.entries.iter().map(|(key, entry)| (key.clone(), entry.bytes.clone()));
        let mut missing = Self(all.collect());
        missing.remove_returned(source);
        missing
    }

    /// Forgets what `source` has, so that deleting it again applies at once.
    pub fn remove_returned(&mut self, source: &Entries) {
        let certificates: BTreeSet<&[u8]> = certificates(source).collect();
        // A renamed router must not compete with its former self, which may lack a guard.
        let others = source.iter().filter(|(key, _)| is_router(key) && !self.0.contains_key(*key));
        let renamed: BTreeSet<String> = others.map(|(key, router)| route(key, router)).collect();
        let is_missing = |key: &str, old: &[u8]| match source.get(key) {
            _ if key.starts_with(CERTIFICATES) => !certificates.contains(old),
            Some(new) => **new != *old && is_incomplete(old, new),
            None => !(is_router(key) && renamed.contains(&route(key, old))),
        };
        let rest = self.0.iter().filter(|(key, old)| is_missing(key, old));
        self.0 = rest.map(|(key, old)| (key.clone(), old.clone())).collect();
    }

    /// Whether more than half of the active routers are gone from `source`.
    pub fn is_most_of(&self, active: &Document, source: &Entries) -> bool {
        let gone = self.0.keys().filter(|key| !source.contains_key(*key));
        2 * count_routers(gone) > count_routers(active.entries.keys())
    }

    pub fn routers(&self) -> usize {
        count_routers(self.0.keys())
    }

    /// Counts objects of all kinds.
    pub fn objects(&self) -> usize {
        self.0.len()
    }

    /// `source`, with the missing objects.
    pub fn added_to(&self, source: &Entries) -> Entries {
        let (mut all, mut position) = (source.clone(), certificates(source).count());
        for (key, bytes) in &self.0 {
            if key.starts_with(CERTIFICATES) {
                all.insert(format!("{CERTIFICATES}{position:06}").into(), bytes.clone());
                position += 1;
            } else {
                all.insert(key.clone(), bytes.clone());
            }
        }
        all
    }
}

/// Counts HTTP, TCP and UDP routers.
pub fn count_routers<'a>(keys: impl Iterator<Item = &'a Arc<str>>) -> usize {
    keys.filter(|key| is_router(key)).count()
}

pub fn is_router(key: &str) -> bool {
    key.split('/').nth(1) == Some("routers")
}

fn certificates(entries: &Entries) -> impl Iterator<Item = &[u8]> {
    entries.iter().filter(|(key, _)| key.starts_with(CERTIFICATES)).map(|(_, bytes)| &**bytes)
}

/// Equal for routers that match the same requests.
fn route(key: &str, router: &[u8]) -> String {
    let router: Value = serde_json::from_slice(router).unwrap_or_default();
    let has_tls = router.get("tls").is_some_and(|tls| !tls.is_null());
    let matched = ["rule", "entryPoints", "parentRefs"].map(|name| router.get(name));
    json!([key.split('/').next(), matched, has_tls]).to_string()
}

/// A store that is refilled key by key has routers without their guards, and services without their servers.
fn is_incomplete(old: &[u8], new: &[u8]) -> bool {
    let [old, new] = [old, new].map(|it| serde_json::from_slice::<Value>(it).unwrap_or_default());
    let size = |object: &Value, path: &str| match object.pointer(path) {
        None | Some(Value::Null) => 0,
        Some(Value::String(text)) => text.len(),
        Some(Value::Array(list)) => list.len(),
        Some(_) => 1,
    };
    let has_shrunk = |path: &str| size(&new, path) < size(&old, path);
    let is_lost = |path: &str| has_shrunk(path) && size(&new, path) == 0;
    (size(&new, "/mistake") > 0 && size(&old, "/mistake") == 0)
        || ["/middlewares", "/chain/middlewares"].into_iter().any(has_shrunk)
        || ["/rule", "/service", "/tls", "/tls/options", "/loadBalancer/servers"]
            .into_iter()
            .any(is_lost)
}

#[cfg(test)]
mod tests {
    use pontoon_state::{Entry, Revision};

    use super::*;

    const A: (&str, &str) = ("http/routers/a", r#"{"rule":"a","middlewares":["guard"]}"#);
    const B: (&str, &str) = ("tcp/routers/b", r#"{"rule":"b"}"#);
    const GUARD: (&str, &str) = ("http/middlewares/guard", r#"{"basicAuth":{"users":["a"]}}"#);
    const SERVICE: (&str, &str) = ("http/services/a", r#"{"loadBalancer":{"servers":[{}]}}"#);

    fn entries(all: &[(&str, &str)]) -> Entries {
        all.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
    }

    fn document(all: &[(&str, &str)]) -> Document {
        let revision = Revision(1);
        let entries = all
            .iter()
            .map(|(key, value)| ((*key).into(), Entry { revision, bytes: (*value).into() }));
        Document { revision, entries: entries.collect() }
    }

    fn merged(active: &[(&str, &str)], source: &[(&str, &str)]) -> Entries {
        Missing::new(&document(active), &entries(source)).added_to(&entries(source))
    }

    #[test]
    fn most_is_more_than_half_of_the_routers() {
        let active = document(&[A, B, GUARD, SERVICE]);
        let is_most = |source: Entries| Missing::new(&active, &source).is_most_of(&active, &source);
        assert!(is_most(entries(&[GUARD, SERVICE])));
        assert!(!is_most(entries(&[B])));
    }

    #[test]
    fn incomplete_objects_keep_their_guards_and_servers() {
        let source = [
            (A.0, r#"{"rule":"a"}"#),
            (GUARD.0, r#"{"mistake":"x"}"#),
            (SERVICE.0, r#"{"loadBalancer":{}}"#),
        ];
        assert_eq!(merged(&[A, GUARD, SERVICE], &source), entries(&[A, GUARD, SERVICE]));
    }

    #[test]
    fn new_changed_and_renamed_objects_apply() {
        let source =
            [("http/routers/renamed", A.1), (GUARD.0, r#"{"basicAuth":{"users":["b"]}}"#), B];
        assert_eq!(merged(&[A, GUARD], &source), entries(&source));
    }

    #[test]
    fn a_certificate_is_not_replaced_by_another_at_its_position() {
        let [first, second] = ["tls/certificates/000000", "tls/certificates/000001"];
        let all = merged(&[(first, "1"), (second, "2")], &[(first, "2")]);
        assert_eq!(all, entries(&[(first, "2"), (second, "1")]));
    }
}
