//! What operators do with bans: add, list and lift them.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;
use pontoon_base::clock;
use pontoon_cluster::records::{Kind, Table, Write};
use pontoon_cluster::{Replica, Revision, WriteError};
use pontoon_http::networks::{self, NetworkError};
use pontoon_peers::Gathered;
use tokio::time::Instant;

use crate::index;
use crate::{Bans, EVERYWHERE};

const REASON_BYTES_MAX: usize = 500;
/// Longest wait until a write shows in this peer's index.
const INDEX_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("`{0}` contains every address")]
    Everybody(IpNet),
    #[error("`{0}` is a trusted proxy or a peer, and those are never banned")]
    Exempt(String),
    #[error("the reason has more than {REASON_BYTES_MAX} bytes")]
    Reason,
    #[error("`{0}` is not banned")]
    NotBanned(String),
    #[error("`{given}` is banned as part of `{wider}`: remove that ban")]
    Within { given: String, wider: String },
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// One ban.
pub struct Entry {
    pub network: IpNet,
    /// The middleware that has made it, and the only one that enforces it; empty for an operator's.
    pub middleware: String,
    pub reason: String,
    /// Since 1970.
    pub until: Duration,
    /// False while it is only in the memory of peers.
    pub is_stored: bool,
}

/// A network as it is written, or the host that has this address.
pub fn network(text: &str) -> Result<IpNet, Error> {
    let network = networks::network(text)?;
    Ok(if text.contains('/') { network.trunc() } else { networks::of_host(network.addr()) })
}

fn stored(table: &Table) -> impl Iterator<Item = Entry> {
    let now_ms = clock::now_ms();
    table.records().iter().filter(move |(_, record)| record.is_live(now_ms)).filter_map(
        |(key, record)| {
            let ((network, scope), reason) =
                (index::parse(key)?, String::from_utf8_lossy(&record.value));
            let until = Duration::from_millis(record.expires_ms);
            Some(Entry {
                network,
                middleware: scope.to_owned(),
                reason: reason.into(),
                until,
                is_stored: true,
            })
        },
    )
}

impl Bans {
    /// By address. It takes time in proportion to their number.
    pub fn list(&self) -> Vec<Entry> {
        let (provisional, now) = (self.tally.lock().bans(), Instant::now());
        let index = self.index.load().clone();
        let provisional = provisional
            .into_iter()
            .filter(|ban| now < ban.until && !index.contains(&ban.rule.scope, ban.network.addr()));
        let provisional = provisional.map(|ban| Entry {
            network: ban.network,
            middleware: ban.rule.scope.to_string(),
            reason: ban.rule.reason.clone(),
            until: clock::now() + (ban.until - now),
            is_stored: false,
        });
        let mut all: Vec<_> = stored(&index.table).chain(provisional).collect();
        all.sort_by_key(|entry| entry.network);
        all
    }

    /// Bans at every middleware that enforces bans. An operator's earlier ban of the same network is replaced.
    pub async fn add(
        &self,
        replica: &Replica,
        banned: &BTreeSet<IpNet>,
        duration: Duration,
        reason: &str,
    ) -> Result<Revision, Error> {
        if reason.len() > REASON_BYTES_MAX {
            return Err(Error::Reason);
        }
        let (peers, reason) =
            (self.peers.load_full(), pontoon_cluster::Value::from(reason.as_bytes()));
        let write = |network: &IpNet| {
            if network.prefix_len() == 0 {
                return Err(Error::Everybody(*network));
            }
            if self
                .proxies
                .load()
                .as_slice()
                .iter()
                .chain(peers.as_slice())
                .any(|exempt| exempt.contains(network))
            {
                return Err(Error::Exempt(index::text(*network)));
            }
            Ok(Write::put(Kind::Bans, index::key(*network, EVERYWHERE), reason.clone())
                .expiring(duration))
        };
        self.commit(replica, &banned.iter().map(write).collect::<Result<Vec<_>, _>>()?).await
    }

    /// Lifts all bans within `lifted`, and forgets the failures there. Returns the revision, and how many bans there were.
    pub async fn remove(
        &self,
        replica: &Replica,
        lifted: IpNet,
    ) -> Gathered<Result<(Revision, usize), Error>> {
        // First, so that no provisional ban is stored after its removal.
        let Gathered { value: provisional, missing } = self.forget(replica.cluster(), lifted).await;
        let (mut writes, mut wider) = (Vec::new(), None);
        for entry in stored(replica.records().of(Kind::Bans)) {
            if lifted.contains(&entry.network) {
                writes
                    .push(Write::delete(Kind::Bans, index::key(entry.network, &entry.middleware)));
            } else if entry.network.contains(&lifted) {
                wider = Some(entry.network);
            }
        }
        let value = match (writes.len().max(provisional), wider) {
            (0, None) => Err(Error::NotBanned(index::text(lifted))),
            (0, Some(wider)) => {
                Err(Error::Within { given: index::text(lifted), wider: index::text(wider) })
            }
            (count, _) => self.commit(replica, &writes).await.map(|revision| (revision, count)),
        };
        Gathered { value, missing }
    }

    async fn commit(&self, replica: &Replica, writes: &[Write]) -> Result<Revision, Error> {
        let revision = replica.write_records(writes, None).await?;
        self.index.wait(INDEX_WAIT_MAX, |reached| reached >= revision).await;
        Ok(revision)
    }
}
