//! Status lists that several controllers share. Each changes only its own entries.

use serde_json::Value;

/// Such a list.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct List {
    pub name: &'static str,
    /// The field that identifies an entry's subject.
    pub place: &'static str,
    /// The `controllerName` of our entries. Another installation may have the same.
    pub(crate) controller: &'static str,
    /// The API takes no more entries.
    pub(crate) most: usize,
}

impl List {
    pub(super) fn has_our_name(&self, entry: &Value) -> bool {
        entry["controllerName"] == self.controller
    }

    /// Replaces our entries with `desired`, and removes ours for the subjects in `gone`. All others keep their positions, so
    /// that two controllers do not keep overwriting each other.
    pub(super) fn merged(&self, known: &[Value], desired: &[Value], gone: &[Value]) -> Vec<Value> {
        let mut rest: Vec<&Value> = desired.iter().collect();
        let mut merged = Vec::with_capacity(known.len() + desired.len());
        for entry in known {
            let place = &entry[self.place];
            let has_same_subject = |desired: &Value| desired[self.place] == *place;
            if !self.has_our_name(entry) {
                merged.push(entry.clone());
            } else if let Some(at) = rest.iter().position(|desired| has_same_subject(desired)) {
                merged.push(rest.remove(at).clone());
            } else if !gone.contains(place) && !desired.iter().any(has_same_subject) {
                merged.push(entry.clone());
            }
        }
        merged.extend(rest.into_iter().cloned());
        merged.truncate(self.most);
        merged
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `NAME:PLACE:TEXT`, an entry each.
    fn entries(texts: &[&str]) -> Vec<Value> {
        let entries = texts.iter().map(|text| {
            let parts: Vec<&str> = text.split(':').collect();
            json!({"controllerName": parts[0], "ref": parts[1], "says": parts[2]})
        });
        entries.collect()
    }

    #[test]
    fn others_keep_their_entries_and_their_places() {
        let list = List { name: "l", place: "ref", controller: "we", most: 4 };
        for (known, desired, gone, merged) in [
            (&["we:a:1", "it:a:1"][..], &["we:a:2"][..], &[][..], &["we:a:2", "it:a:1"][..]),
            (&["it:a:1"], &["we:a:2"], &[], &["it:a:1", "we:a:2"]),
            // Another installation with our name.
            (&["we:b:1", "we:a:1"], &["we:a:2"], &[], &["we:b:1", "we:a:2"]),
            (&["we:b:1", "we:a:1"], &["we:a:2"], &["b"], &["we:a:2"]),
            (&["we:a:1", "we:a:3"], &["we:a:2"], &[], &["we:a:2"]),
            (
                &["it:a:1", "it:b:1", "it:c:1"],
                &["we:a:2", "we:b:2"],
                &[],
                &["it:a:1", "it:b:1", "it:c:1", "we:a:2"],
            ),
        ] {
            let gone: Vec<Value> = gone.iter().map(|place| json!(place)).collect();
            let found = list.merged(&entries(known), &entries(desired), &gone);
            assert_eq!(found, entries(merged), "{known:?} {desired:?}");
        }
    }
}
