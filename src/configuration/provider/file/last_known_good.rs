//! Falls back to the configuration that was active when this peer started, for files that it cannot read.
//!
//! Otherwise a new leader with a broken file would remove that file's routes from all peers.

use std::collections::BTreeSet;
use std::sync::Arc;

use pontoon_state::{Document, Entry, Map, Value};

use super::known::{CERTIFICATES, certificate_key, is_usable};
use crate::Entries;

/// Objects of the document that was active then.
pub(super) struct StandIn {
    /// Excludes the entries that have since been deleted from this peer's files.
    active: Map<Arc<str>, Entry>,
    /// The entries from the last scan of the files.
    parsed: Entries,
    /// The result of merging both.
    all: Entries,
}

impl StandIn {
    pub(super) fn new(document: &Document) -> Self {
        let active = document.entries.clone();
        Self { active, parsed: Entries::new(), all: Entries::new() }
    }

    /// Returns the files' entries completed with active ones, and the number of the latter. `partly` means that some files are
    /// unusable. `unread` lists the unreadable files that objects reference.
    pub(super) fn complete(
        &mut self,
        parsed: &Entries,
        partly: bool,
        unread: &[String],
    ) -> (Entries, usize) {
        self.forget_deleted(parsed);
        let named = self.active.iter().filter(|(key, _)| !key.starts_with(CERTIFICATES));
        let named = named.filter(|(key, entry)| match parsed.get(&***key) {
            None => partly,
            Some(bytes) => *bytes != entry.bytes && !is_usable(bytes, unread),
        });
        let mut kept: Vec<(Arc<str>, Value)> =
            named.map(|(key, entry)| (key.clone(), entry.bytes.clone())).collect();
        kept.extend(self.certificates(parsed, partly, unread));
        let count = kept.len();
        let mut all = parsed.clone();
        for (key, bytes) in kept {
            all.insert(key, bytes);
        }
        if all != self.all {
            self.all = all;
        }
        (self.all.clone(), count)
    }

    /// An object that a file has held and holds no more was deleted.
    fn forget_deleted(&mut self, parsed: &Entries) {
        let still: BTreeSet<&[u8]> = certificates(parsed).map(|(_, bytes)| &**bytes).collect();
        let mut deleted: BTreeSet<&[u8]> = BTreeSet::new();
        for one in self.parsed.differences(parsed, PartialEq::eq) {
            match one.old {
                Some(bytes) if one.key.starts_with(CERTIFICATES) => {
                    if !still.contains(&**bytes) {
                        deleted.insert(bytes);
                    }
                }
                Some(_) if one.new.is_none() => drop(self.active.remove(&**one.key)),
                Some(_) | None => {}
            }
        }
        if !deleted.is_empty() {
            let kept = self.active.iter().filter(|(key, entry)| {
                !key.starts_with(CERTIFICATES) || !deleted.contains(&*entry.bytes)
            });
            self.active = kept.map(|(key, entry)| (key.clone(), entry.clone())).collect();
        }
        self.parsed = parsed.clone();
    }

    /// Certificates have no names, so the active ones that no file defines replace the unusable ones as a group.
    fn certificates(
        &self,
        parsed: &Entries,
        partly: bool,
        unread: &[String],
    ) -> Vec<(Arc<str>, Value)> {
        let active = || {
            let all = self.active.iter().filter(|(key, _)| key.starts_with(CERTIFICATES));
            all.map(|(_, entry)| &entry.bytes)
        };
        let known: BTreeSet<&[u8]> = active().map(|bytes| &**bytes).collect();
        let ours: BTreeSet<&[u8]> = certificates(parsed).map(|(_, bytes)| &**bytes).collect();
        let unusable = certificates(parsed)
            .filter(|(_, bytes)| !known.contains(&***bytes) && !is_usable(bytes, unread));
        let unusable: Vec<Arc<str>> = unusable.map(|(key, _)| key.clone()).collect();
        if !partly && unusable.is_empty() {
            return Vec::new();
        }
        let behind = (certificates(parsed).count()..).map(|number| certificate_key(number).into());
        let places = unusable.into_iter().chain(behind);
        let left = active().filter(|bytes| !ours.contains(&***bytes));
        left.zip(places).map(|(bytes, key)| (key, bytes.clone())).collect()
    }
}

fn certificates(entries: &Entries) -> impl Iterator<Item = (&Arc<str>, &Value)> {
    entries.iter().filter(|(key, _)| key.starts_with(CERTIFICATES))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(all: &[(&str, &str)]) -> Entries {
        all.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
    }

    fn stand_in(all: &[(&str, &str)]) -> StandIn {
        let entry = |(key, bytes): &(&str, &str)| {
            ((*key).into(), Entry { revision: Default::default(), bytes: (*bytes).into() })
        };
        let entries = all.iter().map(entry).collect();
        StandIn::new(&Document { revision: Default::default(), entries })
    }

    #[test]
    fn what_a_file_has_held_is_deleted_with_it_and_the_rest_once_all_files_are_read() {
        let mut stand_in = stand_in(&[("a", "1"), ("b", "1"), ("c", "1")]);
        let parsed = entries(&[("a", "2"), ("b", "1")]);
        let (all, kept) = stand_in.complete(&parsed, true, &[]);
        assert_eq!((all, kept), (entries(&[("a", "2"), ("b", "1"), ("c", "1")]), 1));
        let parsed = entries(&[("a", "2")]);
        let (all, kept) = stand_in.complete(&parsed, true, &[]);
        assert_eq!((&all, kept), (&entries(&[("a", "2"), ("c", "1")]), 1));
        let (again, _) = stand_in.complete(&parsed, true, &[]);
        assert!(again.is_copy_of(&all), "nothing new is to be published");
        assert_eq!(stand_in.complete(&parsed, false, &[]), (parsed, 0));
    }

    #[test]
    fn an_object_whose_files_cannot_be_read_stays_as_it_is_in_force() {
        let mut stand_in = stand_in(&[("a", r#"{"usersFile":"ann:x\n"}"#), ("b", "1")]);
        let unread = ["users".to_owned()];
        let parsed =
            entries(&[("a", r#"{"usersFile":"users"}"#), ("c", r#"{"usersFile":"users"}"#)]);
        let (all, kept) = stand_in.complete(&parsed, false, &unread);
        assert_eq!((all.len(), kept), (2, 1), "the file was read, so that `b` was deleted");
        assert_eq!(&*all["a"], br#"{"usersFile":"ann:x\n"}"#);
        assert_eq!(&*all["c"], br#"{"usersFile":"users"}"#, "it is new, and has a mistake");
    }

    #[test]
    fn certificates_in_force_take_the_place_of_those_that_cannot_be_used() {
        let key = |number: usize| certificate_key(number);
        let (zero, one, two) = (key(0), key(1), key(2));
        let active = [(zero.as_str(), r#""first""#), (&one, r#""second""#), (&two, r#""third""#)];
        let unread = ["k.pem".to_owned()];
        let parsed = entries(&[(&zero, r#""third""#), (&one, r#""k.pem""#)]);
        let (all, kept) = stand_in(&active).complete(&parsed, false, &unread);
        let expected = [(zero.as_str(), r#""third""#), (&one, r#""first""#), (&two, r#""second""#)];
        assert_eq!((all, kept), (entries(&expected), 2));
        let parsed = entries(&[(&zero, r#""third""#)]);
        assert_eq!(stand_in(&active).complete(&parsed, false, &[]), (parsed, 0));
    }
}
