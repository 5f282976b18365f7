//! The leader's work for one server: fetches its decisions, and writes what differs from the records.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_bans::index;
use pontoon_base::clock::milliseconds;
use pontoon_base::{clock, hex};
use pontoon_cluster::Replica;
use pontoon_cluster::WriteError;
use pontoon_cluster::records::{Kind, Table, Write};
use pontoon_http::networks;
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use super::api::{Api, Changes, Decision, Remedy};
use super::streams::{Scopes, Status};
use crate::endpoint;

/// The name under which writes are fenced.
pub(super) const FENCE: &str = ".crowdsec";
const RETRY_MAX: Duration = Duration::from_secs(5);
const CENTRAL_RETRY: Duration = Duration::from_mins(5);
/// The status of a server that is no longer configured goes after this. It is renewed at half of it.
pub(super) const STATUS_LIFETIME: Duration = Duration::from_hours(48);
/// A decision whose end has moved by less is not written again.
const END_TOLERANCE_MS: u64 = 60_000;

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Fetch(#[from] endpoint::Error),
    #[error("storing decisions: {0}")]
    Write(#[from] WriteError),
    #[error("reading the stored decisions: {0}")]
    Read(#[from] pontoon_cluster::ReadError),
    #[error(transparent)]
    Ended(#[from] tokio::task::JoinError),
}

#[derive(Default)]
struct Update {
    writes: BTreeMap<String, Write>,
    /// A decision was deleted, and others for its network are still stored. The server reports only one decision for each network,
    /// so only its whole list tells whether those have ended too.
    is_ambiguous: bool,
}

struct Keys {
    scopes: Scopes,
    /// The Central API has no ids, and deletes by address.
    has_ids: bool,
}

impl Keys {
    /// The key's beginning, which all decisions for the network share, and the key.
    fn of(&self, decision: &Decision, remedy: Remedy) -> Option<[String; 2]> {
        let prefix = format!("{}#", index::text(networks::network(&decision.value).ok()?));
        let tag = match decision.id {
            _ if !self.has_ids => String::new(),
            0 => format!("{:.8}", hex::lower(&Sha256::digest(&decision.scenario))),
            id => id.to_string(),
        };
        let key = format!(
            "{prefix}{tag} {}",
            if remedy == Remedy::Ban { &self.scopes.ban } else { &self.scopes.captcha }
        );
        Some([prefix, key])
    }

    fn owns(&self, key: &str) -> bool {
        key.ends_with(&self.scopes.ban) || key.ends_with(&self.scopes.captcha)
    }

    fn update(&self, table: &Table, changes: &Changes, is_whole: bool, now_ms: u64) -> Update {
        let (mut update, mut prefixes) = (Update::default(), Vec::new());
        let mut gone: Vec<String> = table
            .records()
            .keys()
            .take_while(|_| is_whole)
            .filter(|key| self.owns(key))
            .map(ToString::to_string)
            .collect();
        for decision in changes.deleted.iter().flatten().filter(|_| !is_whole) {
            for [prefix, key] in [Remedy::Ban, Remedy::Captcha]
                .into_iter()
                .filter_map(|remedy| self.of(decision, remedy))
            {
                gone.extend(table.get(&key).map(|_| key.clone()));
                prefixes.push(prefix);
            }
        }
        update
            .writes
            .extend(gone.into_iter().map(|key| (key.clone(), Write::delete(Kind::Decisions, key))));
        let mut remaining = prefixes.iter().flat_map(|prefix| table.with_prefix(prefix));
        update.is_ambiguous = remaining.any(|(key, record)| {
            self.owns(key) && record.is_live(now_ms) && !update.writes.contains_key(&**key)
        });
        for decision in changes.new.iter().flatten() {
            let Some(([_, key], left)) =
                self.of(decision, decision.remedy()).zip(decision.time_left())
            else {
                continue;
            };
            let end_ms = now_ms.saturating_add(milliseconds(left));
            if table.get(&key).is_some_and(|record| {
                record.is_live(now_ms)
                    && record.expires_ms.abs_diff(end_ms)
                        < END_TOLERANCE_MS.min(milliseconds(left) / 10)
            }) {
                update.writes.remove(&key);
            } else {
                update
                    .writes
                    .insert(key.clone(), Write::put(Kind::Decisions, key, &[][..]).expiring(left));
            }
        }
        update
    }
}

pub(super) struct Poller {
    api: Arc<Api>,
    keys: Arc<Keys>,
    replica: Replica,
    fence: (String, u64),
}

impl Poller {
    pub(super) fn new(api: Arc<Api>, id: &str, replica: Replica, term: u64) -> Self {
        let keys = Arc::new(Keys { scopes: Scopes::new(id), has_ids: !api.is_central() });
        Self { api, keys, replica, fence: (FENCE.to_owned(), term) }
    }

    pub(super) async fn run(self, interval: Duration) {
        let (mut wants_all, mut failing_since) = (true, None::<Instant>);
        loop {
            let polled = match self.poll(wants_all).await {
                Ok(true) => self.poll(true).await,
                other => other,
            };
            wants_all = polled.is_err();
            let status = match polled {
                Ok(_) => {
                    failing_since = None;
                    Status::default()
                }
                // Retries come sooner than polls, but `updateMaxFailure` counts intervals.
                Err(error) => Status {
                    failures: 1 + failing_since
                        .get_or_insert_with(Instant::now)
                        .elapsed()
                        .as_secs()
                        / interval.as_secs(),
                    error: error.to_string(),
                },
            };
            let is_stored = self.store(&status).await;
            let retry = if self.api.is_central() { CENTRAL_RETRY } else { RETRY_MAX };
            sleep(if wants_all || !is_stored { interval.min(retry) } else { interval }).await;
        }
    }

    /// True if the whole list is needed to know the result.
    async fn poll(&self, wants_all: bool) -> Result<bool, Error> {
        if wants_all {
            self.replica.linearizable().await?;
        }
        let answer = self.api.stream(wants_all).await?;
        let (api, keys, records) = (self.api.clone(), self.keys.clone(), self.replica.records());
        let compare = move || {
            api.changes(&answer).map(|changes| {
                keys.update(records.of(Kind::Decisions), &changes, wants_all, clock::now_ms())
            })
        };
        let update = tokio::task::spawn_blocking(compare).await??;
        // New decisions first, so that a client whose decision is replaced is never free in between.
        let (mut writes, deletions): (Vec<_>, Vec<_>) =
            update.writes.into_values().partition(|write| write.value.is_some());
        writes.extend(deletions);
        self.replica.write_records(&writes, Some(&self.fence)).await?;
        Ok(update.is_ambiguous && self.keys.has_ids)
    }

    async fn store(&self, status: &Status) -> bool {
        let (records, scopes) = (self.replica.records(), &self.keys.scopes);
        let table = records.of(Kind::Decisions);
        let is_fresh = table
            .get(&scopes.status)
            .is_some_and(|record| record.is_live(milliseconds(clock::now() + STATUS_LIFETIME / 2)));
        let before = scopes.status(table);
        if is_fresh && before.as_ref() == Some(status) {
            return true;
        }
        match before.unwrap_or_default().error {
            known if known == status.error => {}
            _ if status.error.is_empty() => info!("decisions are fetched from CrowdSec again"),
            _ => error!(error = status.error, "cannot fetch decisions from CrowdSec"),
        }
        let write = Write::put(
            Kind::Decisions,
            &*scopes.status,
            serde_json::to_vec(status).unwrap_or_default(),
        );
        self.replica
            .write_records(&[write.expiring(STATUS_LIFETIME)], Some(&self.fence))
            .await
            .is_ok()
    }
}
