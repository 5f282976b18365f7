//! Decides what to publish when some objects of a configuration are invalid.
//!
//! An invalid object keeps its last valid version. Changed objects that depend on it keep theirs too, or are disabled if they
//! have none, so that no combination is served that was never configured. An object that has never been valid is published with
//! its error, so that its users are not served without it.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use pontoon_dynamic::{Configuration, mistake, references};
use serde_json::Value;

/// The entries to publish, and a message for each object that was held back or disabled.
pub(super) struct Settled {
    pub(super) entries: BTreeMap<String, Vec<u8>>,
    pub(super) messages: Vec<String>,
}

/// The entries to publish for `provider`'s `configuration`. `before` returns an object's last published version.
pub(super) fn settle(
    configuration: &Configuration,
    provider: &str,
    before: impl Fn(&str) -> Option<Vec<u8>>,
) -> Settled {
    let mut entries = configuration.entries();
    let mut messages = Vec::new();
    let last_valid = |key: &str| before(key).filter(|bytes| mistake(bytes).is_none());
    // The work list: an object whose users must be checked, and the invalid object that is the cause.
    let mut pending: Vec<(String, String)> = Vec::new();
    for key in configuration.mistaken() {
        if let Some(bytes) = last_valid(&key) {
            messages.push(format!("{} keeps its last valid version", shown(&key)));
            entries.insert(key.clone(), bytes);
            pending.push((key.clone(), shown(&key)));
        }
    }
    let mut seen: BTreeSet<String> = pending.iter().map(|(key, _)| key.clone()).collect();
    while let Some((needed, mistaken)) = pending.pop() {
        let users = entries
            .iter()
            .filter(|(key, bytes)| !seen.contains(*key) && needs(key, bytes, &needed, provider));
        for key in users.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let known = entries.get(&key).cloned().unwrap_or_default();
            if before(&key).is_none_or(|before| before != known) {
                let (user, last_valid) = (shown(&key), last_valid(&key));
                let outcome = if last_valid.is_some() {
                    "keeps its last valid version"
                } else {
                    "is disabled"
                };
                messages.push(format!("{user} {outcome}, since it needs {mistaken}"));
                let why =
                    || with_error(&known, &format!("it needs {mistaken}, which has an error"));
                entries.insert(key.clone(), last_valid.unwrap_or_else(why));
            }
            seen.insert(key.clone());
            pending.push((key, mistaken.clone()));
        }
    }
    Settled { entries, messages }
}

/// Marks an object with an error that a dependency has caused.
fn with_error(object: &[u8], mistake: &str) -> Vec<u8> {
    let mut object: Value = serde_json::from_slice(object).unwrap_or_default();
    if let Value::Object(members) = &mut object {
        members.insert("mistake".to_owned(), mistake.into());
    }
    object.to_string().into_bytes()
}

/// Whether the object at `key` names the one at the key `needed`. Both belong to `provider`.
fn needs(key: &str, object: &[u8], needed: &str, provider: &str) -> bool {
    let object: Value = serde_json::from_slice(object).unwrap_or_default();
    let named = references::read(references::kind_of(key), &object);
    named.iter().any(|it| it.key(provider, provider).as_deref() == Some(needed))
}

fn name_of(key: &str) -> String {
    let name = key.rsplit_once('/').map_or(key, |(_, name)| name);
    percent_decode_str(name).decode_utf8_lossy().into_owned()
}

/// Formats the key `http/routers/NAME` as `http.routers.NAME`.
pub(super) fn shown(key: &str) -> String {
    format!("{}.{}", references::kind_of(key).replace('/', "."), name_of(key))
}

#[cfg(test)]
mod tests {
    use pontoon_config::node::{Document, Format};

    use super::*;

    fn read(text: &str) -> Configuration {
        let document = Document::parse("app.yml", text, Format::Yaml).unwrap();
        Configuration::decode_each(&document).0
    }

    fn with(auth: &str, more: &str) -> Configuration {
        read(&format!(
            "http: {{routers: {{a: {{rule: x, middlewares: [auth@file]}}, b: {{rule: y}}{more}}}, \
             middlewares: {{auth: {{basicAuth: {{{auth}: ['ann:x']}}}}, all: {{chain: {{middlewares: [auth]}}}}}}}}"
        ))
    }

    #[test]
    fn every_reference_within_the_provider_is_a_need() {
        for (name, expected) in [("a", true), ("a@file", true), ("a@http", false), ("b", false)] {
            for (kind, object, target) in references::examples(name) {
                let (key, needed) = (format!("{kind}/user"), format!("{target}/a"));
                let object = object.to_string();
                assert_eq!(needs(&key, object.as_bytes(), &needed, "file"), expected, "{object}");
            }
        }
    }

    #[test]
    fn an_object_that_was_never_valid_is_published_with_its_error() {
        let settled = settle(&with("user", ", c: {rul: z}"), "file", |_| None);
        let error_of = |key: &str| mistake(&settled.entries[key]);
        let problem = error_of("http/middlewares/auth").unwrap();
        assert!(problem.starts_with("app.yml:1:") && problem.ends_with("did you mean `users`?"));
        assert!(error_of("http/routers/c").unwrap().contains("did you mean `rule`?"));
        assert_eq!((error_of("http/routers/a"), error_of("http/middlewares/all")), (None, None));
        assert_eq!((settled.entries.len(), settled.messages.len()), (5, 0));
    }

    /// A combination that was never configured must not be served.
    #[test]
    fn an_invalid_object_and_its_changed_users_are_held_back() {
        let before = with("users", "").entries();
        let now =
            with("user", ", c: {rule: z, middlewares: [all]}, d: {rule: z, middlewares: [auth]}");
        let settled = settle(&now, "file", |key| before.get(key).cloned());
        for key in ["http/middlewares/auth", "http/middlewares/all", "http/routers/a"] {
            assert_eq!(settled.entries[key], before[key], "{key}");
        }
        let d = mistake(&settled.entries["http/routers/d"]).unwrap();
        assert_eq!(d, "it needs http.middlewares.auth, which has an error");
        assert_eq!(mistake(&settled.entries["http/routers/c"]), Some(d), "through `all`");
        assert_eq!(settled.messages.len(), 3, "{:?}", settled.messages);
    }

    #[test]
    fn a_mistake_does_not_concern_users_of_another_kind_with_the_same_name() {
        let before = read("http: {middlewares: {app: {addPrefix: {prefix: /a}}}}").entries();
        let now = read(
            "http:
  middlewares: {app: {addPrefix: {prefx: /a}}}
  routers: {a: {rule: x, service: app}, b: {rule: y, middlewares: [app]}}
tcp:
  routers: {c: {rule: z, middlewares: [app]}}
",
        );
        let settled = settle(&now, "file", |key| before.get(key).cloned());
        let routers = ["http/routers/a", "http/routers/b", "tcp/routers/c"];
        let disabled = routers.map(|key| mistake(&settled.entries[key]).is_some());
        assert_eq!(disabled, [false, true, false]);
    }
}
