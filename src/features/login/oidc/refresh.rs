//! Keeps a session alive: one refresh for the whole cluster, and the extension of a sliding session.
//!
//! Every write expects the revision that it has read, so none can undo a logout. A peer first writes a claim into the record, and
//! only then uses the refresh token. A claim is never taken over: if its peer dies, the token may be spent, and using it again would
//! make the provider revoke the grant. The session then lasts as long as its access token.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::waits::capped;
use pontoon_base::{clock, log_throttle};
use pontoon_cluster::records::{Kind, Write};
use pontoon_cluster::{Expected, WriteError};
use pontoon_peers::lag::Monitored;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::cookies::Ticket;
use super::grant::Grant;
use super::provider::Error;
use super::session::Session;
use super::{Oidc, Outage};
use crate::sessions::{self, Claim, PATIENCE, Stored, persist};

/// After a refresh that has failed for an outage.
const RETRY_PAUSE: Duration = Duration::from_secs(3);
/// Sessions of one middleware that a peer updates at once.
const UPDATES_MAX: usize = 1024;
/// A sliding session is extended when this part of its lifetime has passed.
const SLIDE_PART: u32 = 10;
const POLL: Duration = Duration::from_millis(250);

type Outcome = Option<Result<(), Outage>>;

/// The updates that this peer is making, by the key of their session.
#[derive(Default)]
pub(super) struct Updates(Mutex<HashMap<Arc<str>, watch::Receiver<Outcome>>>);

impl Oidc {
    fn is_refresh_due(&self, session: &Session, now_ms: u64) -> bool {
        let Grant { refresh_token, refresh_at_ms, .. } = &session.grant;
        self.options.session.refresh
            && *refresh_at_ms <= now_ms
            && !refresh_token.is_empty()
            && session.stored.claim.is_none()
    }

    fn lifetime(&self, session: &Session) -> Duration {
        if self.options.session.sliding {
            self.options.session.expiry.into()
        } else {
            session.left()
        }
    }

    /// Starts what is due for a session that is valid. The request does not wait for it.
    pub(super) fn maintain(
        self: &Arc<Self>,
        node: &Arc<Monitored>,
        ticket: &Ticket,
        session: &Arc<Session>,
        now_ms: u64,
    ) {
        let (expiry, left) = (
            Duration::from(self.options.session.expiry),
            Duration::from_millis(session.ends_ms.saturating_sub(now_ms)),
        );
        let slides = self.options.session.sliding
            && left < expiry.saturating_sub(expiry / SLIDE_PART)
            && session.stored.claim.is_none();
        if slides || self.is_refresh_due(session, now_ms) {
            self.update(node, ticket, session);
        }
    }

    /// The session once its tokens are valid; `None` if they will not be again.
    pub(super) async fn await_refresh(
        self: &Arc<Self>,
        node: &Arc<Monitored>,
        ticket: &Ticket,
    ) -> Result<Option<Arc<Session>>, Outage> {
        let (started, mut applied, mut is_confirmed) =
            (Instant::now(), node.replica.watch(), false);
        while started.elapsed() < self.claim_time() + PATIENCE {
            applied.mark_unchanged();
            let now_ms = clock::now_ms();
            let Some(session) = self.current(node, ticket, now_ms) else { return Ok(None) };
            if !self.has_expired(&session, now_ms) {
                return Ok(Some(session));
            }
            if session.grant.refresh_token.is_empty() {
                return Ok(None);
            }
            match session.stored.claim {
                Some(claim) if now_ms < claim.until_ms => {
                    drop(timeout(POLL, applied.changed()).await);
                }
                Some(_) if is_confirmed => return Ok(None),
                // The result may only be missing here.
                Some(_) => {
                    node.replica.linearizable().await.map_err(sessions::Error::from)?;
                    is_confirmed = true;
                }
                None if !self.is_refresh_due(&session, now_ms) => {
                    return Err(Outage::Provider("the last refresh has failed".to_owned()));
                }
                None => {
                    let mut outcome = self
                        .update(node, ticket, &session)
                        .ok_or_else(|| Outage::Store("too many refreshes at once".to_owned()))?;
                    let outcome = outcome
                        .wait_for(Option::is_some)
                        .await
                        .ok()
                        .and_then(|outcome| outcome.clone());
                    outcome.unwrap_or_else(|| {
                        Err(Outage::Store("the peer is shutting down".to_owned()))
                    })?;
                    if self
                        .current(node, ticket, now_ms)
                        .is_some_and(|newer| newer.revision == session.revision)
                    {
                        drop(timeout(POLL, applied.changed()).await);
                    }
                }
            }
        }
        Err(Outage::Store("the refresh takes too long".to_owned()))
    }

    /// The call to the token endpoint, those for keys and userinfo, and the write of the result.
    fn claim_time(&self) -> Duration {
        2 * self.options.client_config.timeout() + capped(PATIENCE) / 2
    }

