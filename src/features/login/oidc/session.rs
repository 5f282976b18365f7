//! Finds the session of a request in this peer's replica.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_base::clock;
use pontoon_cluster::Revision;
use pontoon_cluster::records::{Kind, Record};
use pontoon_identity::User;
use pontoon_identity::claims;
use pontoon_identity::predicate::Facts;
use pontoon_peers::lag::{Lag, Monitored};
use tokio::time::Instant;

use super::cookies::Ticket;
use super::grant::Grant;
use super::{Oidc, Outage};
use crate::sessions::Stored;

/// One revision of a record, decoded.
pub(super) struct Session {
    /// With the revision of the record.
    pub(super) ticket: Ticket,
    pub(super) revision: Revision,
    pub(super) ends_ms: u64,
    pub(super) stored: Stored,
    pub(super) grant: Grant,
    pub(super) user: Arc<User>,
    /// Whether `claims` holds.
    pub(super) is_allowed: bool,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
}

impl Session {
    pub(super) fn left(&self) -> Duration {
        Duration::from_millis(self.ends_ms).saturating_sub(clock::now())
    }
}

impl Oidc {
    /// What [`Self::find`] returns, if this core has decoded the session and there is nothing to wait for.
    pub(super) fn find_known(
        self: &Arc<Self>,
        headers: &HeaderMap,
    ) -> Option<(Revision, Arc<Session>)> {
        let (text, presented) = self.cookies.presented(headers)?;
        let node = self.logins.node.get().filter(|node| node.lag(Instant::now()) == Lag::None)?;
        let (session, now_ms) = (self.decoded.local().get(text)?.clone(), clock::now_ms());
        let is_unchanged =
            |record: &Record| record.revision == session.revision && record.is_live(now_ms);
        let is_current = node
            .replica
            .records()
            .of(Kind::Logins)
            .get(&session.ticket.key)
            .is_some_and(is_unchanged);
        if !is_current || self.has_expired(&session, now_ms) {
            return None;
        }
        self.maintain(node, &session.ticket, &session, now_ms);
        Some((presented, session))
    }

    /// A session whose tokens are valid, or could be refreshed, and the revision in its cookie.
    pub(super) async fn find(
        self: &Arc<Self>,
        tickets: Vec<Ticket>,
    ) -> Result<Option<(Revision, Arc<Session>)>, Outage> {
        for ticket in tickets {
            let node = self.node()?;
            if !node.is_current(crate::sessions::PATIENCE).await {
                return Err(Outage::Store(
                    "this peer receives no updates, and may have missed a logout".to_owned(),
                ));
            }
            let now_ms = clock::now_ms();
            let session = match self.current(node, &ticket, now_ms) {
                Some(session) if self.has_expired(&session, now_ms) => {
                    Box::pin(self.await_refresh(node, &ticket)).await?
                }
                Some(session) => {
                    self.maintain(node, &ticket, &session, now_ms);
                    Some(session)
                }
                None => Box::pin(self.catch_up(node, &ticket)).await?,
            };
            if let Some(session) = session {
                return Ok(Some((ticket.revision, session)));
            }
        }
        Ok(None)
    }

    /// The login may have been completed at another peer a moment ago.
    async fn catch_up(
        self: &Arc<Self>,
        node: &Arc<Monitored>,
        ticket: &Ticket,
    ) -> Result<Option<Arc<Session>>, Outage> {
        if *node.replica.watch().borrow() < ticket.revision {
            let read = || async { Ok(node.replica.linearizable().await?) };
            crate::sessions::persist(crate::sessions::PATIENCE / 2, read).await?;
        }
        self.await_refresh(node, ticket).await
    }

    pub(super) fn has_expired(&self, session: &Session, now_ms: u64) -> bool {
        self.options.session.refresh && session.grant.expires_ms <= now_ms
    }

    /// As this peer has it now.
    pub(super) fn current(
        &self,
        node: &Monitored,
        ticket: &Ticket,
        now_ms: u64,
    ) -> Option<Arc<Session>> {
        let records = node.replica.records();
        let record =
            records.of(Kind::Logins).get(&ticket.key).filter(|record| record.is_live(now_ms))?;
        if let Some(known) =
            self.decoded.local().get(&ticket.text).filter(|known| known.revision == record.revision)
        {
            return Some(known.clone());
        }
        let session = Arc::new(self.decode(ticket, record)?);
        self.decoded.local().insert(
            ticket.text.clone(),
            session.clone(),
            record.value.len(),
            |known| {
                records.of(Kind::Logins).get(&known.ticket.key).is_some_and(|it| it.is_live(now_ms))
            },
        );
        Some(session)
    }

    fn decode(&self, ticket: &Ticket, record: &Record) -> Option<Session> {
        let stored = Stored::of(record)?;
        let grant: Grant = ticket.secret.open(&stored.sealed)?;
        let claims = grant.claims();
        Some(Session {
            ticket: Ticket { revision: record.revision, ..ticket.clone() },
            revision: record.revision,
            ends_ms: record.expires_ms,
            is_allowed: self
                .options
                .claims
                .as_ref()
                .is_none_or(|wanted| wanted.holds(Facts::of(&claims), false)),
            headers: self.identity.headers(&grant, &claims),
            user: Arc::new(User {
                middleware: self.name.clone(),
                name: self.username(&claims),
                claims,
                session: ticket.key.clone(),
                logout: Some(self.options.logout_url.clone()).filter(|url| !url.is_empty()),
            }),
            stored,
            grant,
        })
    }

    pub(super) fn username(&self, claims: &serde_json::Value) -> String {
        claims::username(claims, self.options.username_claim.as_deref())
            .or_else(|| claims::username(claims, None))
            .unwrap_or_default()
    }
}
