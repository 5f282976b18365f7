//! The tokens of a session, and how a response of the token endpoint becomes them (`OpenID` Connect Core, sections 3.1.3.7 and 12.2).

use std::fmt::Display;

use pontoon_base::{clock, log_throttle};
use pontoon_json::{get, printed, text};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::claims::{ClaimSource, Sources, Validity, claims_of, time_ms};
use super::identity::Verdict;
use super::provider::{Error, LEEWAY, Metadata, UserInfo};
use super::{Oidc, Outage};

/// For tokens whose lifetime the provider does not state.
const ASSUMED_LIFETIME_MS: u64 = 3_600_000;
const LIFETIME_MS_MIN: u64 = 1000;
const LIFETIME_MS_MAX: u64 = 1 << 41;
/// After a refresh whose ID token could not be verified.
const RETRY_DELAY_MS: u64 = 3000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) access_token: String,
    pub(super) id_token: String,
    /// Empty if there is none.
    pub(super) refresh_token: String,
    /// The latest response of the userinfo endpoint.
    pub(super) user_info: Value,
    /// Since 1970, by our clock.
    pub(super) refresh_at_ms: u64,
    pub(super) expires_ms: u64,
    /// Missing in what an older version has written: see [`Self::upgraded`].
    #[serde(default)]
    pub(super) sources: Sources,
}

fn lifetime_ms(token: &str) -> Option<u64> {
    let claims = claims_of(token);
    time_ms(&claims, "exp")?.checked_sub(time_ms(&claims, "iat")?)
}

/// The remaining time of an ID token that has just arrived. Some providers backdate `iat`, and their clocks may differ from ours.
fn remaining_ms(token: &str, now_ms: u64) -> u64 {
    let left = time_ms(&claims_of(token), "exp").and_then(|end| end.checked_sub(now_ms));
    left.unwrap_or_else(|| clock::milliseconds(LEEWAY))
        .min(lifetime_ms(token).unwrap_or(u64::MAX))
        .clamp(LIFETIME_MS_MIN, LIFETIME_MS_MAX)
}

impl Grant {
    /// Derives the validity of the claims from the ID token, if the stored grant does not state it.
    pub(super) fn upgraded(mut self) -> Self {
        if self.sources.id_token.until_ms > 0 {
            return self;
        }
        let claims = claims_of(&self.id_token);
        let from_ms = time_ms(&claims, "iat").unwrap_or_default().min(clock::now_ms());
        let until_ms = time_ms(&claims, "exp").unwrap_or(self.expires_ms);
        self.sources.id_token = Validity { from_ms, until_ms };
        if !self.refresh_token.is_empty() {
            self.expires_ms = self.expires_ms.min(until_ms);
            self.refresh_at_ms = self.refresh_at_ms.min(until_ms);
        }
        if self.user_info.is_object() {
            let user_info = self.user_info.take();
            self.set_user_info(user_info, from_ms);
        }
        self
    }

    /// These tokens, with those of `response` in their place. The next refresh is due after `percent` of their lifetime.
    pub(super) fn renewed(&self, response: &Value, now_ms: u64, percent: u8) -> Self {
        let mut grant = self.clone();
        for (name, token) in [
            ("access_token", &mut grant.access_token),
            ("id_token", &mut grant.id_token),
            ("refresh_token", &mut grant.refresh_token),
        ] {
            if let Some(new) = get(response, name).as_str().filter(|new| !new.is_empty()) {
                new.clone_into(token);
            }
        }
        let of_id_token = if grant.id_token == self.id_token {
            // Userinfo takes the token's place, and is trusted for no longer than the token was.
            lifetime_ms(&grant.id_token).unwrap_or(ASSUMED_LIFETIME_MS)
        } else {
            let remaining = remaining_ms(&grant.id_token, now_ms);
            grant.sources.id_token = Validity { from_ms: now_ms, until_ms: now_ms + remaining };
            grant.sources.superseded.clear();
            remaining
        };
        // Some providers send the number as a string.
        let stated = printed(get(response, "expires_in")).parse::<u64>().ok();
        let lifetime = stated
            .filter(|seconds| *seconds > 0)
            .map(|seconds| seconds.saturating_mul(1000))
            .or_else(|| lifetime_ms(&grant.access_token))
            .unwrap_or(of_id_token)
            .min(if grant.refresh_token.is_empty() { u64::MAX } else { of_id_token })
            .clamp(LIFETIME_MS_MIN, LIFETIME_MS_MAX);
        grant.refresh_at_ms = now_ms + lifetime * u64::from(percent) / 100;
        grant.expires_ms = now_ms + lifetime;
        grant
    }
}

