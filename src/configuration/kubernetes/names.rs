//! Generates unique names for translated objects.
//!
//! Traefik joins the parts of a name with `-`, so the objects `a-b/c` and `a/b-c` collide, and the last one replaces the other.
//!
//! Differs: the oldest object keeps the name, because others may reference it. Newer ones get a name with a `_`, which
//! Kubernetes names cannot contain, and this is logged. A reference to a Kubernetes object always resolves to that object, never
//! to one whose name collides with it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::draft::{Place, TLS_OPTIONS, TLS_STORES};
use super::objects::{Meta, Object, Objects, Resource, key};
use super::references::{hash, id};

/// The rounds of renaming after which all names are unique.
const ROUNDS_MAX: usize = 4;

/// The owner of a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bearer {
    /// Such as ``Middleware `a/b` ``.
    object: String,
    /// Distinguishes the objects generated from one resource.
    part: String,
    age: Age,
}

/// The precedence for keeping a name: existing objects first, by creation time, then by namespace and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Age {
    is_missing: bool,
    is_undated: bool,
    created: String,
    key: String,
}

impl Age {
    pub(super) fn of(meta: &Meta) -> Self {
        Self {
            is_missing: false,
            is_undated: meta.created.is_empty(),
            created: meta.created.clone(),
            key: key(&meta.namespace, &meta.name),
        }
    }
}

impl Bearer {
    pub(super) fn of(kind: &str, meta: &Meta) -> Self {
        let object = format!("{kind} `{}/{}`", meta.namespace, meta.name);
        Self { object, part: String::new(), age: Age::of(meta) }
    }

    /// For a referenced object, which may not exist.
    pub(super) fn find<T: Resource>(objects: &Objects, namespace: &str, name: &str) -> Self {
        let meta = objects.get::<T>(namespace, name).map(|found: &Object<T>| &found.meta);
        let known = meta.map(|meta| Self::of(T::KIND.name, meta));
        known.unwrap_or_else(|| {
            let meta =
                Meta { namespace: namespace.to_owned(), name: name.to_owned(), ..Meta::default() };
            let mut missing = Self::of(T::KIND.name, &meta);
            missing.age.is_missing = true;
            missing
        })
    }

    pub(super) fn part(self, part: impl Into<String>) -> Self {
        Self { part: part.into(), ..self }
    }
}

/// The names of the objects that a provider generates.
#[derive(Default)]
pub(super) struct Names {
    /// The option `safeNaming`: no name is joined with `-`.
    is_safe: bool,
    /// The owners that lost a collision, how often, and the first winner.
    moved: BTreeMap<(Place, Bearer), (usize, String)>,
    claims: RefCell<BTreeMap<(Place, String), BTreeSet<Bearer>>>,
    collisions: RefCell<BTreeSet<String>>,
}

impl Names {
    pub(super) fn safe(is_safe: bool) -> Self {
        Self { is_safe, ..Self::default() }
    }

    pub(super) fn is_safe(&self) -> bool {
        self.is_safe
    }

    /// The name of `bearer`: `usual`, which is Traefik's, or `safe`, which no two of a kind have, where that is another's.
    pub(super) fn of(&self, place: Place, bearer: Bearer, usual: String, safe: &str) -> String {
        let moved = self.moved.get(&(place, bearer.clone()));
        let last = || format!("{safe}_{}", hash(&[&bearer.object, &bearer.part]));
        let step = moved.map_or(0, |(steps, _)| *steps) + usize::from(self.is_safe);
        let other_name = match step {
            0 => None,
            1 => Some(safe.to_owned()),
            _ => Some(last()),
        };
        if let Some(name) = &other_name
            && let Some((_, other)) = moved.filter(|(_, other)| *other != bearer.object)
            && !bearer.age.is_missing
        {
            self.collisions.borrow_mut().insert(format!(
                "{}: its name `{usual}` is already used by {other}, which is older: it is renamed to `{name}`",
                bearer.object
            ));
        }
        let name = other_name.unwrap_or(usual);
        self.claims.borrow_mut().entry((place, name.clone())).or_default().insert(bearer);
        name
    }

