//! Asks the compiler whether a version works, and which of its middlewares are guards. Labels alone cannot tell: they name the
//! objects of other providers, and an option can be well-formed but unusable.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::entry_key::entry_key;
use pontoon_dynamic::references::{kind_of, read};
use serde_json::Value as Json;

use super::Merge;
use super::names::name_in;
use super::replica::{Role, kind, lookup, protocol, references, strings};
use super::versions::Version;

pub const TLS_OPTIONS: &str = "tls/options";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usability {
    /// It is missing or has an error.
    Broken,
    /// It works, and rejects no request.
    Open,
    Guard,
}

/// Compiles an object. If its name has no provider, it is among the given ones, with all that it needs.
pub type Examine<'a> = &'a dyn Fn(&Step, &BTreeMap<String, Json>) -> Usability;

/// An object that a request passes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// Such as `http/middlewares`.
    pub kind: String,
    /// With `@PROVIDER` only if that is another one.
    pub name: String,
}

impl Step {
    pub fn key(&self) -> String {
        entry_key(&self.kind, &self.name)
    }
}

impl Merge<'_> {
    fn step(&self, kind: &str, name: &str) -> Step {
        let own = name.strip_suffix(self.context.provider).and_then(|it| it.strip_suffix('@'));
        Step { kind: kind.to_owned(), name: own.unwrap_or(name).to_owned() }
    }

    /// The middlewares of a router or service in their order, with the parts of chains. `shape` has final names.
    pub(super) fn chain(&self, key: &str, shape: &Json) -> Vec<Step> {
        let kind = format!("{}/middlewares", protocol(key));
        let mut open: Vec<&str> = strings(shape.get("middlewares")).rev().collect();
        let (mut steps, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some(name) = open.pop() {
            let step = self.step(&kind, name);
            match self.objects.get(&step.key()).and_then(|it| it.get("chain")) {
                Some(chain) if seen.insert(name) => {
                    open.extend(strings(chain.get("middlewares")).rev());
                }
                _ => steps.push(step),
            }
        }
        steps
    }

    /// The [`Self::chain`] and the TLS options.
    pub(super) fn steps(&self, key: &str, shape: &Json) -> Vec<Step> {
        let options = lookup(shape, "/tls/options").and_then(Json::as_str);
        let mut steps = self.chain(key, shape);
        steps.extend(options.map(|name| self.step(TLS_OPTIONS, name)));
        steps
    }

    /// The steps of `demanding` that may be guards, and that `shape` does not have.
    pub(super) fn lacking(&self, key: &str, shape: &Json, demanding: &Json) -> Vec<Step> {
        let (present, mut steps) = (self.steps(key, shape), self.steps(key, demanding));
        steps.retain(|it| !present.contains(it) && self.usability(it) != Usability::Open);
        steps
    }

    pub(super) fn is_valid(&self, version: &Version<'_>) -> bool {
        self.mistake(version).is_none()
    }

    pub(super) fn mistake(&self, Version { key, shape, .. }: &Version<'_>) -> Option<String> {
        if let Some(mistake) = shape.get("mistake").and_then(Json::as_str) {
            return Some(mistake.to_owned());
        }
        if let Some(name) = self.missing_entry_point(key, shape) {
            return Some(format!("there is no entry point `{name}`"));
        }
        let named = read(kind_of(key), shape).into_iter().map(|it| self.step(it.kind, it.name));
        let mut used = self.chain(key, shape).into_iter().chain(named);
        let broken = used.find(|step| self.usability(step) == Usability::Broken).or_else(|| {
            let own = self.step(kind_of(key), &name_in(key));
            (kind(key) != "routers" && self.examine(&own, Some(shape)) == Usability::Broken)
                .then_some(own)
        })?;
        let label = self.objects.get(&broken.key()).and_then(|it| it.get("mistake")?.as_str());
        Some(
            label
                .map_or_else(|| format!("`{}` is missing or unusable", broken.name), str::to_owned),
        )
    }

    pub(super) fn missing_entry_point<'a>(&self, key: &str, shape: &'a Json) -> Option<&'a str> {
        self.context.home?.surroundings.missing_entry_point(protocol(key), shape)
    }

    pub(super) fn usability(&self, step: &Step) -> Usability {
        self.examine(step, self.objects.get(&step.key()))
    }

    fn examine(&self, step: &Step, shape: Option<&Json>) -> Usability {
        let Some(home) = self.context.home else { return self.assumed(step, shape) };
        let question = (step.clone(), shape.map(Json::to_string));
        *self.examined.borrow_mut().entry(question).or_insert_with(|| {
            let (mut needed, mut open) = (BTreeMap::new(), vec![(step.key(), shape)]);
            while let Some((key, shape)) = open.pop() {
                if let Some(shape) = shape.filter(|_| !needed.contains_key(&key)) {
                    let named = references(&key, shape, self.context.provider);
                    open.extend(named.into_iter().map(|key| (key.clone(), self.objects.get(&key))));
                    needed.insert(key, shape.clone());
                }
            }
            (home.examine)(step, &needed)
        })
    }

    /// Without a compiler, whatever another provider has may be a guard.
    fn assumed(&self, step: &Step, shape: Option<&Json>) -> Usability {
        match shape {
            None if step.name.contains('@') || step.kind == TLS_OPTIONS => Usability::Guard,
            Some(shape) if shape.get("mistake").is_none() => match self.role(step) {
                Role::None => Usability::Open,
                Role::Filter | Role::Gate => Usability::Guard,
            },
            _ => Usability::Broken,
        }
    }

    pub(super) fn role(&self, step: &Step) -> Role {
        let first = self.middlewares.get(&step.key()).and_then(|group| group.first());
        first.map_or(Role::Gate, |it| it.object.role)
    }
}
