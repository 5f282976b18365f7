//! Tells the compiler which objects belong to sets that a limited token has written.
//!
//! The set has a mark of its own, because its author proves nothing later: a token can be revoked, or be in one peer's file.

use std::sync::Arc;

use pontoon_cluster::{Document, Entry, Map};
use pontoon_compile::Source;

/// Precedes an object's key in that of the entry that names its set.
pub const OWNERS: &str = ".owners/";
const LIMITED: &str = ".limited/";

/// The key of the entry that marks `set` until it is deleted.
pub fn mark_key(set: &str) -> String {
    format!("{LIMITED}{set}")
}

pub fn is_limited(entries: &Map<Arc<str>, Entry>, set: &str) -> bool {
    entries.contains_key(mark_key(set).as_str())
}

/// Updates `source` for the `changed` keys of `document`.
pub(super) fn update(source: &mut Source, document: &Document, changed: &[&str]) {
    let entries = &document.entries;
    let mut objects: Vec<&str> =
        changed.iter().filter_map(|key| key.strip_prefix(OWNERS)).collect();
    if changed.iter().any(|key| key.starts_with(LIMITED)) {
        objects.extend(entries.iter_from(OWNERS).map_while(|(key, _)| key.strip_prefix(OWNERS)));
    }
    for key in objects {
        let owner = entries.get(format!("{OWNERS}{key}").as_str());
        let is_limited =
            owner.is_some_and(|it| is_limited(entries, &String::from_utf8_lossy(&it.bytes)));
        source.set_limited(key, entries.get(key).map(|it| &*it.bytes), is_limited);
    }
}
