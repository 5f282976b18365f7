//! API keys. Only their hashes are kept: they are random, so a quick hash is enough.

use std::collections::HashMap;
use std::sync::Arc;

use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::budget::{Limit, LimitsOptions};

/// Of keys and middlewares that name none.
pub const GROUP: &str = "default";

/// A key as it is configured, or stored in the log.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct KeyOptions {
    /// Name of the key in logs, metrics and the dashboard.
    pub name: String,
    /// SHA-256 of the key, in hex.
    pub sha256: String,
    /// Group of a key created through the API.
    pub group: String,
    /// Token bucket limits of the key. Default: none.
    pub rate_limit: LimitsOptions,
    /// Sliding window limits of the key. Default: none.
    pub quota: LimitsOptions,
    /// Creation time; set by the API.
    pub created: String,
    /// Name of the token that created the key; set by the API.
    pub by: String,
}

pub struct Key {
    pub name: Arc<str>,
    pub group: String,
    pub limits: Vec<Arc<Limit>>,
}

/// By their hashes, in lower-case hex.
pub type Keys = HashMap<String, Arc<Key>>;

impl KeyOptions {
    /// `owner` is who has the key: a middleware, or the cluster.
    pub fn build(&self, owner: &str) -> Result<(String, Arc<Key>), String> {
        let is_plain = |letter: char| letter.is_alphanumeric() || "-_.@".contains(letter);
        if !self.name.starts_with(char::is_alphanumeric)
            || self.name.len() > 64
            || !self.name.chars().all(is_plain)
        {
            return Err(
                "the `name` of a key must begin with a letter or digit, and contain up to 64 \
                 letters, digits and `-_.@`"
                    .to_owned(),
            );
        }
        let sha256 = self.sha256.trim().to_ascii_lowercase();
        if sha256.len() != 64 || !sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(format!(
                "key `{}`: `sha256` must be the 64 hex digits that `printf %s KEY | sha256sum` \
                 prints",
                self.name
            ));
        }
        let limits =
            [self.rate_limit.build(owner, true)?, self.quota.build(owner, false)?].concat();
        let group = if self.group.is_empty() { GROUP } else { &self.group }.to_owned();
        Ok((sha256, Arc::new(Key { name: self.name.as_str().into(), group, limits })))
    }
}
