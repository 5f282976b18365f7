//! Merges what a provider has stated about a user: each source expires, and the newer one wins.

use std::collections::BTreeSet;
use std::time::Duration;

use pontoon_base::clock;
use pontoon_identity::key::Token;
use pontoon_json::get;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::grant::Grant;

const VERIFIED: &str = "email_verified";
/// These describe the login and its token, not the account. They do not expire, and userinfo cannot replace them.
const OF_THE_LOGIN: [&str; 13] = [
    "acr",
    "amr",
    "aud",
    "auth_time",
    "azp",
    "exp",
    "iat",
    "iss",
    "jti",
    "nbf",
    "nonce",
    "sid",
    "sub",
];

/// What has the claims that options name without a prefix.
#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) enum ClaimSource {
    #[default]
    IdToken,
    AccessToken,
    Introspection,
}

/// Since 1970, by our clock. The default has expired.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Validity {
    pub(super) from_ms: u64,
    pub(super) until_ms: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Sources {
    pub(super) id_token: Validity,
    pub(super) user_info: Validity,
    pub(super) introspection: Validity,
    /// The latest response of the introspection endpoint.
    pub(super) introspected: Value,
    /// Claims of the ID token that userinfo has stated since. Providers omit an empty list, which must not revive the token's.
    pub(super) superseded: BTreeSet<String>,
    /// The endpoint has never accepted this session's access tokens, as happens if they are for another API.
    pub(super) is_user_info_refused: bool,
    /// The age of `auth_time` at the login; the maximum if the claim was missing.
    pub(super) authentication_age_ms: Option<u64>,
}

impl Grant {
    /// All claims, including expired ones: for naming a session, never for a decision.
    pub(super) fn claims(&self) -> Value {
        self.claims_at(0, ClaimSource::IdToken, true)
    }

    /// The claims that have not expired. Those of the two tokens are also below `id_token` and `access_token`.
    pub(super) fn claims_at(
        &self,
        now_ms: u64,
        source: ClaimSource,
        uses_user_info: bool,
    ) -> Value {
        let sources = &self.sources;
        let mut of_id_token = members(claims_of(&self.id_token));
        let unverified =
            of_id_token.get(VERIFIED).filter(|it| **it != true && **it != "true").cloned();
        of_id_token.retain(|name, _| now_ms < sources.id_token.until_ms || is_of_the_login(name));
        let of_access_token = match source {
            ClaimSource::IdToken | ClaimSource::AccessToken => claims_of(&self.access_token),
            ClaimSource::Introspection if now_ms < sources.introspection.until_ms => {
                sources.introspected.clone()
            }
            ClaimSource::Introspection => Value::Null,
        };
        let mut all = of_id_token.clone();
        if source != ClaimSource::IdToken {
            all.retain(|name, _| is_of_the_login(name));
            all.extend(members(of_access_token.clone()));
        } else if uses_user_info {
            all.retain(|name, _| !sources.superseded.contains(name));
        }
        if uses_user_info && now_ms < sources.user_info.until_ms {
            let is_newer = sources.user_info.from_ms >= sources.id_token.from_ms;
            merge(&mut all, self.user_info.clone(), is_newer);
        }
        // An address does not become verified because its token has expired.
        if let Some(unverified) = unverified {
            all.entry(VERIFIED).or_insert(unverified);
        }
        all.insert("id_token".to_owned(), of_id_token.into());
        all.remove("access_token");
        if of_access_token.is_object() {
            all.insert("access_token".to_owned(), of_access_token);
        }
        all.into()
    }

    pub(super) fn set_user_info(&mut self, claims: Value, now_ms: u64) {
        let sources = &mut self.sources;
        let names = members(claims_of(&self.id_token)).into_iter().map(|(name, _)| name);
        sources
            .superseded
            .extend(names.filter(|name| claims.get(name).is_some() && !is_of_the_login(name)));
        // The clock of the peer that has received the ID token may be ahead.
        let from_ms = now_ms.max(sources.id_token.from_ms);
        sources.user_info = Validity { from_ms, until_ms: self.expires_ms };
        sources.is_user_info_refused = false;
        self.user_info = claims;
    }
}

pub(super) fn merge(all: &mut Map<String, Value>, user_info: Value, is_newer: bool) {
    for (name, value) in members(user_info) {
        if !all.contains_key(&name) || (is_newer && !is_of_the_login(&name)) {
            all.insert(name, value);
        }
    }
}

/// `Null` for an opaque token. The signature is not checked.
pub(super) fn claims_of(token: &str) -> Value {
    Token::parse(token).map_or_default(|token| token.claims)
}

/// A claim such as `exp`, which may have a fraction.
pub(super) fn time_ms(claims: &Value, name: &str) -> Option<u64> {
    Duration::try_from_secs_f64(get(claims, name).as_f64()?).ok().map(clock::milliseconds)
}

pub(super) fn members(claims: Value) -> Map<String, Value> {
    if let Value::Object(members) = claims { members } else { Map::new() }
}

fn is_of_the_login(name: &str) -> bool {
    OF_THE_LOGIN.contains(&name)
}