    /// In a task that outlives the request, and that a shutdown waits for.
    fn update(
        self: &Arc<Self>,
        node: &Arc<Monitored>,
        ticket: &Ticket,
        session: &Arc<Session>,
    ) -> Option<watch::Receiver<Outcome>> {
        let mut running = self.updates.0.lock();
        if running.contains_key(&ticket.key) || running.len() >= UPDATES_MAX {
            return running.get(&ticket.key).cloned();
        }
        let (sender, outcome) = watch::channel(None);
        running.insert(ticket.key.clone(), outcome.clone());
        let update = Update {
            oidc: self.clone(),
            node: node.clone(),
            ticket: ticket.clone(),
            session: session.clone(),
        };
        node.tasks.spawn(async move {
            let result = Box::pin(update.run()).await;
            if let Err(error) = &result {
                if let Some(omitted) = log_throttle::due(&update.oidc.name, "refresh") {
                    tracing::warn!(middleware = &*update.oidc.name, %error, omitted, "a session cannot be renewed");
                }
                // Meanwhile requests get this outcome, and cause no further attempt.
                sender.send_replace(Some(result.clone()));
                update.node.tasks.stop_token().run_until_cancelled(sleep(RETRY_PAUSE)).await;
            }
            update.oidc.updates.0.lock().remove(&update.ticket.key);
            sender.send_replace(Some(result));
        });
        Some(outcome)
    }
}

struct Update {
    oidc: Arc<Oidc>,
    node: Arc<Monitored>,
    ticket: Ticket,
    session: Arc<Session>,
}

impl Update {
    async fn run(&self) -> Result<(), Outage> {
        let (oidc, session) = (&self.oidc, &self.session);
        if !oidc.is_refresh_due(session, clock::now_ms()) {
            return self.replace(session, &session.stored, Duration::ZERO).await;
        }
        let metadata = oidc.provider.metadata().await?;
        let Some(claimed) = self.claim().await? else { return Ok(()) };
        let redeemed = async {
            let form =
                [("grant_type", "refresh_token"), ("refresh_token", &*session.grant.refresh_token)];
            oidc.next_grant(
                &metadata,
                &oidc.provider.redeem(&metadata, &form).await?,
                &session.grant,
            )
            .await
        };
        let (grant, result) = match redeemed.await {
            Ok(grant) => (grant, Ok(())),
            Err(Error::Outage(outage)) => (
                Grant {
                    refresh_at_ms: clock::now_ms() + clock::milliseconds(RETRY_PAUSE),
                    ..session.grant.clone()
                },
                Err(outage),
            ),
            Err(Error::Rejected(reason)) => {
                tracing::info!(
                    middleware = &*oidc.name,
                    user = session.user.name,
                    reason,
                    "a session has ended, since its refresh was rejected"
                );
                return self
                    .write(Write::delete(Kind::Logins, &*self.ticket.key), 3 * PATIENCE)
                    .await;
            }
        };
        let renewed = Stored {
            user: oidc.username(&grant.claims()),
            sealed: self.ticket.secret.seal(&grant),
            claim: None,
            ..session.stored.clone()
        };
        self.replace(&claimed, &renewed, 3 * PATIENCE).await.and(result)
    }

    /// The session with this peer's claim; `None` if another peer was first, or the session has ended.
    async fn claim(&self) -> Result<Option<Arc<Session>>, Outage> {
        let (oidc, session, id) = (&self.oidc, &self.session, rand::random());
        let attempt = || async {
            let claim = Some(Claim {
                id,
                until_ms: clock::now_ms() + clock::milliseconds(oidc.claim_time()),
            });
            let stored = Stored { claim, ..session.stored.clone() };
            let write = stored.write(
                &self.ticket.key,
                Expected::At(session.revision),
                oidc.lifetime(session),
            );
            match self.node.replica.write_records(&[write], None).await {
                // The conflict may be with an attempt of our own whose outcome was unknown.
                Ok(_) | Err(WriteError::Conflict) => Ok(()),
                Err(error) => Err(error.into()),
            }
        };
        persist(PATIENCE / 2, attempt).await?;
        Ok(oidc
            .current(&self.node, &self.ticket, clock::now_ms())
            .filter(|now| now.stored.claim.is_some_and(|claim| claim.id == id)))
    }

    async fn replace(&self, old: &Session, new: &Stored, patience: Duration) -> Result<(), Outage> {
        self.write(
            new.write(&self.ticket.key, Expected::At(old.revision), self.oidc.lifetime(old)),
            patience,
        )
        .await
    }

    /// A conflict is no failure: the session has ended, or has been written already.
    async fn write(&self, write: Write, patience: Duration) -> Result<(), Outage> {
        let attempt = || async {
            Ok(self.node.replica.write_records(std::slice::from_ref(&write), None).await?)
        };
        match persist(patience, attempt).await {
            Ok(_) | Err(sessions::Error::Write(WriteError::Conflict)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
