//! Placeholders stand for the secrets in a document that is read, and keep them when it is written back.
//!
//! A secret's id is an HMAC of its object, option and value, so a placeholder confirms no guess and is valid nowhere else. The
//! placeholder is that id, encrypted with a nonce that depends on the secret's position. Otherwise a writer could append many
//! guesses to a list, and look for two equal placeholders.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use aws_lc_rs::hmac;
use pontoon_base::hex;
use pontoon_cluster::Cluster;
use pontoon_feature::api::problem::FieldError;
use pontoon_http::url::{map_secrets, redact};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::document::{CERTIFICATES, Desired, Stored, path_of};
use super::mask::{Location, Masker, each_leaf, shape_of};

/// The feature level from which no member is of release 0.2.0.
const LEVEL: u32 = 5;
const PREFIX: &str = "hidden:";
const DIGITS: usize = 32;
/// Release 0.2.0 printed this many digits of a secret's unkeyed SHA-256.
const LEGACY_DIGITS: usize = 8;
const UNKNOWN: &str = "the placeholder `hidden:…` stands for no secret that this option of this object has: \
    read the object again, or send the secret itself";

/// Whether all peers know keyed placeholders and digests.
pub(super) fn is_upgraded(cluster: &Cluster) -> bool {
    cluster.level() >= LEVEL
}

/// Makes and resolves placeholders. They are equal on all peers.
pub(super) struct Placeholders(hmac::Key);

/// What was found in the objects of a write.
#[derive(Default)]
pub(super) struct Resolution {
    pub(super) mistakes: Vec<FieldError>,
    /// Anybody can compute a placeholder of 0.2.0 from a guess.
    pub(super) has_legacy: bool,
}

/// The values of stored objects, by their ids and by the ids of their legacy placeholders.
type Known = HashMap<u64, Value>;

impl Placeholders {
    /// Without a cluster, the key ends with the process, as the document does.
    pub(super) fn new(cluster: Option<&Cluster>) -> Self {
        static OF_PROCESS: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
        let key = cluster.and_then(|cluster| cluster.derived_key("placeholders").ok());
        Self(hmac::Key::new(hmac::HMAC_SHA256, &key.unwrap_or_else(|| *OF_PROCESS)))
    }

    /// Keys a digest of the configuration, against which a reader could otherwise test guesses offline.
    pub(super) fn digest(&self, digest: &str) -> String {
        let mut keyed = hex::lower(self.sign(&json!(["digest", digest])).as_ref());
        keyed.truncate(digest.len());
        keyed
    }

    /// Puts placeholders into the object of the entry `key`, and returns their number.
    pub(super) fn hide(&self, masker: &Masker, key: &str, object: &mut Value) -> usize {
        let mut count = 0;
        masker.replace(shape_of(key), object, &mut |location, secret| {
            count += 1;
            let id = self.id(key, location, secret);
            let nonce = self.number(&json!(["nonce", id, count]));
            format!("{PREFIX}{nonce:016x}{:016x}", id ^ self.pad(nonce))
        });
        count
    }

    /// Replaces the placeholders in `wanted`. It uses no schema, since the peer that made them may know other plugins.
    pub(super) fn resolve(&self, wanted: &mut Desired, stored: &Stored) -> Resolution {
        let (mut resolution, mut scopes) = (Resolution::default(), HashMap::new());
        for (key, bytes) in wanted {
            if !str::from_utf8(bytes).is_ok_and(|text| text.contains(PREFIX)) {
                continue;
            }
            let known = scopes.entry(scope(key)).or_insert_with(|| self.known(key, stored));
            let (mut object, mut is_unknown) = (parsed(bytes), false);
            each_leaf(&mut object, &mut |path, leaf| {
                let Some(text) = leaf.as_str() else { return };
                let is_legacy =
                    text.strip_prefix(PREFIX).is_some_and(|it| is_hex(it, LEGACY_DIGITS));
                resolution.has_legacy |= is_legacy;
                if is_legacy || has_placeholder(text) {
                    match self.lookup(known, key, path, text) {
                        Some(secret) => *leaf = secret,
                        None => is_unknown = true,
                    }
                }
            });
            resolution.mistakes.extend(is_unknown.then(|| FieldError::new(path_of(key), UNKNOWN)));
            *bytes = object.to_string().into();
        }
        resolution
    }

