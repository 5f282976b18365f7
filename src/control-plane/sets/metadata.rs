//! Reads the entries that describe sets.

use std::sync::Arc;

use pontoon_cluster::{Change, ChangeKind, Entry, Map, Revision, Value};
use pontoon_control::plan::limited_sets::OWNERS;
use serde::{Deserialize, Serialize};

pub(crate) const SETS: &str = ".sets/";
pub(crate) const WRITER: &str = ".writer/";
pub(crate) const WATCHES: &str = ".watches/";
pub(crate) const VERDICTS: &str = ".verdicts/";
const NAME_BYTES_MAX: usize = 63;

/// The entries of the API's document.
pub type Entries = Map<Arc<str>, Entry>;

#[derive(Debug, thiserror::Error)]
#[error(
    "the name of a set has 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`, and begins with a letter or digit"
)]
pub struct InvalidName;

/// Who has last applied a set or rolled it back.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LastWrite {
    pub author: String,
    pub time_ms: u64,
}

pub fn check_name(name: &str) -> Result<(), InvalidName> {
    let is_valid = pontoon_config::name::is_identifier(name, NAME_BYTES_MAX);
    if is_valid { Ok(()) } else { Err(InvalidName) }
}

/// The names of all sets.
pub fn all(entries: &Entries) -> impl Iterator<Item = &str> {
    below(entries, SETS).map(|(name, _)| name)
}

/// `None` if there is no such set.
pub fn last_write(entries: &Entries, set: &str) -> Option<(Revision, LastWrite)> {
    let entry = entries.get(format!("{SETS}{set}").as_str())?;
    Some((entry.revision, serde_json::from_slice(&entry.bytes).unwrap_or_default()))
}

/// The set that owns the object `key`.
pub fn owner<'a>(entries: &'a Entries, key: &str) -> Option<&'a str> {
    let entry = entries.get(owner_key(key).as_str()).filter(|_| entries.contains_key(key))?;
    str::from_utf8(&entry.bytes).ok()
}

/// The keys of the objects that a set owns.
pub fn objects<'a>(entries: &'a Entries, set: &'a str) -> impl Iterator<Item = &'a str> {
    below(entries, OWNERS)
        .filter(move |(key, entry)| *entry.bytes == *set.as_bytes() && entries.contains_key(*key))
        .map(|(key, _)| key)
}

/// The key of the object whose owner the entry `key` names.
pub fn owned_key(key: &str) -> Option<&str> {
    key.strip_prefix(OWNERS)
}

/// Whether an entry refers to the history, and so is never restored.
pub fn is_transient(key: &str) -> bool {
    [WRITER, WATCHES, VERDICTS].iter().any(|prefix| key.starts_with(prefix))
}

/// The set that a change has applied, deleted or rolled back.
pub fn written_by(change: &Change) -> Option<&str> {
    stored_below(change, WRITER)
}

/// The revision whose watch has made this change.
pub fn reverted_by(change: &Change) -> Option<Revision> {
    stored_below(change, VERDICTS)?.rsplit('/').next()?.parse().ok().map(Revision)
}

fn stored_below<'a>(change: &'a Change, prefix: &str) -> Option<&'a str> {
    let mut stored = change.keys.iter().filter(|it| it.kind == ChangeKind::Set);
    stored.find_map(|it| it.key.strip_prefix(prefix))
}

pub(crate) fn owner_key(key: &str) -> String {
    format!("{OWNERS}{key}")
}

/// The entries whose keys begin with `prefix`, without it.
pub(crate) fn below<'a>(
    entries: &'a Entries,
    prefix: &'static str,
) -> impl Iterator<Item = (&'a str, &'a Entry)> {
    entries
        .iter_from(prefix)
        .map_while(move |(key, entry)| Some((key.strip_prefix(prefix)?, entry)))
}

pub(crate) fn encode(value: &impl Serialize) -> Value {
    serde_json::to_vec(value).expect("metadata has only text keys").into()
}
