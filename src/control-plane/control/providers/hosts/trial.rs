//! Gives the Docker merge access to the rest of this peer's configuration: its entry points, the routers of other
//! providers, and the compiler.
//!
//! When containers have different labels for one object, the merge must know which versions work, and which middlewares
//! are *guards* (can reject a request). A *trial* finds that out by compiling the object beside the active plan,
//! without affecting it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_compile::source::{INTERNAL, qualify, split};
use pontoon_compile::validation::{Verdict, validate};
use pontoon_compile::{Compiled, Settings, Source, Sources, default_entry_points};
use pontoon_config::entry_key::entry_key;
use pontoon_dynamic::references::{kind_of, rewrite};
use pontoon_middleware::guard::{ADMITS_NOBODY, Access};
use pontoon_provider::replicas::surroundings::{EntryPoint, RoutingSettings};
use pontoon_provider::replicas::usability::{ObjectRef, TLS_OPTIONS, Usability};
use serde_json::{Value as Json, json};

use super::{PROVIDER, is_merged_document};

/// The name of a temporary provider that holds the objects under trial, so that those of the active plan stay as they
/// are.
const TRIAL: &str = "trial of labels";

pub(crate) struct Trial<'a> {
    pub(crate) sources: &'a Sources,
    pub(crate) settings: &'a Settings,
    pub(crate) active: &'a Compiled,
}

impl Trial<'_> {
    /// Returns the parts of the startup configuration that the merge depends on.
    pub(super) fn routing_settings(&self) -> RoutingSettings {
        let defaults = default_entry_points(self.settings);
        let entry_points = self.settings.entry_points.iter().map(|(name, model)| EntryPoint {
            name: name.clone(),
            is_udp: model.udp,
            is_default: model.udp || defaults.contains(name),
            has_tls: model.tls.is_some(),
        });
        RoutingSettings {
            entry_points: entry_points.collect(),
            default_syntax: self.settings.default_syntax,
        }
    }

    /// Returns the `http` or `tcp` routers of the other providers, without those that only get requests from a parent
    /// router.
    pub(super) fn other_routers(&self, protocol: &str) -> Vec<Json> {
        let is_other = |name: &str| name != INTERNAL && !is_merged_document(name);
        let sources =
            self.sources.iter().filter(|(name, _)| is_other(name)).map(|(_, source)| source);
        if protocol == "tcp" {
            return sources
                .flat_map(|source| source.tcp_routers.values())
                .map(|router| json!(**router))
                .collect();
        }
        let routers = sources.flat_map(|source| source.routers.values());
        routers
            .filter(|router| router.parent_refs.is_empty())
            .map(|router| json!(**router))
            .collect()
    }

    /// Compiles the object that `step` names, and classifies it. `objects` has the Docker objects that it needs.
    pub(super) fn examine(&self, step: &ObjectRef, objects: &BTreeMap<String, Json>) -> Usability {
        // Put the objects into the temporary provider. References to `NAME@docker` lose their suffix, so that they stay
        // in it.
        let mut source = Source::default();
        for (key, mut object) in objects.clone() {
            rewrite(kind_of(&key), &mut object, |reference| {
                let (name, provider) = split(reference.name);
                (provider == PROVIDER).then(|| name.to_owned())
            });
            source = source.with([(key.as_str(), Some(object.to_string().as_bytes()))]);
        }
        let mut sources = self.sources.clone();
        sources.insert(TRIAL.into(), Arc::new(source));

        let qualified = qualify(&step.name, TRIAL);
        let (name, provider) = split(&qualified);
        let key = entry_key(&step.kind, name);
        let has_options =
            sources.get(provider).is_some_and(|source| source.tls_options.contains_key(name));
        match step.kind.as_str() {
            TLS_OPTIONS if step.name == "default" => Usability::Open,
            TLS_OPTIONS if !has_options => Usability::Broken,
            _ if !works(&validate(&sources, self.settings, self.active, provider, &[&key])) => {
                Usability::Broken
            }
            "http/middlewares" if !self.is_guard(&sources, qualified.clone()) => Usability::Open,
            _ => Usability::Guard,
        }
    }

    /// Whether `middleware` may reject requests. A chain may if any of its parts may, and an unknown middleware is
    /// assumed to.
    fn is_guard(&self, sources: &Sources, middleware: String) -> bool {
        let mut pending = vec![middleware];
        let mut seen = BTreeSet::new();
        while let Some(qualified) = pending.pop() {
            let (name, provider) = split(&qualified);
            let Some(options) =
                sources.get(provider).and_then(|source| source.middlewares.get(name))
            else {
                return true;
            };
            if let Some(chain) = &options.chain {
                let parts = chain.middlewares.iter().map(|part| qualify(part, provider));
                pending.extend(parts.filter(|part| seen.insert(part.clone())));
            } else if options.access(&self.settings.plugins) != Access::Open {
                return true;
            }
        }
        false
    }
}

/// Whether the compiler has found no error, and no guard that rejects every request.
fn works(verdict: &Verdict) -> bool {
    verdict.faults.is_empty()
        && !verdict.warnings.iter().any(|warning| warning.contains(ADMITS_NOBODY))
}