impl Oidc {
    /// The tokens of a new session.
    pub(super) async fn first_grant(
        &self,
        metadata: &Metadata,
        response: &Value,
        nonce: &str,
    ) -> Result<Grant, Error> {
        let claims = self.id_claims(metadata, text(get(response, "id_token"))).await?;
        if get(&claims, "nonce") != nonce {
            return Err(Error::rejected("the token belongs to another login: its nonce differs"));
        }
        let (now_ms, percent) = (clock::now_ms(), self.options.session.refresh_at_percent);
        let mut grant = Grant::default().renewed(response, now_ms, percent);
        if grant.refresh_token.is_empty()
            && self.options.session.refresh
            && self.options.requests_offline_access()
            && let Some(omitted) = log_throttle::due(&self.name, "no refresh token")
        {
            tracing::warn!(
                middleware = &*self.name,
                omitted,
                "the provider has ignored `offline_access`, so logins end with their tokens: allow it there, or add `prompt: consent` to `authParams`"
            );
        }
        grant.sources.authentication_age_ms =
            Some(time_ms(&claims, "auth_time").map_or(u64::MAX, |at| now_ms.saturating_sub(at)));
        if self.identity.exceeds_max_age(&grant) {
            return Err(Error::rejected(
                "the provider has ignored `max_age`: the token's `auth_time` is missing or too old",
            ));
        }
        self.with_needed_claims(metadata, grant, now_ms).await
    }

    /// The tokens after a refresh. The old refresh token is used up, so the new one is kept whatever else fails.
    pub(super) async fn next_grant(
        &self,
        metadata: &Metadata,
        response: &Value,
        old: &Grant,
    ) -> Result<Grant, Error> {
        let now_ms = clock::now_ms();
        let mut grant = old.renewed(response, now_ms, self.options.session.refresh_at_percent);
        let has_new_id_token = grant.id_token != old.id_token;
        if has_new_id_token {
            match self.id_claims(metadata, &grant.id_token).await {
                Ok(claims) if get(&claims, "sub") == get(&claims_of(&old.id_token), "sub") => {}
                Ok(_) => return Err(Error::rejected("the refreshed token is for another user")),
                Err(error) => {
                    self.warn_of_claims(&error);
                    return Ok(Grant {
                        access_token: grant.access_token,
                        refresh_token: grant.refresh_token,
                        refresh_at_ms: clock::now_ms() + RETRY_DELAY_MS,
                        ..old.clone()
                    });
                }
            }
        }
        if let Err(error) = self.fetch_introspection(metadata, &mut grant, now_ms).await {
            self.warn_of_claims(&error);
        }
        let wants_user_info = self.options.user_info.unwrap_or_else(|| {
            !has_new_id_token
                || !old.user_info.is_null()
                || self.identity.lacks_claims(&grant.claims())
        });
        if wants_user_info
            && let Err(error) = self.fetch_user_info(metadata, &mut grant, now_ms).await
        {
            self.warn_of_claims(&error);
        }
        Ok(grant)
    }

    /// Fetches what [`Verdict::NeedsClaims`] is about. It does not use the refresh token, so peers may do it at the same time.
    pub(super) async fn supplement(
        &self,
        metadata: &Metadata,
        grant: &Grant,
    ) -> Result<Grant, Outage> {
        let result = self.with_needed_claims(metadata, grant.clone(), clock::now_ms()).await;
        result.map_err(|error| Outage::Provider(error.to_string()))
    }

    async fn with_needed_claims(
        &self,
        metadata: &Metadata,
        mut grant: Grant,
        now_ms: u64,
    ) -> Result<Grant, Error> {
        let needs_more = |grant: &Grant| self.assess(grant, now_ms).verdict == Verdict::NeedsClaims;
        self.fetch_introspection(metadata, &mut grant, now_ms).await?;
        if needs_more(&grant)
            && let Err(error) = self.fetch_user_info(metadata, &mut grant, now_ms).await
        {
            if needs_more(&grant) {
                return Err(error);
            }
            self.warn_of_claims(&error);
        }
        Ok(grant)
    }

