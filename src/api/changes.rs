//! The diff of a write: each object before and after it, without its secrets.

use bytes::Bytes;
use pontoon_cluster::{Change, ChangeKind, MEMBERS, PEOPLE, SERVER_STATES, is_internal};
use pontoon_http::url::without_secrets;
use serde_json::{Value, json};

use super::document::{Difference, Stored, path_of};
use super::mask::{Masker, shape_of};

/// Most bytes of objects that are told; of others only what happened to them.
const BYTES_MAX: usize = 1 << 20;

/// The path of an entry of the document `provider`.
pub(super) fn path_in(provider: &str, key: &str) -> String {
    match (provider, key.split_once(' ')) {
        (SERVER_STATES, Some((server, service))) => {
            format!("state.servers.{service} {}", without_secrets(server))
        }
        (MEMBERS, _) => format!("state.members.{key}"),
        _ => path_of(key),
    }
}

/// Changes as they are told, within their limit.
#[derive(Default)]
pub(super) struct Changes {
    told: Vec<Value>,
    bytes: usize,
}

impl Changes {
    /// What a write would change of `stored`.
    pub(super) fn of_write(stored: &Stored, difference: &Difference) -> Value {
        let mut changes = Self::default();
        let before = |key: &str| stored.get(key).map(|entry| entry.bytes.to_bytes());
        for (key, after) in &difference.set {
            changes.add(PEOPLE, key, before(key), Some(after.clone()));
        }
        for key in &difference.deleted {
            changes.add(PEOPLE, key, before(key), None);
        }
        changes.told.into()
    }

    /// What a change has changed; `after` is what there was once it was done.
    pub(super) fn of_change(change: &Change, after: &Stored) -> Value {
        let mut changes = Self::default();
        for one in &change.keys {
            let before = one.previous.as_ref().map(|entry| entry.bytes.to_bytes());
            let after = after.get(&*one.key).filter(|_| matches!(one.kind, ChangeKind::Set));
            changes.add(
                &change.provider,
                &one.key,
                before,
                after.map(|entry| entry.bytes.to_bytes()),
            );
        }
        changes.told.into()
    }

    fn add(&mut self, provider: &str, key: &str, before: Option<Bytes>, after: Option<Bytes>) {
        let change = match (&before, &after) {
            (None, _) => "created",
            (Some(_), Some(_)) => "changed",
            (Some(_), None) => "deleted",
        };
        let mut told = json!({ "path": path_in(provider, key), "change": change });
        let size = before.as_ref().map_or(0, Bytes::len) + after.as_ref().map_or(0, Bytes::len);
        let fits = self.bytes + size <= BYTES_MAX;
        if let Some(fields) = told.as_object_mut() {
            if fits {
                self.bytes += size;
                let [before, after] =
                    [before, after].map(|bytes| serde_json::from_slice::<Value>(&bytes?).ok());
                // The internal documents that have a history hold no secrets.
                let redact = |object| {
                    if is_internal(provider) {
                        object
                    } else {
                        Masker::default().redact(shape_of(key), object)
                    }
                };
                let shown = [&before, &after].map(|object| object.clone().map(redact));
                let mut hidden = Vec::new();
                if let (Some(before), Some(after), [Some(old), Some(new)]) =
                    (&before, &after, &shown)
                {
                    find_hidden(&mut Vec::new(), [before, after, old, new], &mut hidden);
                }
                if !hidden.is_empty() {
                    fields.insert("hiddenChanges".to_owned(), hidden.into());
                }
                let objects = ["before", "after"].into_iter().zip(shown);
                fields
                    .extend(objects.filter_map(|(name, object)| Some((name.to_owned(), object?))));
            } else {
                fields.insert("omitted".to_owned(), true.into());
            }
        }
        self.told.push(told);
    }
}

/// Lists where two objects differ although they look the same when redacted, such as `basicAuth.users`.
fn find_hidden<'a>(path: &mut Vec<&'a str>, versions: [&'a Value; 4], found: &mut Vec<String>) {
    let [before, after, shown_before, shown_after] = versions;
    if let Value::Object(members) = shown_before {
        for name in members.keys() {
            path.push(name);
            find_hidden(path, versions.map(|one| one.get(name).unwrap_or(&Value::Null)), found);
            path.pop();
        }
    } else if before != after && shown_before == shown_after {
        found.push(path.join("."));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_too_much_is_left_out() {
        let mut changes = Changes::default();
        let large = Bytes::from(format!("\"{}\"", "x".repeat(BYTES_MAX - 10)));
        changes.add(PEOPLE, "http/routers/a", None, Some(large.clone()));
        changes.add(PEOPLE, "http/routers/b", Some(large), None);
        changes.add(PEOPLE, "http/routers/c", None, Some(Bytes::from_static(b"{}")));
        let told: Vec<_> = changes.told.iter().map(|one| one["omitted"] == true).collect();
        assert_eq!(told, [false, true, false]);
        assert_eq!(changes.told[1]["change"], "deleted");
        assert_eq!(
            changes.told[2],
            json!({"path": "http.routers.c", "change": "created", "after": {}})
        );
    }
}
