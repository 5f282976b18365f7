//! From stored documents to the compiler's sources.

use std::sync::Arc;

use pontoon_cluster::{Document, Documents, is_internal};
use pontoon_compile::{Source, Sources};

use crate::providers::hosts::with_owned_entries;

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
                Arc::new(source.with(changes(&old, &new)))
            }
        };
        next.insert(provider.as_str().into(), source);
    }
    next
}

/// Entries that differ: key, and what it holds now.
fn changes<'a>(old: &'a Document, new: &'a Document) -> Vec<(&'a str, Option<&'a [u8]>)> {
    let found = old.entries.differences(&new.entries, |a, b| a.bytes == b.bytes);
    // The document of the API also describes its sets.
    let objects = found.into_iter().filter(|one| !is_internal(one.key));
    objects.map(|one| (&**one.key, one.new.map(|entry| &*entry.bytes))).collect()
}
