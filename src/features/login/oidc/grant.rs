//! The tokens of a session, and how a response of the token endpoint becomes them (`OpenID` Connect Core, sections 3.1.3.7 and 12.2).

use pontoon_base::clock;
use pontoon_identity::key::Token;
use pontoon_json::{get, printed, text};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Oidc;
use super::provider::{Error, Metadata};

/// For tokens whose lifetime the provider does not state, in seconds.
const ASSUMED_LIFETIME: u64 = 3600;
const LIFETIME_MAX: u64 = 1 << 31;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) access_token: String,
    pub(super) id_token: String,
    /// Empty if there is none.
    pub(super) refresh_token: String,
    /// What the userinfo endpoint has added.
    pub(super) user_info: Value,
    /// Since 1970, by our clock.
    pub(super) refresh_at_ms: u64,
    pub(super) expires_ms: u64,
}

fn claims_of(token: &str) -> Value {
    Token::parse(token).map(|token| token.claims).unwrap_or_default()
}

impl Grant {
    /// Those of the ID token over those of userinfo; both tokens' claims are also below `id_token` and `access_token`.
    pub(super) fn claims(&self) -> Value {
        let own = claims_of(&self.id_token);
        let mut all = self.user_info.as_object().cloned().unwrap_or_default();
        all.extend(own.as_object().cloned().unwrap_or_default());
        all.extend([
            ("id_token".to_owned(), own),
            ("access_token".to_owned(), claims_of(&self.access_token)),
        ]);
        all.into()
    }

    /// These tokens, with those that `answer` has in their place.
    fn renewed(&self, answer: &Value) -> Self {
        let newer = |name: &str, old: &String| {
            answer[name].as_str().filter(|new| !new.is_empty()).unwrap_or(old).to_owned()
        };
        let span = |token: &str| {
            let claims = claims_of(text(&answer[token]));
            get(&claims, "exp").as_u64()?.checked_sub(get(&claims, "iat").as_u64()?)
        };
        // Some providers send the number as a string.
        let stated = printed(&answer["expires_in"]).parse().ok().filter(|seconds| *seconds > 0);
        let seconds = stated
            .or_else(|| span("access_token"))
            .or_else(|| span("id_token"))
            .unwrap_or(ASSUMED_LIFETIME);
        let (now_ms, lifetime_ms) = (clock::now_ms(), seconds.clamp(1, LIFETIME_MAX) * 1000);
        Self {
            access_token: newer("access_token", &self.access_token),
            id_token: newer("id_token", &self.id_token),
            refresh_token: newer("refresh_token", &self.refresh_token),
            user_info: self.user_info.clone(),
            refresh_at_ms: now_ms + lifetime_ms / 4 * 3,
            expires_ms: now_ms + lifetime_ms,
        }
    }
}

impl Oidc {
    /// The tokens of a new session.
    pub(super) async fn first_grant(
        &self,
        metadata: &Metadata,
        answer: &Value,
        nonce: &str,
    ) -> Result<Grant, Error> {
        if get(&self.id_claims(metadata, text(&answer["id_token"])).await?, "nonce") != nonce {
            return Err(Error::Rejected(
                "the token belongs to another login: its nonce differs".to_owned(),
            ));
        }
        let mut grant = Grant::default().renewed(answer);
        if self.options.user_info.unwrap_or_else(|| self.identity.lacks_claims(&grant.claims())) {
            grant.user_info = self.user_info(metadata, &grant).await?;
        }
        Ok(grant)
    }

    /// The tokens after a refresh. The old refresh token is used up, so an outage now only leaves the claims as they were.
    pub(super) async fn next_grant(
        &self,
        metadata: &Metadata,
        answer: &Value,
        old: &Grant,
    ) -> Result<Grant, Error> {
        let mut grant = old.renewed(answer);
        if grant.id_token != old.id_token {
            match self.id_claims(metadata, &grant.id_token).await {
                Ok(claims) if get(&claims, "sub") == get(&claims_of(&old.id_token), "sub") => {}
                Ok(_) => {
                    return Err(Error::Rejected(
                        "the refreshed token is for another user".to_owned(),
                    ));
                }
                Err(Error::Outage(_)) => grant.id_token.clone_from(&old.id_token),
                Err(rejected) => return Err(rejected),
            }
        }
        if self.options.user_info.unwrap_or_else(|| {
            !old.user_info.is_null() || self.identity.lacks_claims(&grant.claims())
        }) {
            match self.user_info(metadata, &grant).await {
                Ok(claims) => grant.user_info = claims,
                Err(Error::Outage(_)) => {}
                Err(rejected) => return Err(rejected),
            }
        }
        Ok(grant)
    }

    async fn id_claims(&self, metadata: &Metadata, token: &str) -> Result<Value, Error> {
        let claims = self.provider.verify(metadata, token).await?;
        let is_complete = !text(get(&claims, "sub")).is_empty() && get(&claims, "exp").is_number();
        if is_complete {
            Ok(claims)
        } else {
            Err(Error::Rejected("the token lacks `sub` or `exp`".to_owned()))
        }
    }

    async fn user_info(&self, metadata: &Metadata, grant: &Grant) -> Result<Value, Error> {
        let claims = self.provider.user_info(metadata, &grant.access_token).await?;
        let is_same =
            claims.is_null() || get(&claims, "sub") == get(&claims_of(&grant.id_token), "sub");
        if is_same {
            Ok(claims)
        } else {
            Err(Error::Rejected("the userinfo is about another user".to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refresh_keeps_the_tokens_that_it_does_not_replace() {
        let first = Grant::default().renewed(&json!({"access_token": "a", "id_token": "i", "refresh_token": "r", "expires_in": "100"}));
        assert_eq!(first.expires_ms - first.refresh_at_ms, 25_000);
        let second = first
            .renewed(&json!({"access_token": "b", "refresh_token": "", "expires_in": u64::MAX}));
        assert_eq!([second.access_token, second.id_token, second.refresh_token], ["b", "i", "r"]);
    }
}
