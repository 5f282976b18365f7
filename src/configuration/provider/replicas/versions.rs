//! Chooses among the versions that several hosts have of one router or service.
//!
//! The peer's own version wins while it works. Of the others it takes only the valid guards that they add, so that a mistake
//! on one host stays there. With `localFirst` it takes none.

use std::cmp::Reverse;

use serde_json::{Value as Json, json};

use super::members::Definition;
use super::replica::{Role, lookup};
use super::usability::{Step, TLS_OPTIONS, Usability};
use super::{Host, Merge};

/// A router or service as one host alone would serve it.
#[derive(Clone)]
pub(super) struct Version<'a> {
    /// The final key.
    pub(super) key: String,
    pub(super) shape: Json,
    /// The best-ranked definition of that host.
    pub(super) lead: Definition<'a>,
}

impl Version<'_> {
    pub(super) fn is_of(&self, host: &Host) -> bool {
        self.lead.host.name == host.name
    }
}

impl<'a> Merge<'a> {
    /// The version to serve, with the guards that the others add. That of `preferred` wins if it works.
    pub(super) fn choose(
        &mut self,
        key: &str,
        group: &[Definition<'a>],
        preferred: &str,
    ) -> Option<Version<'a>> {
        let mut versions = Vec::<Version<'a>>::new();
        for &lead in group {
            if !versions.iter().any(|it| it.is_of(lead.host)) {
                let own = group.iter().copied().filter(|it| it.host.name == lead.host.name);
                let shape = self.reconcile(key, &own.collect::<Vec<_>>());
                if self.chain(key, &shape).iter().any(|it| self.vanished.contains(&it.key())) {
                    self.notes.vanished.insert(lead.container());
                }
                versions.push(Version { key: key.to_owned(), shape, lead });
            }
        }
        let votes =
            |version: &Version<'_>| versions.iter().filter(|it| it.shape == version.shape).count();
        let differs = votes(versions.first()?) < versions.len();
        let own = versions.iter().find(|it| it.lead.host.name == preferred);
        let allowed = versions.iter().filter(|it| {
            !differs || own.is_none_or(|own| !own.lead.is_live() || self.may_stand_in(it, own))
        });
        let best = allowed.min_by_key(|it| {
            let works = it.lead.replica.serves && (!differs || self.is_valid(it));
            Reverse((it.lead.is_live(), works, it.lead.host.name == preferred, votes(it)))
        });
        let mut chosen = best?.clone();
        for other in versions.iter().filter(|_| differs) {
            self.note_difference(key, other);
            self.adopt(&mut chosen, other);
        }
        Some(chosen)
    }

    pub(super) fn note_difference(&mut self, key: &str, version: &Version<'_>) {
        let host = version.lead.host.name.clone();
        self.differing.entry(key.to_owned()).or_default().insert(host);
        if let Some(mistake) = self.mistake(version) {
            self.invalid.insert(format!("{} ({mistake})", version.lead.container()));
        }
    }

    /// Whether `other` has the valid guards of `own`. Unreadable labels may have lost the definition of a valid one.
    pub(super) fn may_stand_in(&self, other: &Version<'_>, own: &Version<'_>) -> bool {
        self.lacking(&own.key, &other.shape, &own.shape).iter().all(|step| {
            self.usability(step) == Usability::Broken
                && !self.vanished.contains(&step.key())
                && !own.lead.object.is_invalid
        })
    }

    /// The guards that `other` adds to `base`. One that it changes is not added: no request has two passwords.
    pub(super) fn added_guards(&self, base: &Version<'_>, other: &Version<'_>) -> Vec<Step> {
        if self.context.is_local_first() {
            return Vec::new();
        }
        let has_missed_deploy =
            !other.lead.is_live() && other.lead.replica.created < base.lead.replica.created;
        if has_missed_deploy || !other.lead.replica.serves || !self.is_valid(other) {
            return Vec::new();
        }
        // The name that a filter has in the labels.
        let filter = |step: &Step| {
            let first = self.middlewares.get(&step.key())?.first()?;
            (first.object.role == Role::Filter).then_some(first.key)
        };
        let dropped = self.lacking(&base.key, &other.shape, &base.shape);
        let mut added = self.lacking(&base.key, &base.shape, &other.shape);
        added.retain(|step| match filter(step) {
            None => dropped.iter().all(|it| filter(it).is_some()),
            name => dropped.iter().all(|it| filter(it) != name),
        });
        added
    }

    /// Gives `base` the guards that `other` adds, each behind the middleware that it follows there.
    pub(super) fn adopt(&mut self, base: &mut Version<'_>, other: &Version<'_>) {
        self.note_guards(base, &self.added_guards(other, base));
        let added = self.added_guards(base, other);
        self.note_guards(other, &added);
        if let Some(tls) = base.shape.get_mut("tls").and_then(Json::as_object_mut) {
            // The leader orders certificates by its own plan.
            if let Some(resolver) = lookup(&other.shape, "/tls/certResolver") {
                tls.entry("certResolver").or_insert_with(|| resolver.clone());
            }
            let options = added.iter().filter(|it| it.kind == TLS_OPTIONS);
            tls.extend(options.map(|it| ("options".to_owned(), json!(it.name))));
        }
        if added.iter().all(|it| it.kind == TLS_OPTIONS) {
            return;
        }
        let (mut steps, mut position) = (self.chain(&base.key, &base.shape), 0);
        for step in self.chain(&other.key, &other.shape) {
            if let Some(common) = steps.iter().position(|it| *it == step) {
                position = common + 1;
            } else if added.contains(&step) {
                steps.insert(position, step);
                position += 1;
            }
        }
        set(&mut base.shape, "middlewares", steps.into_iter().map(|it| it.name).collect());
    }

    pub(super) fn note_guards(&mut self, author: &Version<'_>, added: &[Step]) {
        let Definition { key, host, .. } = author.lead;
        // `author` may have adopted guards of a third host.
        let written = self.steps(key, &self.linked(author.lead));
        let added = added.iter().filter(|it| written.contains(it));
        let lines = added.map(|it| format!("`{}` of {key} on {}", it.name, host.name));
        self.notes.shared_guards.extend(lines);
    }
}

pub(super) fn set(shape: &mut Json, option: &str, value: Json) {
    if let Some(options) = shape.as_object_mut() {
        options.insert(option.to_owned(), value);
    }
}
