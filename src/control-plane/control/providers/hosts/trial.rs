//! Tells a merge about the rest of this peer's configuration. It compiles an object of a version of labels beside the active plan,
//! without effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_compile::source::{INTERNAL, qualify, split};
use pontoon_compile::validation::{Verdict, judge};
use pontoon_compile::{Compiled, Settings, Source, Sources, default_entry_points};
use pontoon_config::entry_key::entry_key;
use pontoon_dynamic::references::{kind_of, rewrite};
use pontoon_middleware::guard::{ADMITS_NOBODY, Access};
use pontoon_provider::replicas::surroundings::{EntryPoint, Surroundings};
use pontoon_provider::replicas::usability::{Step, TLS_OPTIONS, Usability};
use serde_json::{Value as Json, json};

use super::{PROVIDER, peer_of};

/// Has the objects under trial, so that those of the active plan stay as they are.
const TRIAL: &str = "trial of labels";

pub(crate) struct Trial<'a> {
    pub(crate) sources: &'a Sources,
    pub(crate) settings: &'a Settings,
    pub(crate) active: &'a Compiled,
}

impl Trial<'_> {
    pub(super) fn surroundings(&self) -> Surroundings {
        let defaults = default_entry_points(self.settings);
        let entry_points = self.settings.entry_points.iter().map(|(name, model)| EntryPoint {
            name: name.clone(),
            is_udp: model.udp,
            is_default: model.udp || defaults.contains(name),
            has_tls: model.tls.is_some(),
        });
        Surroundings {
            entry_points: entry_points.collect(),
            default_syntax: self.settings.default_syntax,
        }
    }

    /// The `http` or `tcp` routers of the other providers, without those that only get requests from a parent.
    pub(super) fn other_routers(&self, protocol: &str) -> Vec<Json> {
        let is_other = |name: &str| name != PROVIDER && name != INTERNAL && peer_of(name).is_none();
        let sources = self.sources.iter().filter(|(name, _)| is_other(name)).map(|(_, it)| it);
        if protocol == "tcp" {
            return sources.flat_map(|it| it.tcp_routers.values()).map(|it| json!(**it)).collect();
        }
        let routers = sources.flat_map(|it| it.routers.values());
        routers.filter(|it| it.parent_refs.is_empty()).map(|it| json!(**it)).collect()
    }

    pub(super) fn examine(&self, step: &Step, objects: &BTreeMap<String, Json>) -> Usability {
        let mut source = Source::default();
        for (key, mut object) in objects.clone() {
            rewrite(kind_of(&key), &mut object, |it| {
                let (name, provider) = split(it.name);
                (provider == PROVIDER).then(|| name.to_owned())
            });
            source = source.with([(key.as_str(), Some(object.to_string().as_bytes()))]);
        }
        let mut sources = self.sources.clone();
        sources.insert(TRIAL.into(), Arc::new(source));
        let qualified = qualify(&step.name, TRIAL);
        let (name, provider) = split(&qualified);
        let key = entry_key(&step.kind, name);
        let has_options = sources.get(provider).is_some_and(|it| it.tls_options.contains_key(name));
        match step.kind.as_str() {
            TLS_OPTIONS if step.name == "default" => Usability::Open,
            TLS_OPTIONS if !has_options => Usability::Broken,
            _ if !works(&judge(&sources, self.settings, self.active, provider, &[&key])) => {
                Usability::Broken
            }
            "http/middlewares" if !self.is_guard(&sources, qualified.clone()) => Usability::Open,
            _ => Usability::Guard,
        }
    }

    /// A chain counts by its parts.
    fn is_guard(&self, sources: &Sources, middleware: String) -> bool {
        let (mut open, mut seen) = (vec![middleware], BTreeSet::new());
        while let Some(qualified) = open.pop() {
            let (name, provider) = split(&qualified);
            let Some(options) = sources.get(provider).and_then(|it| it.middlewares.get(name))
            else {
                return true;
            };
            if let Some(chain) = &options.chain {
                let parts = chain.middlewares.iter().map(|it| qualify(it, provider));
                open.extend(parts.filter(|it| seen.insert(it.clone())));
            } else if options.access(&self.settings.plugins) != Access::Open {
                return true;
            }
        }
        false
    }
}

fn works(verdict: &Verdict) -> bool {
    verdict.faults.is_empty() && !verdict.warnings.iter().any(|it| it.contains(ADMITS_NOBODY))
}
