//! From stored documents to the compiler's sources.

use std::sync::Arc;

use pontoon_cluster::{Document, Documents, is_internal};
use pontoon_compile::{Compiled, Settings, Source, Sources, compile};
use sha2::{Digest as _, Sha256};

use super::{ActivePlan, Output};
use crate::plan::limited_sets;
use crate::providers::hosts::{self, Trial, with_owned_entries};

/// The documents that hold configuration.
pub(super) fn configuration(
    documents: &Documents,
) -> impl Iterator<Item = (&String, &Arc<Document>)> {
    documents.documents.iter().filter(|(name, _)| !is_internal(name))
}

pub(super) fn same(a: &Documents, b: &Documents) -> bool {
    let (mut one, mut other) = (configuration(a), configuration(b));
    loop {
        match (one.next(), other.next()) {
            (None, None) => return true,
            (Some((name, one)), Some((other_name, other)))
                if name == other_name
                    && (Arc::ptr_eq(one, other) || one.revision == other.revision) => {}
            _ => return false,
        }
    }
}

/// Compiles `new`. `before` is the plan of `old`. Blocks.
pub(super) fn compiled(
    before: &ActivePlan,
    [old, new]: [&Documents; 2],
    engines: Option<hosts::Inputs>,
    settings: &Settings,
) -> Output {
    // Docker comes last, because the other providers decide which of its labels are valid.
    let halfway = before.hosts.applied_to(new);
    let sources = updated(&before.sources, &before.hosts.applied_to(old), &halfway);
    let trial = Trial { sources: &sources, settings, active: &before.compiled };
    let hosts = before.hosts.updated(engines, &trial);
    let sources = updated(&sources, &halfway, &hosts.applied_to(new));
    let compiled = compile(&sources, settings, &before.compiled);
    (Arc::new(sources), Arc::new(compiled), hosts)
}

/// What peers compare. Each merges Docker's objects for itself, so the replicated document stands for those.
pub(super) fn digest(compiled: &Compiled, documents: &Documents) -> String {
    let Some(docker) = documents.documents.get(hosts::PROVIDER) else {
        return compiled.digest.to_string();
    };
    let both = format!("{} {}", compiled.digest, docker.revision);
    pontoon_base::hex::lower(&Sha256::digest(both))
}

/// The sources with what has changed between two states of the documents.
pub(super) fn updated(sources: &Sources, before: &Documents, now: &Documents) -> Sources {
    let empty = Document::default();
    let mut next = Sources::new();
    for (provider, document) in configuration(now) {
        let old = before.documents.get(provider);
        let source = sources.get(provider.as_str());
        let source = match (old, source) {
            (Some(old), Some(source)) if Arc::ptr_eq(old, document) => source.clone(),
            (old, source) => {
                let old = old.map_or(&empty, |old| old);
                let nothing = Source::default();
                let source = source.map_or(&nothing, |source| source);
                let (old, new) = (with_owned_entries(old), with_owned_entries(document));
                Arc::new(changed(source, &old, &new))
            }
        };
        next.insert(provider.as_str().into(), source);
    }
    next
}

/// The `source` of the document `old`, changed into that of `new`.
fn changed(source: &Source, old: &Document, new: &Document) -> Source {
    let found = old.entries.differences(&new.entries, |a, b| a.bytes == b.bytes);
    // The document of the API also describes its sets.
    let objects = found.iter().filter(|one| !is_internal(one.key));
    let mut source =
        source.with(objects.map(|one| (&**one.key, one.new.map(|entry| &*entry.bytes))));
    let keys: Vec<&str> =
        found.iter().map(|one| &**one.key).filter(|key| is_internal(key)).collect();
    limited_sets::update(&mut source, new, &keys);
    source
}
