//! Decides about an open tunnel or stream again and again, as for a new request.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use pontoon_base::clock;
use pontoon_http::access::CHECK_INTERVAL;
use pontoon_json::get;
use tokio::time::{sleep, timeout};

use super::Oidc;
use super::claims::time_ms;
use super::identity::{Assessment, Verdict};
use super::provider::Error;
use super::session::Session;

/// How long a stream outlives its tokens while the provider is being called.
const GRACE: Duration = Duration::from_secs(2);

impl Oidc {
    /// Completes when the session no longer gives access. Until then it keeps the session alive.
    pub(super) async fn session_withdrawn(
        self: Arc<Self>,
        mut session: Arc<Session>,
        is_download: bool,
    ) {
        let Ok(node) = self.node() else { return };
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(oidc) = self.successor() else { return };
            let left = time_until(session.grant.expires_ms);
            let found = timeout(left + GRACE, oidc.await_usable(node, &session.ticket)).await;
            match found {
                Ok(Ok(Some(newer))) if newer.verdict == Verdict::Allowed => session = newer,
                Ok(Err(_outage)) if !left.is_zero() => {}
                _ if !is_download => return,
                _ => match oidc.current(node, &session.ticket, clock::now_ms()) {
                    // Only its tokens have expired, and a logout can still remove it.
                    Some(kept) if kept.verdict != Verdict::Denied => session = kept,
                    // Without a refresh token, the record expires with the tokens.
                    None if session.left().is_zero()
                        && oidc.has_expired(&session, clock::now_ms()) =>
                    {
                        return pending().await;
                    }
                    Some(_) | None => return,
                },
            }
        }
    }

    /// Completes when a bearer token no longer gives access. During an outage that is when its last assessment expires.
    pub(super) async fn token_withdrawn(
        self: Arc<Self>,
        token: String,
        admitted: Assessment,
        is_download: bool,
    ) {
        let mut until_ms = admitted.until_ms;
        let expires_ms = time_ms(get(admitted.claims.values(), "access_token"), "exp");
        loop {
            sleep(CHECK_INTERVAL).await;
            let Some(oidc) = self.successor() else { return };
            let Some(bearer) = &oidc.bearer else { return };
            let left = time_until(until_ms);
            let assessed =
                timeout(left + GRACE, oidc.assess_bearer(&token, &bearer.audience)).await;
            match assessed {
                Ok(Ok(newer)) if newer.verdict == Verdict::Allowed => until_ms = newer.until_ms,
                Ok(Err(Error::Outage(_))) if !left.is_zero() => {}
                _ if is_download && expires_ms.is_some_and(|at| time_until(at) <= GRACE) => {
                    return pending().await;
                }
                _ => return,
            }
        }
    }

    /// This middleware as it is configured now; `None` if that is for another client.
    fn successor(&self) -> Option<Arc<Self>> {
        self.logins.registry.get(&self.name).filter(|newer| newer.binding == self.binding)
    }
}

fn time_until(time_ms: u64) -> Duration {
    Duration::from_millis(time_ms).saturating_sub(clock::now())
}
