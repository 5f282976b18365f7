//! Whose a name is.
//!
//! Traefik joins names from parts, so that the objects `a-b/c` and `a/b-c` come to one name, and the last one takes the
//! place of the other.
//!
//! Differs: the oldest keeps the name, as others refer to it. The newer ones get names with a `_`, which no name of Kubernetes
//! has, and the log says so. Who refers to an object of Kubernetes gets that object, and never one whose name reads the same.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use super::draft::{Place, TLS_OPTIONS, TLS_STORES};
use super::objects::{Meta, Object, Objects, Resource, key};
use super::references::{hash, id};

/// Times that names are given anew: by then each has one that is nobody else's.
const ROUNDS_MAX: usize = 4;

/// What a name is for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Bearer {
    /// Such as ``Middleware `a/b` ``.
    object: String,
    /// Tells apart what is made of one object.
    part: String,
    age: Age,
}

/// Who is older, and so keeps a name: those that are there, by their time, and then by namespace and name.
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

    /// One that somebody refers to, and that may not exist.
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

/// The names of what a provider makes of a cluster.
#[derive(Default)]
pub(super) struct Names {
    /// Option `safeNaming`: nobody gets a name that is joined by `-`.
    is_safe: bool,
    /// Who has had to give way, how often, and to whom at first.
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

    /// That of an object of Kubernetes, whether or not it exists.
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

    /// Runs `make` until each name is for one only. Returns what it has made last, and who goes by another name.
    pub(super) fn settled<T>(mut self, mut make: impl FnMut(&Self) -> T) -> (T, BTreeSet<String>) {
        for _ in 1..ROUNDS_MAX {
            let made = make(&self);
            if !self.resolve_collisions() {
                return (made, self.collisions.take());
            }
        }
        (make(&self), self.collisions.take())
    }

    /// Where several have one name, all but the oldest are to get another. False: nobody has to.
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
    fn the_oldest_keeps_a_name_and_the_others_are_told() {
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
