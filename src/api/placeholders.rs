//! Placeholders replace the secrets in a document that is read. When the document is written back, they are resolved to
//! the stored secrets again.
//!
//! A secret's id is an HMAC of its object, option and value. So a reader cannot test guesses against a placeholder, and
//! a placeholder is valid only in its own option. The placeholder is that id, encrypted with a nonce that depends on
//! the secret's position in the object. Equal secrets thus get different placeholders. Otherwise a writer could append
//! many guesses to a list of secrets, and see which guess gets the same placeholder as the real secret.
//!
//! Release 0.2.0 used a prefix of the secret's unkeyed digest instead. These *legacy* placeholders are still accepted.
//!
//! For example, `GET /api/config` shows a password as `hidden:3fa1…`. The client edits another option and writes the
//! document back, and the stored password is kept. Objects are identified by keys such as `http/routers/NAME`. `stored`
//! has the current objects, and `wanted` those of a write. A *leaf* is a string or a number in an object, and the
//! [`Masker`] decides which leaves are secrets.

use std::collections::{HashMap, HashSet};
use std::sync::LazyLock;

use aws_lc_rs::hmac;
use pontoon_base::hex;
use pontoon_cluster::Cluster;
use pontoon_feature::api::problem::FieldError;
use pontoon_http::url::{map_secrets, redact};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::document::{CERTIFICATE_KEY_PREFIX, DesiredObjects, StoredEntries, dotted_path};
use super::mask::{Masker, SecretLocation, each_leaf, shape_of};

/// The feature level at which no member runs release 0.2.0 any more. The cluster's level rises when all peers have been
/// upgraded.
const KEYED_PLACEHOLDERS_LEVEL: u32 = 5;
const PREFIX: &str = "hidden:";
/// The hex digits after [`PREFIX`]: a 64-bit nonce, followed by the encrypted 64-bit id.
const DIGITS: usize = 32;
/// Release 0.2.0 printed this many digits of a secret's unkeyed SHA-256.
const LEGACY_DIGITS: usize = 8;
const UNKNOWN_PLACEHOLDER_MESSAGE: &str = "the placeholder `hidden:…` stands for no secret that this option of this object has: \
    read the object again, or send the secret itself";

/// Whether all peers know keyed placeholders and digests.
pub(super) fn knows_keyed_placeholders(cluster: &Cluster) -> bool {
    cluster.level() >= KEYED_PLACEHOLDERS_LEVEL
}

/// Makes and resolves placeholders. All peers share the key, so a placeholder from one is valid on the others.
pub(super) struct Placeholders(hmac::Key);

/// The result of resolving the placeholders of a write.
#[derive(Default)]
pub(super) struct Resolution {
    /// One error for each object with a placeholder that matches no stored secret.
    pub(super) errors: Vec<FieldError>,
    /// Whether a legacy placeholder was used. Anyone can compute one from a guess, so such writes are rate limited.
    pub(super) has_legacy: bool,
}

/// The values of stored objects, by their ids and by the ids of their legacy placeholders.
type StoredValues = HashMap<u64, Value>;

impl Placeholders {
    /// Without a cluster, the key is random and lasts as long as the process. That is enough, because the API's
    /// document is then lost at a restart too.
    pub(super) fn new(cluster: Option<&Cluster>) -> Self {
        static PROCESS_SECRET: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
        let key = cluster.and_then(|cluster| cluster.derived_key("placeholders").ok());
        Self(hmac::Key::new(hmac::HMAC_SHA256, &key.unwrap_or_else(|| *PROCESS_SECRET)))
    }

    /// Replaces a digest of the configuration with a keyed one. A reader could otherwise test guesses of secrets
    /// against it offline.
    pub(super) fn keyed_digest(&self, digest: &str) -> String {
        let mut keyed = hex::lower(self.sign(&json!(["digest", digest])).as_ref());
        keyed.truncate(digest.len());
        keyed
    }