    /// The name for a Kubernetes object, whether or not it exists.
    pub(super) fn object<T: Resource>(
        &self,
        objects: &Objects,
        place: Place,
        namespace: &str,
        name: &str,
    ) -> String {
        let bearer = Bearer::find::<T>(objects, namespace, name);
        // As in Traefik, where other providers name them so.
        let keeps_dots = matches!(place, TLS_OPTIONS | TLS_STORES);
        let usual = if keeps_dots { format!("{namespace}-{name}") } else { id(namespace, name) };
        self.of(place, bearer, usual, &format!("{namespace}_{name}"))
    }

    /// Runs `make` until all names are unique. Returns its last result, and the messages about renamed objects.
    pub(super) fn settled<T>(mut self, mut make: impl FnMut(&Self) -> T) -> (T, BTreeSet<String>) {
        for _ in 1..ROUNDS_MAX {
            let made = make(&self);
            if !self.resolve_collisions() {
                return (made, self.collisions.take());
            }
        }
        (make(&self), self.collisions.take())
    }

    /// Marks all but the oldest owner of each name for renaming. Returns false if there are no collisions.
    fn resolve_collisions(&mut self) -> bool {
        let mut any = false;
        for ((place, _), bearers) in self.claims.take() {
            let Some(oldest) = bearers.iter().min_by_key(|one| (&one.age, &one.part)).cloned()
            else {
                continue;
            };
            for bearer in bearers.into_iter().filter(|bearer| *bearer != oldest) {
                any = true;
                let first = || (0, oldest.object.clone());
                self.moved.entry((place, bearer)).or_insert_with(first).0 += 1;
            }
        }
        if any {
            self.collisions.take();
        }
        any
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::draft::{MIDDLEWARES, SERVICES};

    fn bearer(namespace: &str, name: &str, created: &str) -> Bearer {
        let meta = Meta {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            created: created.to_owned(),
            ..Meta::default()
        };
        Bearer::of("Middleware", &meta)
    }

    fn named(names: &Names, place: Place, namespace: &str, name: &str, created: &str) -> String {
        let usual = format!("{namespace}-{name}");
        names.of(place, bearer(namespace, name, created), usual, &format!("{namespace}_{name}"))
    }

    #[test]
    fn the_oldest_keeps_a_name_and_the_others_are_reported() {
        let (made, collisions) = Names::default().settled(|names| {
            let young = named(names, MIDDLEWARES, "a", "b-c", "2026-01-02T00:00:00Z");
            let old = named(names, MIDDLEWARES, "a-b", "c", "2026-01-01T00:00:00Z");
            let elsewhere = named(names, SERVICES, "a", "b-c", "2026-01-02T00:00:00Z");
            [young, old, elsewhere]
        });
        assert_eq!(made, ["a_b-c", "a-b-c", "a-b-c"]);
        let collisions: Vec<String> = collisions.into_iter().collect();
        assert_eq!(
            collisions,
            [
                "Middleware `a/b-c`: its name `a-b-c` is already used by Middleware `a-b/c`, which is older: it is renamed to `a_b-c`"
            ]
        );
    }

    #[test]
    fn of_the_same_age_the_first_by_namespace_and_name_keeps_it() {
        let (made, _) = Names::default().settled(|names| {
            ["a-b/c", "a/b-c"].map(|key| {
                let (namespace, name) = key.split_once('/').unwrap();
                named(names, MIDDLEWARES, namespace, name, "")
            })
        });
        assert_eq!(made, ["a-b-c", "a_b-c"], "`a-b/c` stands before `a/b-c`");
    }

    #[test]
    fn safe_names_are_told_apart_too() {
        let make = |names: &Names| {
            let of = |part: &str| {
                let bearer = bearer("a", "b", "").part(part);
                names.of(SERVICES, bearer, "a-b-1".to_owned(), "a_b_1")
            };
            [of("route"), of("port")]
        };
        let ([route, port], collisions) = Names::safe(true).settled(make);
        assert_eq!(port, "a_b_1");
        assert!(route.starts_with("a_b_1_") && collisions.is_empty(), "{route} {collisions:?}");
    }
}