    fn lookup(&self, known: &Known, key: &str, path: &[String], text: &str) -> Option<Value> {
        let find = |location: Location<'_>, given: &str| {
            let Some(id) = self.decrypt(given) else {
                return known.get(&self.id(key, &location, &given.into()));
            };
            known.get(&id).filter(|secret| self.id(key, &location, secret) == id)
        };
        if let Some(secret) = find(Location { path, in_url: None }, text) {
            return Some(secret.clone());
        }
        let url = map_secrets(text, |part, given| {
            let secret = find(Location { path, in_url: Some([text, part]) }, given);
            secret.and_then(Value::as_str).unwrap_or(given).to_owned()
        });
        // In an edited URL, a character of the secret might end the part that is hidden.
        (url != text && !has_placeholder(&url) && redact(&url) == redact(text)).then(|| url.into())
    }

    fn known(&self, key: &str, stored: &Stored) -> Known {
        let entries: Vec<_> = if scope(key) == CERTIFICATES {
            stored
                .iter()
                .filter(|(key, _)| key.starts_with(CERTIFICATES))
                .map(|(_, entry)| entry)
                .collect()
        } else {
            stored.get(key).into_iter().collect()
        };
        let mut known = Known::new();
        for entry in entries {
            each_leaf(&mut parsed(&entry.bytes), &mut |path, leaf| {
                let digest = hex::lower(&Sha256::digest(leaf.to_string()));
                let legacy = Value::from(format!("{PREFIX}{digest:.LEGACY_DIGITS$}"));
                for form in [&*leaf, &legacy] {
                    known
                        .insert(self.id(key, &Location { path, in_url: None }, form), leaf.clone());
                }
                let text = leaf.as_str().unwrap_or_default();
                map_secrets(text, |part, secret| {
                    let location = Location { path, in_url: Some([text, part]) };
                    known.insert(self.id(key, &location, &secret.into()), secret.into());
                    String::new()
                });
            });
        }
        known
    }

    fn id(&self, key: &str, location: &Location<'_>, secret: &Value) -> u64 {
        // Errors quote URLs, and only absolute ones are redacted there. So a secret cannot move into another kind.
        let part = location.in_url.map(|[url, part]| (part, is_absolute(&redact(url))));
        self.number(&json!(["id", scope(key), location.path, part, secret]))
    }

    fn decrypt(&self, placeholder: &str) -> Option<u64> {
        let digits = placeholder.strip_prefix(PREFIX).filter(|digits| is_hex(digits, DIGITS))?;
        let (nonce, encrypted) = digits.split_at(DIGITS / 2);
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        Some(number(encrypted)? ^ self.pad(number(nonce)?))
    }

    fn pad(&self, nonce: u64) -> u64 {
        self.number(&json!(["pad", nonce]))
    }

    fn number(&self, message: &Value) -> u64 {
        u64::from_be_bytes(*self.sign(message).as_ref().first_chunk().expect("a tag has 32 bytes"))
    }

    fn sign(&self, message: &Value) -> hmac::Tag {
        hmac::sign(&self.0, message.to_string().as_bytes())
    }
}

/// Whether `wanted` gives a new secret to an object that already has secrets.
pub(super) fn changes_secret(masker: &Masker, wanted: &Desired, stored: &Stored) -> bool {
    wanted.iter().any(|(key, after)| {
        let secrets = |bytes: &[u8]| {
            let mut found = HashSet::new();
            masker.replace(shape_of(key), &mut parsed(bytes), &mut |_, secret| {
                found.insert(secret.to_string());
                String::new()
            });
            found
        };
        let before = stored.get(key.as_str()).filter(|entry| *entry.bytes != **after);
        let before = before.map(|entry| secrets(&entry.bytes)).unwrap_or_default();
        !before.is_empty() && !secrets(after).is_subset(&before)
    })
}

/// Where a placeholder of the entry `key` is valid. Certificates have no names in a document.
fn scope(key: &str) -> &str {
    if key.starts_with(CERTIFICATES) { CERTIFICATES } else { key }
}

fn is_absolute(url: &str) -> bool {
    url.split_once("://").is_some_and(|(scheme, _)| scheme.chars().all(char::is_alphanumeric))
        && !url.contains(|c: char| c.is_whitespace() || matches!(c, '`' | '"'))
}

fn has_placeholder(text: &str) -> bool {
    text.split(PREFIX).skip(1).any(|rest| rest.get(..DIGITS).is_some_and(|it| is_hex(it, DIGITS)))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn parsed(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}
