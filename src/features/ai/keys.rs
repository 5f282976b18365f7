//! API keys. Only their hashes are kept: they are random, so a quick hash is enough.

pub(crate) mod api;
pub mod audience;

use std::collections::HashMap;
use std::sync::Arc;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use pontoon_config::secret::Mark;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::budget::{Limit, LimitsOptions};

/// Of keys and middlewares that name none.
pub const GROUP: &str = "default";

/// A key as it is configured, or stored in the log.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct KeyOptions {
    /// Name of the key in logs, metrics and the dashboard.
    pub name: String,
    /// SHA-256 of the key, in hex.
    #[schemars(transform = Mark::Private)]
    pub sha256: String,
    /// Group of a key created through the API.
    pub group: String,
    /// Team that the key's usage counts for, and whose limits it shares. Default: none.
    pub team: String,
    /// Models that the key may run, also as a fallback or in a tool; `*` is a wildcard. Default: all.
    pub models: Vec<String>,
    /// When the key expires, such as `2027-01-31T00:00:00Z`; a date alone means its start in UTC. Default: never.
    pub expires: String,
    /// Token bucket limits of the key. Default: none.
    pub rate_limit: LimitsOptions,
    /// Sliding window limits of the key. Default: none.
    pub quota: LimitsOptions,
    /// Creation time; set by the API.
    pub created: String,
    /// Name of the token that created the key; set by the API.
    pub by: String,
}

#[derive(Default)]
pub struct Key {
    pub name: Arc<str>,
    pub group: String,
    pub limits: Vec<Arc<Limit>>,
    pub team: Option<Arc<str>>,
    pub models: Vec<String>,
    /// In seconds since 1970.
    pub expires: Option<u64>,
}

fn is_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_alphanumeric() || "-_.@".contains(letter);
    name.starts_with(char::is_alphanumeric) && name.len() <= 64 && name.chars().all(is_plain)
}

fn seconds(time: &str) -> Option<u64> {
    let start =
        || time.parse::<Date>()?.to_zoned_datetime(TimeZone::UTC).map(|start| start.timestamp());
    let time = if time.len() == "2027-01-31".len() { start() } else { time.parse() };
    u64::try_from(time.ok()?.as_second()).ok()
}

/// By their hashes, in lower-case hex.
pub type Keys = HashMap<String, Arc<Key>>;
/// The keys in the log, by their hashes. A copy with one change is cheap.
pub type StoredKeys = pontoon_cluster::Map<Arc<str>, Arc<Key>>;

impl KeyOptions {
    /// `owner` is who has the key: a middleware, or the cluster.
    pub fn build(&self, owner: &str) -> Result<(String, Arc<Key>), String> {
        if !is_name(&self.name) || !(self.team.is_empty() || is_name(&self.team)) {
            return Err(
                "the `name` of a key, and its `team`, must begin with a letter or digit, and contain up to 64 \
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
        let invalid = || {
            format!(
                "key `{}`: `expires` must be such as 2027-01-31 or 2027-01-31T12:00:00Z",
                self.name
            )
        };
        let expires =
            (!self.expires.is_empty()).then(|| seconds(self.expires.trim()).ok_or_else(invalid));
        let key = Key {
            name: self.name.as_str().into(),
            group,
            limits,
            team: (!self.team.is_empty()).then(|| self.team.as_str().into()),
            models: self.models.clone(),
            expires: expires.transpose()?,
        };
        Ok((sha256, Arc::new(key)))
    }
}
