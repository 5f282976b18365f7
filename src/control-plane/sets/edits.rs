//! What applying, deleting and rolling back do to the document. These are pure functions; the caller proposes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_cluster::{Change, Document, Value, is_internal};
use pontoon_control::plan::limited_sets::{is_limited, mark_key};

use crate::metadata::{SETS, VERDICTS, WATCHES, WRITER, below, encode, owner_key};
use crate::{Entries, LastWrite, last_write, objects, owned_key, owner, watch, written_by};

const CERTIFICATES: &str = "tls/certificates/";

/// The new content of entries; `None` deletes one.
pub type Edits = BTreeMap<String, Option<Value>>;

/// An object that a set needs, but does not own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub key: String,
    /// `None`: it belongs to no set.
    pub owner: Option<String>,
}

/// The key of an object of `set`. Certificates have only numbers in a document, which would collide between sets.
pub fn key_in(set: &str, key: &str) -> String {
    match key.strip_prefix(CERTIFICATES) {
        Some(number) => format!("{CERTIFICATES}{set}.{number}"),
        None => key.to_owned(),
    }
}

/// Makes `wanted` the objects of `set`.
pub fn apply(
    entries: &Entries,
    set: &str,
    wanted: &BTreeMap<String, Value>,
    takes_over: bool,
) -> Result<Edits, Vec<Conflict>> {
    let mut edits = Edits::new();
    if takes_over {
        // An unowned copy of a certificate would outlive its renewal in the set.
        for (name, entry) in below(entries, CERTIFICATES) {
            let key = format!("{CERTIFICATES}{name}");
            if owner(entries, &key).is_none() && wanted.values().any(|it| *it == entry.bytes) {
                edits.insert(key, None);
            }
        }
    } else {
        check_owners(entries, set, wanted.keys().map(String::as_str))?;
    }
    for key in objects(entries, set) {
        edits.extend([(key.to_owned(), None), (owner_key(key), None)]);
    }
    for (key, value) in wanted {
        edits.extend([(key.clone(), Some(value.clone())), (owner_key(key), Some(set.into()))]);
    }
    Ok(effective(entries, edits))
}

/// Deletes a set with its objects and watches.
pub fn delete(document: &Document, set: &str) -> Edits {
    let entries = &document.entries;
    let owned = objects(entries, set).flat_map(|key| [key.to_owned(), owner_key(key)]);
    let watches = [WATCHES, VERDICTS].into_iter().flat_map(|prefix| keys_of(entries, prefix, set));
    let mark = is_limited(entries, set).then(|| mark_key(set));
    let mut edits = owned.chain(watches).chain(mark).map(|key| (key, None)).collect();
    sign(document, set, None, &mut edits);
    edits
}

/// Marks `set` as that of a limited token, unless it is already.
pub fn limit(entries: &Entries, set: &str, edits: &mut Edits) {
    if !is_limited(entries, set) {
        edits.insert(mark_key(set), Some(encode(&true)));
    }
}

/// Records a write of `set` in its `edits`, and drops the reports of its earlier watches. Without edits, only those that are
/// listed as problems are dropped: the files agree with the cluster again.
pub fn record(document: &Document, set: &str, write: &LastWrite, edits: &mut Edits) {
    let entries = &document.entries;
    let has_problem =
        watch::reports(entries).iter().any(|it| it.set == set && it.state.has_failed());
    if !edits.is_empty() || has_problem {
        edits.extend(keys_of(entries, VERDICTS, set).map(|key| (key, None)));
        sign(document, set, Some(write), edits);
    }
}

/// Marks `edits` as a write of `set`. Without `write`, the set ends.
pub(crate) fn sign(document: &Document, set: &str, write: Option<&LastWrite>, edits: &mut Edits) {
    edits.extend(
        below(&document.entries, WRITER).map(|(last, _)| (format!("{WRITER}{last}"), None)),
    );
    edits.insert(format!("{WRITER}{set}"), Some(encode(&document.revision)));
    edits.insert(format!("{SETS}{set}"), write.map(encode));
}

/// Ends the ownership of objects that are deleted or created outside their set.
pub fn release<'a>(entries: &Entries, keys: impl Iterator<Item = &'a String>) -> Edits {
    effective(entries, keys.map(|key| (owner_key(key), None)).collect())
}

