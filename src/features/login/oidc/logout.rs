//! Logouts: by the user, and by the provider (`OpenID` Connect Back-Channel Logout 1.0).

use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_base::clock;
use pontoon_http::held::{self, Lease, Purpose};
use pontoon_http::{Request, Response};
use pontoon_json::{get, text};
use serde_json::Value;
use tokio::time::timeout;

use super::address::{parameter, with_query};
use super::provider::Error;
use super::{Oidc, Outage, is_navigation};
use crate::{page, sessions};

const EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";
const FORM_BYTES_MAX: usize = 64 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);
/// An older logout token could be replayed against later logins.
const TOKEN_AGE_MAX: Duration = Duration::from_mins(10);

impl Oidc {
    pub(super) async fn log_out(&self, request: Request) -> Result<Response, Outage> {
        let (node, tickets) =
            (self.node()?, self.cookies.tickets(&self.binding, request.headers()));
        let session = tickets.iter().find_map(|ticket| self.current(node, ticket, clock::now_ms()));
        if !tickets.is_empty() {
            let own = |table: &pontoon_cluster::records::Table| {
                let keys: std::collections::BTreeSet<_> =
                    tickets.iter().map(|ticket| ticket.key.clone()).collect();
                keys.into_iter().filter(|key| table.get(key).is_some()).collect()
            };
            sessions::end(&node.replica, own).await?;
        }
        let after = self.addresses.after_logout.as_ref().map(|address| address.seen_from(&request));
        let is_browsing = is_navigation(&request) && request.method() != Method::DELETE;
        // The session has ended here even if the provider is down.
        let metadata = if is_browsing && session.is_some() {
            self.provider.metadata().await.ok()
        } else {
            None
        };
        let at_provider =
            metadata.as_ref().and_then(|metadata| metadata.end_session.as_ref()).zip(session).map(
                |(url, session)| {
                    let callback = self
                        .options
                        .logout_through_callback
                        .then(|| self.addresses.callback.seen_from(&request));
                    let after = callback.as_deref().or(after.as_deref()).unwrap_or_default();
                    with_query(
                        url,
                        [
                            ("id_token_hint", &*session.grant.id_token),
                            ("client_id", self.options.client_id.trim()),
                            ("post_logout_redirect_uri", after),
                        ],
                    )
                },
            );
        let mut response = match at_provider
            .or(after)
            .filter(|_| request.method() == Method::GET || is_browsing)
        {
            Some(url) => page::redirect(&url),
            None if is_browsing => page::text(StatusCode::OK, "you are logged out"),
            None => page::empty(StatusCode::NO_CONTENT),
        };
        self.cookies.clear_session(&mut response, request.scheme() == "https");
        Ok(response)
    }

    pub(super) async fn back_channel(&self, mut request: Request) -> Result<Response, Outage> {
        let is_post = request.method() == Method::POST;
        let lease = Lease::new(request.exchange(), Purpose::Required);
        let form =
            timeout(FORM_TIMEOUT, held::read_all(request.parts_mut().1, FORM_BYTES_MAX, lease))
                .await;
        let token =
            form.ok().and_then(Result::ok).and_then(|form| parameter(&form?, "logout_token"));
        let Some(token) = token.filter(|_| is_post) else {
            return Ok(page::text(StatusCode::BAD_REQUEST, "POST a form with `logout_token`"));
        };
        let verified = self.provider.verify(&*self.provider.metadata().await?, &token).await;
        let claims = match verified.and_then(|claims| self.check_logout(&claims).map(|()| claims)) {
            Ok(claims) => claims,
            Err(Error::Rejected(reason)) => return Ok(page::text(StatusCode::BAD_REQUEST, reason)),
            Err(Error::Outage(outage)) => return Err(outage),
        };
        let (subject, sid) = (text(get(&claims, "sub")), text(get(&claims, "sid")));
        sessions::end(&self.node()?.replica, |table| self.client.named(table, subject, sid))
            .await?;
        Ok(page::empty(StatusCode::OK))
    }

    /// Section 2.6. Neither `exp` nor the type `logout+jwt` is required, since providers leave them out.
    fn check_logout(&self, claims: &Value) -> Result<(), Error> {
        let has = |name: &str| !text(&claims[name]).is_empty();
        let age = (clock::now().as_secs_f64() - claims["iat"].as_f64().unwrap_or_default()).abs();
        let checks = [
            (
                get(&claims["events"], EVENT).is_object() && claims.get("nonce").is_none(),
                "the token is not a logout token",
            ),
            (has("sid") || has("sub"), "the token has neither `sid` nor `sub`"),
            (
                has("sid") || !self.options.backchannel_logout_sessions_required,
                "the token has no `sid`",
            ),
            (age <= TOKEN_AGE_MAX.as_secs_f64(), "the token is too old"),
        ];
        checks
            .iter()
            .find(|(passes, _)| !passes)
            .map_or(Ok(()), |(_, message)| Err(Error::Rejected((*message).to_owned())))
    }
}