    /// Replaces the secrets in the object of the entry `key` with placeholders, and returns their number.
    pub(super) fn hide(&self, masker: &Masker, key: &str, object: &mut Value) -> usize {
        let mut count = 0;
        masker.replace(shape_of(key), object, &mut |location, secret| {
            count += 1;
            let id = self.secret_id(key, location, secret);
            let nonce = self.keyed_hash(&json!(["nonce", id, count]));
            format!("{PREFIX}{nonce:016x}{:016x}", id ^ self.xor_pad(nonce))
        });
        count
    }

    /// Replaces the placeholders in `wanted` with the stored secrets. It examines every leaf instead of only those that
    /// the schema marks as secrets, because the peer that made the placeholders may know other plugins.
    pub(super) fn resolve(
        &self,
        wanted: &mut DesiredObjects,
        stored: &StoredEntries,
    ) -> Resolution {
        let mut resolution = Resolution::default();
        // The index of the stored values of each `validity_scope`, built on first use.
        let mut scopes = HashMap::new();
        for (key, bytes) in wanted {
            if !str::from_utf8(bytes).is_ok_and(|text| text.contains(PREFIX)) {
                continue;
            }

            let stored_values = scopes
                .entry(validity_scope(key))
                .or_insert_with(|| self.index_stored_values(key, stored));
            let mut object = parse_json(bytes);
            let mut is_unknown = false;
            each_leaf(&mut object, &mut |path, leaf| {
                let Some(text) = leaf.as_str() else { return };
                let is_legacy =
                    text.strip_prefix(PREFIX).is_some_and(|digits| is_hex(digits, LEGACY_DIGITS));
                resolution.has_legacy |= is_legacy;
                if is_legacy || has_placeholder(text) {
                    match self.find_stored_secret(stored_values, key, path, text) {
                        Some(secret) => *leaf = secret,
                        None => is_unknown = true,
                    }
                }
            });
            resolution.errors.extend(
                is_unknown.then(|| FieldError::new(dotted_path(key), UNKNOWN_PLACEHOLDER_MESSAGE)),
            );
            *bytes = object.to_string().into();
        }
        resolution
    }

    /// Resolves `text`, which is a placeholder or a URL with placeholders in it. `None` if one of them matches no
    /// secret of this option.
    fn find_stored_secret(
        &self,
        stored_values: &StoredValues,
        key: &str,
        path: &[String],
        text: &str,
    ) -> Option<Value> {
        let find = |location: SecretLocation<'_>, given: &str| {
            let Some(id) = self.decrypt(given) else {
                // `given` may be a legacy placeholder. For those, `index_stored_values` computes an id as if the text
                // of the placeholder were the secret.
                return stored_values.get(&self.secret_id(key, &location, &given.into()));
            };
            // The id is recomputed, so that a placeholder from another option is not accepted.
            stored_values.get(&id).filter(|secret| self.secret_id(key, &location, secret) == id)
        };
        if let Some(secret) = find(SecretLocation { path, in_url: None }, text) {
            return Some(secret.clone());
        }

