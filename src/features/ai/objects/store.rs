//! The replicated state of objects: the cluster's secret for ids, and the sealed id of each file and batch.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::RwLock;
use pontoon_base::{hex, log_throttle};
use pontoon_cluster::records::{Kind, Table, Write};
use pontoon_cluster::{Replica, level};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::id::{self, Object, OwnerKey, Secret, TeamTag};

/// Each secret has a key of its own, so that neither a race nor a restore overwrites one.
const SECRETS: &str = "secret/";
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// For objects that disappear at the provider without a request.
const TTL: Duration = Duration::from_hours(400 * 24);
const TEAM_KEYS_MAX: usize = 100_000;

#[derive(Default)]
pub(crate) struct Store {
    pub replica: OnceLock<Replica>,
    /// Notified by each `ai` service: other clusters need no secret.
    pub is_used: Notify,
    /// Lets a team open its members' ids after the secret has changed.
    team_keys: RwLock<HashMap<TeamTag, OwnerKey>>,
}

/// The provider's id is hashed, since it grants access.
fn prefix(raw: &str) -> String {
    format!("{}/", hex::lower(&id::derive::<16>(raw.as_bytes(), &[b"record"])))
}

/// Two accounts may use the same id.
fn key(object: &Object) -> String {
    prefix(&object.raw) + &hex::lower(&object.ownership.home.0)
}

impl Store {
    /// False while the cluster has a peer that could not open a sealed id.
    pub(crate) fn is_supported(&self) -> bool {
        self.replica
            .get()
            .and_then(Replica::cluster)
            .is_none_or(|it| it.level() >= level::AI_OBJECTS)
    }

    fn table(&self) -> Table {
        self.replica.get().map_or_default(|it| it.records().table(Kind::AiObjects).clone())
    }

    pub(super) fn secrets(&self) -> Vec<Secret> {
        self.table()
            .with_prefix(SECRETS)
            .filter_map(|(_, it)| Secret::try_from(&*it.value).ok())
            .collect()
    }

    /// Generates the cluster's secret whenever it has none.
    pub(crate) async fn keep_secret(&self) {
        self.is_used.notified().await;
        let Some(replica) = self.replica.get() else { return };
        let mut applied = replica.watch();
        loop {
            if self.is_supported()
                && self.secrets().is_empty()
                && let Err(error) = self.generate_secret(replica).await
            {
                debug!(error, "the secret for AI object ids was not stored");
                sleep(RETRY_DELAY).await;
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    async fn generate_secret(&self, replica: &Replica) -> Result<(), String> {
        // A peer that is catching up has not seen the existing one.
        replica.linearizable().await.map_err(|error| error.to_string())?;
        if self.secrets().is_empty() {
            let key = format!("{SECRETS}{:016x}", rand::random::<u64>());
            let write = Write::put(Kind::AiObjects, key, rand::random::<Secret>().to_vec());
            replica.write_records(&[write], None).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    pub(crate) fn note_team_key(&self, key: OwnerKey, team: &str) {
        let tag = id::team_tag(&key, team);
        if self.team_key(tag).is_none() && self.team_keys.read().len() < TEAM_KEYS_MAX {
            self.team_keys.write().insert(tag, key);
        }
    }

    pub(super) fn team_key(&self, tag: TeamTag) -> Option<OwnerKey> {
        self.team_keys.read().get(&tag).copied()
    }

    /// The sealed ids under which a provider's id was issued.
    pub(crate) fn issued(&self, raw: &str) -> Vec<String> {
        self.table()
            .with_prefix(&prefix(raw))
            .map(|(_, it)| String::from_utf8_lossy(&it.value).into_owned())
            .collect()
    }

    /// Waits for what other peers have recorded. Without a quorum, the local copy has to do.
    pub(crate) async fn catch_up(&self) {
        if let Some(replica) = self.replica.get() {
            drop(timeout(TIMEOUT, replica.linearizable()).await);
        }
    }

    /// Records those of the objects, each with its sealed id, that are new.
    pub(crate) async fn add(&self, objects: &[(&str, Object)], expires: bool) {
        let (table, mut writes) = (self.table(), Vec::<Write>::new());
        for (sealed, object) in objects {
            let write = Write::put(Kind::AiObjects, key(object), sealed.as_bytes().to_vec());
            if table.get(&write.key).is_none() && writes.iter().all(|it| it.key != write.key) {
                writes.push(if expires { write.expiring(TTL) } else { write });
            }
        }
        self.write(&writes).await;
    }

    pub(crate) async fn remove(&self, object: &Object) {
        self.write(&[Write::delete(Kind::AiObjects, key(object))]).await;
    }

    async fn write(&self, writes: &[Write]) {
        let Some(replica) = self.replica.get() else { return };
        let error = match timeout(TIMEOUT, replica.write_records(writes, None)).await {
            Ok(Ok(_)) => return,
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        if log_throttle::due("ai", "objects").is_some() {
            warn!(
                error,
                "an AI file or batch was not recorded; lists omit it until its owner retrieves it by id"
            );
        }
    }
}
