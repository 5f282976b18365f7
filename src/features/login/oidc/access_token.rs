//! Verifies a token that a client presents instead of a session: by its signature, or at the provider's introspection endpoint.

use std::time::Duration;

use pontoon_base::clock;
use pontoon_base::lookups::{Lookups, Table};
use pontoon_identity::bearer;
use pontoon_identity::claims::Expected;
use pontoon_identity::key::Token;
use pontoon_json::get;
use serde_json::Value;

use super::Oidc;
use super::claims::{ClaimSource, members, merge, time_ms};
use super::grant::Grant;
use super::identity::{Assessment, Received};
use super::provider::{Error, LEEWAY, Metadata, UserInfo};
use crate::secret::{Digest, digest};

/// A revocation takes this long.
const CACHE_MS: u64 = 5000;
const CACHED_MAX: usize = 10_000;

pub(super) type Cache = Lookups<Digest, Result<Assessment, Error>>;

pub(super) fn cache() -> Cache {
    static TABLE: Table<Digest, Result<Assessment, Error>> = Table::empty();
    Lookups::new(&TABLE, CACHED_MAX)
}

impl Oidc {
    /// The verdict is `Allowed` or `Denied`. An empty `audience` stands for the client id.
    pub(super) async fn assess_bearer(
        &self,
        token: &str,
        audience: &str,
    ) -> Result<Assessment, Error> {
        let audience = if audience.is_empty() { self.options.client_id.trim() } else { audience };
        let assess = async {
            let result = Box::pin(self.assess_token(token, audience)).await;
            let until_ms = result.as_ref().map_or(0, |assessment| assessment.until_ms);
            (result, Duration::from_millis(until_ms.saturating_sub(clock::now_ms())))
        };
        self.identity.tokens.get(digest(&[token.as_bytes(), audience.as_bytes()]), assess).await
    }

    async fn assess_token(&self, token: &str, audience: &str) -> Result<Assessment, Error> {
        let metadata = self.provider.metadata().await?;
        let own = self.token_claims(&metadata, token, audience).await?;
        bearer::check_kind(&own).map_err(Error::rejected)?;
        bearer::check_certificate(&own, None).map_err(Error::rejected)?;
        let expires_ms = time_ms(&own, "exp").unwrap_or(u64::MAX);
        if expires_ms <= clock::now_ms() {
            return Err(Error::rejected("the token has expired"));
        }
        let (mut all, mut is_partial) = (members(own.clone()), false);
        if self.options.user_info.unwrap_or_else(|| self.identity.lacks_claims(&own)) {
            match metadata.user_info(token, get(&own, "sub")).await? {
                UserInfo::Claims(claims) => merge(&mut all, claims, true),
                // The token of a service has no userinfo.
                UserInfo::Refused(_) => is_partial = true,
            }
        }
        all.insert("access_token".to_owned(), own);
        let grant = Grant { access_token: token.to_owned(), ..Grant::default() };
        let confirmed_ms = clock::now_ms();
        Ok(Assessment {
            confirmed_ms,
            until_ms: expires_ms.min(confirmed_ms + CACHE_MS),
            ..self.identity.apply(
                &self.name,
                &self.options,
                &grant,
                Received { values: all.into(), is_partial },
            )
        })
    }

    async fn token_claims(
        &self,
        metadata: &Metadata,
        token: &str,
        audience: &str,
    ) -> Result<Value, Error> {
        let introspects = self.options.claim_source == ClaimSource::Introspection
            || (metadata.can_introspect() && Token::parse(token).is_none());
        if !introspects {
            let claims = self.provider.verify_for(metadata, token, audience).await?;
            time_ms(&claims, "exp").ok_or_else(|| Error::rejected("the token has no `exp`"))?;
            return Ok(claims);
        }
        let claims = self.provider.introspect(metadata, token).await?;
        // RFC 7662 makes `aud` optional.
        let audience = if get(&claims, "client_id") == audience { "" } else { audience };
        Expected { issuer: "", audience, leeway: LEEWAY }
            .check(&claims)
            .map_err(Error::rejected)?;
        Ok(claims)
    }
}