    async fn id_claims(&self, metadata: &Metadata, token: &str) -> Result<Value, Error> {
        let claims = self.provider.verify(metadata, token).await?;
        let is_complete = !text(get(&claims, "sub")).is_empty() && get(&claims, "exp").is_number();
        if is_complete {
            Ok(claims)
        } else {
            Err(Error::rejected("the token lacks `sub` or `exp`"))
        }
    }

    async fn fetch_user_info(
        &self,
        metadata: &Metadata,
        grant: &mut Grant,
        now_ms: u64,
    ) -> Result<(), Error> {
        let own = claims_of(&grant.id_token);
        match metadata.user_info(&grant.access_token, get(&own, "sub")).await? {
            UserInfo::Claims(claims) => {
                grant.set_user_info(claims, now_ms);
                Ok(())
            }
            UserInfo::Refused(outage) => {
                grant.sources.is_user_info_refused = grant.user_info.is_null();
                Err(outage.into())
            }
        }
    }

    async fn fetch_introspection(
        &self,
        metadata: &Metadata,
        grant: &mut Grant,
        now_ms: u64,
    ) -> Result<(), Error> {
        if self.options.claim_source == ClaimSource::Introspection {
            grant.sources.introspected =
                self.provider.introspect(metadata, &grant.access_token).await?;
            grant.sources.introspection = Validity { from_ms: now_ms, until_ms: grant.expires_ms };
        }
        Ok(())
    }

    fn warn_of_claims(&self, error: &dyn Display) {
        if let Some(omitted) = log_throttle::due(&self.name, "claims") {
            tracing::warn!(middleware = &*self.name, %error, omitted, "cannot update the claims of a session");
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;
    use crate::secret::encode;

    pub(crate) fn token(claims: &Value) -> String {
        format!("e30.{}.", encode(claims.to_string()))
    }

    #[test]
    fn a_refresh_keeps_the_tokens_that_it_does_not_replace() {
        let response =
            json!({"access_token": "a", "id_token": "i", "refresh_token": "r", "expires_in": "40"});
        let first = Grant::default().renewed(&response, 0, 75);
        assert_eq!((first.refresh_at_ms, first.expires_ms), (30_000, 40_000));
        let response = json!({"access_token": "b", "refresh_token": "", "expires_in": u64::MAX});
        let second = first.renewed(&response, 0, 75);
        assert_eq!([second.access_token, second.id_token, second.refresh_token], ["b", "i", "r"]);
    }

    #[test]
    fn the_earlier_token_sets_the_time_of_the_refresh() {
        let times = |issued: u64, expires: u64, refresh_token: &str| {
            let id_token = token(&json!({"iat": issued, "exp": expires}));
            let response =
                json!({"id_token": id_token, "refresh_token": refresh_token, "expires_in": 900});
            let grant = Grant::default().renewed(&response, 1_000_000, 50);
            (grant.refresh_at_ms / 1000, grant.expires_ms / 1000)
        };
        assert_eq!(times(1000, 1100, "r"), (1050, 1100));
        assert_eq!(times(700, 1100, "r"), (1050, 1100), "`iat` is backdated");
        assert_eq!(times(1040, 1140, "r"), (1050, 1100), "the provider's clock is ahead");
        assert_eq!(times(1000, 9000, "r"), (1450, 1900));
        assert_eq!(times(1000, 1100, ""), (1450, 1900), "nothing can be refreshed");
    }

    #[test]
    fn a_grant_of_an_older_version_is_refreshed_when_its_id_token_expires() {
        let stored = json!({
            "access_token": "a", "id_token": token(&json!({"iat": 1, "exp": 60, "groups": "old"})), "refresh_token": "r",
            "user_info": {"groups": "new"}, "refresh_at_ms": 75_000, "expires_ms": 100_000,
        });
        let grant = serde_json::from_value::<Grant>(stored).unwrap().upgraded();
        assert_eq!((grant.refresh_at_ms, grant.expires_ms), (60_000, 60_000));
        assert_eq!(grant.claims_at(59_000, ClaimSource::IdToken, true)["groups"], "new");
    }
}