/// Restores `set` as it was in `then`. An object that it has taken over in the `later` changes returns to its former owner.
pub fn restore_set(
    entries: &Entries,
    then: &Entries,
    later: &[Arc<Change>],
    set: &str,
) -> Result<Edits, Vec<Conflict>> {
    check_owners(entries, set, objects(then, set))?;
    let mut edits = Edits::new();
    let mut state = entries.clone();
    let mut gained: BTreeSet<&str> = objects(entries, set).collect();
    for change in later.iter().rev() {
        for changed in &change.keys {
            match &changed.previous {
                Some(entry) => state.insert(changed.key.clone(), entry.clone()),
                None => state.remove(&*changed.key),
            };
        }
        for key in change.keys.iter().filter_map(|it| owned_key(&it.key)) {
            if gained.remove(key) {
                copy(&state, entries, key, &mut edits);
            }
        }
    }
    for key in objects(then, set) {
        copy(then, then, key, &mut edits);
    }
    if is_limited(then, set) {
        limit(entries, set, &mut edits);
    }
    Ok(effective(entries, edits))
}

/// Restores the objects of `then`, except those that a set has written in the `later` changes.
pub fn restore_unless_applied(entries: &Entries, then: &Entries, later: &[Arc<Change>]) -> Edits {
    let applied = later.iter().filter(|change| written_by(change).is_some());
    let kept: BTreeSet<&str> = applied.flat_map(|change| touched_objects(change)).collect();
    let mut edits = Edits::new();
    for key in later.iter().flat_map(|change| touched_objects(change)) {
        if !kept.contains(key) {
            copy(then, entries, key, &mut edits);
        }
    }
    effective(entries, edits)
}

/// Restores all objects and sets of `then`.
pub fn restore_all(entries: &Entries, then: &Entries) -> Edits {
    let differences = entries.differences(then, |old, new| old.bytes == new.bytes).into_iter();
    let restored = differences.filter(|it| !crate::is_transient(it.key));
    let mut edits: Edits =
        restored.map(|it| (it.key.to_string(), it.new.map(|entry| entry.bytes.clone()))).collect();
    for set in crate::all(entries).filter(|set| last_write(then, set).is_none()) {
        let watches = [WATCHES, VERDICTS].into_iter().flat_map(|it| keys_of(entries, it, set));
        edits.extend(watches.map(|key| (key, None)));
    }
    edits
}

/// The keys of the objects whose content or owner a change has changed. One may occur twice.
pub(crate) fn touched_objects(change: &Change) -> impl Iterator<Item = &str> {
    let keys = change.keys.iter().map(|it| owned_key(&it.key).unwrap_or(&it.key));
    keys.filter(|key| !is_internal(key))
}

/// Restores an object from `source`, with its owner if that set exists in `sets`.
fn copy(source: &Entries, sets: &Entries, key: &str, edits: &mut Edits) {
    let owner = owner(source, key).filter(|set| last_write(sets, set).is_some());
    edits.insert(key.to_owned(), source.get(key).map(|entry| entry.bytes.clone()));
    edits.insert(owner_key(key), owner.map(Value::from));
}

fn check_owners<'a>(
    entries: &Entries,
    set: &str,
    keys: impl Iterator<Item = &'a str>,
) -> Result<(), Vec<Conflict>> {
    let conflicts: Vec<Conflict> = keys
        .filter(|key| entries.contains_key(*key) && owner(entries, key) != Some(set))
        .map(|key| Conflict { key: key.to_owned(), owner: owner(entries, key).map(str::to_owned) })
        .collect();
    if conflicts.is_empty() { Ok(()) } else { Err(conflicts) }
}

fn keys_of(entries: &Entries, prefix: &'static str, set: &str) -> impl Iterator<Item = String> {
    below(entries, prefix)
        .filter(move |(rest, _)| rest.split('/').next() == Some(set))
        .map(move |(rest, _)| format!("{prefix}{rest}"))
}

/// The edits that change something.
fn effective(entries: &Entries, mut edits: Edits) -> Edits {
    edits.retain(|key, value| entries.get(key.as_str()).map(|it| &it.bytes) != value.as_ref());
    edits
}