        let url = map_secrets(text, |part, given| {
            let secret = find(SecretLocation { path, in_url: Some([text, part]) }, given);
            secret.and_then(Value::as_str).unwrap_or(given).to_owned()
        });
        // Accept the URL only if it had placeholders, all of them were resolved, and it looks as before when redacted.
        // The last check matters if the client has edited the URL: a character of the secret might then end the hidden
        // part, and expose the rest of the secret.
        (url != text && !has_placeholder(&url) && redact(&url) == redact(text)).then(|| url.into())
    }

    /// Indexes all values that a placeholder in the entry `key` may stand for: each leaf, and each secret part of a
    /// URL.
    fn index_stored_values(&self, key: &str, stored: &StoredEntries) -> StoredValues {
        let entries: Vec<_> = if validity_scope(key) == CERTIFICATE_KEY_PREFIX {
            stored
                .iter()
                .filter(|(key, _)| key.starts_with(CERTIFICATE_KEY_PREFIX))
                .map(|(_, entry)| entry)
                .collect()
        } else {
            stored.get(key).into_iter().collect()
        };

        let mut stored_values = StoredValues::new();
        for entry in entries {
            each_leaf(&mut parse_json(&entry.bytes), &mut |path, leaf| {
                let digest = hex::lower(&Sha256::digest(leaf.to_string()));
                let legacy = Value::from(format!("{PREFIX}{digest:.LEGACY_DIGITS$}"));
                // Index the leaf under its own id, and under the id of its legacy placeholder.
                for form in [&*leaf, &legacy] {
                    stored_values.insert(
                        self.secret_id(key, &SecretLocation { path, in_url: None }, form),
                        leaf.clone(),
                    );
                }
                let text = leaf.as_str().unwrap_or_default();
                // Index the secret parts of a URL. `map_secrets` is only used to visit them, so its result is dropped.
                map_secrets(text, |part, secret| {
                    let location = SecretLocation { path, in_url: Some([text, part]) };
                    stored_values
                        .insert(self.secret_id(key, &location, &secret.into()), secret.into());
                    String::new()
                });
            });
        }
        stored_values
    }

    /// The id of a secret at one location of one object.
    fn secret_id(&self, key: &str, location: &SecretLocation<'_>, secret: &Value) -> u64 {
        // Error messages quote URLs, and redact only the absolute ones. If a writer could move a placeholder into a
        // relative URL, an error would reveal the secret. So the id also depends on whether the URL is absolute.
        let part = location.in_url.map(|[url, part]| (part, is_absolute(&redact(url))));
        self.keyed_hash(&json!(["id", validity_scope(key), location.path, part, secret]))
    }

    /// The id in a placeholder, or `None` if the text does not have the form of one.
    fn decrypt(&self, placeholder: &str) -> Option<u64> {
        let digits = placeholder.strip_prefix(PREFIX).filter(|digits| is_hex(digits, DIGITS))?;
        let (nonce, encrypted) = digits.split_at(DIGITS / 2);
        let parse_hex = |digits| u64::from_str_radix(digits, 16).ok();
        Some(parse_hex(encrypted)? ^ self.xor_pad(parse_hex(nonce)?))
    }

    /// The value that an id is encrypted with, by XOR.
    fn xor_pad(&self, nonce: u64) -> u64 {
        self.keyed_hash(&json!(["pad", nonce]))
    }

    /// The first 64 bits of the HMAC of `message`.
    fn keyed_hash(&self, message: &Value) -> u64 {
        u64::from_be_bytes(*self.sign(message).as_ref().first_chunk().expect("a tag has 32 bytes"))
    }

    fn sign(&self, message: &Value) -> hmac::Tag {
        hmac::sign(&self.0, message.to_string().as_bytes())
    }
}

/// Whether `wanted` gives a new secret to an object that already has secrets.
pub(super) fn changes_secret(
    masker: &Masker,
    wanted: &DesiredObjects,
    stored: &StoredEntries,
) -> bool {
    wanted.iter().any(|(key, after)| {
        let secrets = |bytes: &[u8]| {
            let mut found = HashSet::new();
            masker.replace(shape_of(key), &mut parse_json(bytes), &mut |_, secret| {
                found.insert(secret.to_string());
                String::new()
            });
            found
        };
        // A new or unchanged object counts as having no earlier secrets.
        let before = stored.get(key.as_str()).filter(|entry| *entry.bytes != **after);
        let before = before.map_or_default(|entry| secrets(&entry.bytes));
        !before.is_empty() && !secrets(after).is_subset(&before)
    })
}

/// The scope in which a placeholder of the entry `key` is valid: that entry, or all certificates, because those have no
/// names in a document.
fn validity_scope(key: &str) -> &str {
    if key.starts_with(CERTIFICATE_KEY_PREFIX) { CERTIFICATE_KEY_PREFIX } else { key }
}

fn is_absolute(url: &str) -> bool {
    url.split_once("://").is_some_and(|(scheme, _)| scheme.chars().all(char::is_alphanumeric))
        && !url.contains(|c: char| c.is_whitespace() || matches!(c, '`' | '"'))
}

fn has_placeholder(text: &str) -> bool {
    text.split(PREFIX)
        .skip(1)
        .any(|rest| rest.get(..DIGITS).is_some_and(|digits| is_hex(digits, DIGITS)))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn parse_json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}
